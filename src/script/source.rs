//! The sources of scripts and libraries, interned by digest.
//!
//! An invocation identifies its source by SHA-256. The SHA-1 that clients use is not enough, because a crafted
//! collision could make replicas run different code.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::RwLock;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use sha2::{Digest, Sha256};

use super::header::name_of_library;
use super::usage::Usage;

/// The SHA-256 of a source.
pub(crate) type SourceId = [u8; 32];
/// A SHA-1 in lower-case hexadecimal digits.
pub(crate) type Sha1 = [u8; 40];

/// All sources that are referenced in this process.
static SOURCES: RwLock<BTreeMap<SourceId, Weak<Source>>> = RwLock::new(BTreeMap::new());

/// The source of a script or library. Each distinct text is stored once per process.
#[derive(Debug)]
pub struct Source {
    pub(crate) id: SourceId,
    pub(crate) text: Arc<[u8]>,
    usage: OnceLock<Usage>,
    keeps_to_declared_keys: OnceLock<bool>,
    /// Each loaded library with this source holds a clone.
    loads: Arc<()>,
}

impl Source {
    /// Interns a text. It stays registered while it is referenced.
    pub(crate) fn of(text: &[u8]) -> Arc<Self> {
        let id: SourceId = Sha256::digest(text).into();
        let mut sources = SOURCES.write();
        let known = sources.entry(id).or_default();
        known.upgrade().unwrap_or_else(|| {
            let (usage, keeps_to_declared_keys, loads) = Default::default();
            let source = Arc::new(Self { id, text: text.into(), usage, keeps_to_declared_keys, loads });
            *known = Arc::downgrade(&source);
            source
        })
    }

    /// Returns whether static analysis proves that the text, as a script, only accesses the keys in KEYS.
    pub(crate) fn keeps_to_declared_keys(&self) -> bool {
        *self.keeps_to_declared_keys.get_or_init(|| super::analysis::keeps_to_declared_keys(&self.text))
    }

    /// Looks up a source by digest. Returns `None` if it is no longer referenced.
    pub(crate) fn find(id: &SourceId) -> Option<Arc<Self>> {
        SOURCES.read().get(id)?.upgrade()
    }

    pub(crate) fn usage(&self) -> &Usage {
        self.usage.get_or_init(|| Usage::of(&self.text))
    }

    /// Returns whether the first line declares a function library. A shard's replicated state depends on the result, so
    /// all builds must agree on it.
    pub(crate) fn is_library(&self) -> bool {
        name_of_library(&self.text).is_ok()
    }

    /// Marks the source as belonging to a loaded library, until the returned guard is dropped.
    pub(super) fn mark_loaded(&self) -> Arc<()> {
        Arc::clone(&self.loads)
    }

    /// Returns whether a loaded library has this source. Shards keep the source of a deleted library for a while, so a
    /// source can exist without being loaded.
    pub(super) fn is_loaded(&self) -> bool {
        Arc::strong_count(&self.loads) > 1
    }

    /// Returns the memory used, including an allowance for table entries.
    pub(crate) fn bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 512;
        self.text.len() + OVERHEAD_BYTES
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        let mut sources = SOURCES.write();
        // The same text may have been interned again in the meantime.
        if sources.get(&self.id).is_some_and(|known| known.strong_count() == 0) {
            sources.remove(&self.id);
        }
    }
}

pub(super) fn sha1_hex(text: &[u8]) -> Sha1 {
    let sum = digest(&SHA1_FOR_LEGACY_USE_ONLY, text);
    std::array::from_fn(|at| b"0123456789abcdef"[usize::from(sum.as_ref()[at / 2] >> (4 - at % 2 * 4) & 15)])
}
