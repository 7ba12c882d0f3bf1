//! The script cache and the function libraries, through which clients call scripts by name.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::analysis::{only_reads, uses_no_keys};
use super::header::{Declaration, ScriptFlags, flags_of_script, name_of_library};
use super::host::IsLate;
use super::interpreter::compile;
use super::source::{Sha1, Source, sha1_hex};
use super::vm::Edition;
use crate::limits::{SCRIPT_CACHE_MAX_BYTES, SCRIPT_TEXT_MAX_BYTES};

#[derive(Debug)]
pub struct Program {
    /// The source of the script, or of the function's library.
    pub source: Arc<Source>,
    /// The SHA-1 of a script, or the name of a function.
    pub name: String,
    /// The function's 1-based number in its library, or 0 for a script.
    pub(crate) function: usize,
    pub flags: ScriptFlags,
    /// Static analysis proves that the program is read-only.
    pub(crate) only_reads: bool,
    /// Static analysis proves that the program accesses no keys.
    pub(crate) uses_no_keys: bool,
    /// Static analysis proves that the program only accesses the keys in KEYS.
    pub(crate) keeps_to_declared_keys: bool,
}

fn source_of(text: &[u8]) -> Result<Arc<Source>, String> {
    if text.len() > SCRIPT_TEXT_MAX_BYTES {
        return Err(format!("ERR the code is longer than {SCRIPT_TEXT_MAX_BYTES} bytes"));
    }
    Ok(Source::of(text))
}

impl Program {
    /// Compiles a script. Returns the error reply if it is invalid or too large.
    pub fn script(text: &[u8], is_late: IsLate<'_>) -> Result<Arc<Self>, String> {
        let (source, flags) = (source_of(text)?, flags_of_script(text)?);
        compile(&source, (false, Edition::Second), is_late)?;
        let name = String::from_utf8_lossy(&sha1_hex(text)).into_owned();
        Ok(Arc::new(Self {
            keeps_to_declared_keys: source.keeps_to_declared_keys(),
            source,
            name,
            function: 0,
            flags,
            only_reads: only_reads(text),
            uses_no_keys: uses_no_keys(text),
        }))
    }
}

#[derive(Debug)]
pub(crate) struct Library {
    pub(crate) name: String,
    pub(crate) source: Arc<Source>,
    /// In order of registration.
    pub(crate) functions: Vec<Declaration>,
    only_reads: bool,
    uses_no_keys: bool,
    _mark: Arc<()>,
}

impl Library {
    /// Compiles a library and runs it to register its functions. Returns the error reply if it is invalid or too large.
    pub(crate) fn load(text: &[u8], is_late: IsLate<'_>) -> Result<Arc<Self>, String> {
        let (source, name) = (source_of(text)?, name_of_library(text)?);
        // Validate with a fixed edition: libraries are stored, so every build must accept the same ones.
        let functions = compile(&source, (true, Edition::First), is_late)?;
        if functions.is_empty() {
            return Err("ERR No functions registered".to_owned());
        }
        Ok(Arc::new(Self {
            _mark: source.mark_loaded(),
            name,
            source,
            functions,
            only_reads: only_reads(text),
            uses_no_keys: uses_no_keys(text),
        }))
    }

    /// Estimates the memory used by the source and the functions. Even a short source can register many functions.
    pub(crate) fn bytes(&self) -> usize {
        const FUNCTION_BYTES: usize = 256;
        let bytes = |it: &Declaration| FUNCTION_BYTES + 3 * it.name.len() + it.description.as_ref().map_or(0, Vec::len);
        self.source.bytes() + self.functions.iter().map(bytes).sum::<usize>()
    }
}

/// A set of libraries in which all function names are distinct.
#[derive(Clone, Default)]
pub(crate) struct Libraries {
    by_name: BTreeMap<String, Arc<Library>>,
    /// Keyed by the lower-case name.
    functions: BTreeMap<Vec<u8>, Arc<Program>>,
    bytes: usize,
}

impl Libraries {
    /// Iterates over the libraries in name order.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Library>> {
        self.by_name.values()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Arc<Library>> {
        self.by_name.get(name)
    }

    /// Looks up a function by name, ignoring case.
    pub(crate) fn function(&self, name: &[u8]) -> Option<&Arc<Program>> {
        self.functions.get(name).or_else(|| self.functions.get(&name.to_ascii_lowercase()))
    }

    pub(crate) fn function_count(&self) -> usize {
        self.functions.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the libraries that a new one could conflict with: `name`, and those that define one of `functions`.
    #[must_use]
    pub(crate) fn concerning(&self, name: &str, functions: &[Declaration]) -> Self {
        let owner =
            |it: &Declaration| self.get(&name_of_library(&self.function(it.name.as_bytes())?.source.text).ok()?);
        let mut some = Self::default();
        for library in functions.iter().filter_map(owner).chain(self.get(name)) {
            // This only fails if the library was already added.
            let _ = some.add(library);
        }
        some
    }

    /// Adds a library. Returns the error reply if its name or one of its function names is taken.
    pub(crate) fn add(&mut self, library: &Arc<Library>) -> Result<(), String> {
        if self.by_name.contains_key(&library.name) {
            return Err(format!("ERR Library '{}' already exists", library.name));
        }
        if let Some(taken) = library.functions.iter().find(|it| self.function(it.name.as_bytes()).is_some()) {
            return Err(format!("ERR Function {} already exists", taken.name));
        }
        for (Declaration { name, flags, .. }, function) in library.functions.iter().zip(1..) {
            let (source, only_reads) = (Arc::clone(&library.source), library.only_reads);
            let program = Program {
                source,
                name: name.clone(),
                function,
                flags: *flags,
                only_reads,
                uses_no_keys: library.uses_no_keys,
                keeps_to_declared_keys: false,
            };
            self.functions.insert(name.as_bytes().to_ascii_lowercase(), Arc::new(program));
        }
        self.bytes += library.bytes();
        self.by_name.insert(library.name.clone(), Arc::clone(library));
        Ok(())
    }

    pub(crate) fn remove(&mut self, name: &str) -> bool {
        let Some(library) = self.by_name.remove(name) else { return false };
        self.bytes -= library.bytes();
        for function in &library.functions {
            self.functions.remove(&function.name.as_bytes().to_ascii_lowercase());
        }
        true
    }
}

/// The script cache. When full, it evicts the oldest script added by EVAL, or failing that by SCRIPT LOAD.
#[derive(Default)]
pub(crate) struct Catalog {
    by_name: BTreeMap<String, Arc<Program>>,
    by_text: hashbrown::HashMap<Arc<[u8]>, Arc<Program>>,
    evaluated: VecDeque<Arc<Program>>,
    loaded: VecDeque<Arc<Program>>,
    bytes: usize,
}

impl Catalog {
    pub(crate) fn named(&self, name: &Sha1) -> Option<&Arc<Program>> {
        self.by_name.get(std::str::from_utf8(name).ok()?)
    }

    pub(crate) fn with_text(&self, text: &[u8]) -> Option<&Arc<Program>> {
        self.by_text.get(text)
    }

    /// Returns the number of scripts and their size in bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.by_name.len(), self.bytes)
    }

    /// Adds a script unless its SHA-1 is cached. `is_loaded` marks it as added by SCRIPT LOAD, even if cached.
    pub(crate) fn add(&mut self, script: &Arc<Program>, is_loaded: bool) {
        if self.by_name.contains_key(&script.name) {
            let at = is_loaded.then(|| self.evaluated.iter().position(|other| Arc::ptr_eq(other, script))).flatten();
            return self.loaded.extend(at.and_then(|at| self.evaluated.remove(at)));
        }
        self.bytes += script.source.bytes();
        while self.bytes > SCRIPT_CACHE_MAX_BYTES
            && let Some(oldest) = self.evaluated.pop_front().or_else(|| self.loaded.pop_front())
        {
            self.by_name.remove(&oldest.name);
            self.by_text.remove(&oldest.source.text);
            self.bytes -= oldest.source.bytes();
        }
        self.by_name.insert(script.name.clone(), Arc::clone(script));
        self.by_text.insert(Arc::clone(&script.source.text), Arc::clone(script));
        if is_loaded { &mut self.loaded } else { &mut self.evaluated }.push_back(Arc::clone(script));
    }
}
