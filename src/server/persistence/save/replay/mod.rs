//! Converts Redis's append-only files to an RDB file, which is then loaded or imported like any other.
//!
//! The commands run on a single in-memory store, as they did in Redis. So the result does not depend on the shards,
//! engines or existing keys of the target server, and nothing is stored there unless all files could be read.

mod dataset;
mod files;
mod lua;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::{Path, PathBuf};

use self::dataset::{Dataset, Failure};
pub(crate) use self::files::AofFiles;
use crate::limits::IMPORT_CHUNK_BYTES;
use crate::server::dispatch::renames;
use crate::server::import::arguments::{adapt_valkey, normalize, valkey_follow_ups, valkey_rounding};
use crate::server::import::indexes::{is_definition, replay_on};
use crate::storage::EncodingSettings;
use crate::storage::aof::manifest::ManifestError;
use crate::storage::aof::{AofError, Command, CommandReader};
use crate::storage::rdb::file::{FileError, FileReader, Record, has_magic};
use crate::types::{Db, text};

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplayError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Manifest(#[from] ManifestError),
    /// The directory has files, but no manifest with this name.
    #[error("it has no manifest named {0}; check 'appendfilename'")]
    NoManifest(String),
    /// The RDB preamble of a file cannot be read.
    #[error("{0}")]
    Rdb(#[from] FileError),
    /// The commands of a file cannot be read.
    #[error("{0}")]
    Commands(#[from] AofError),
    /// The last file is truncated, and `aof-load-truncated` is off.
    #[error("{0}. With 'aof-load-truncated yes', everything before it is loaded")]
    Truncated(AofError),
    /// A key or a command would be lost.
    #[error("cannot replay {0}")]
    Lost(String),
    #[error("cannot write a temporary file in {}: {cause}", directory.display())]
    Temporary { directory: PathBuf, cause: io::Error },
    /// An error in one of several files.
    #[error("{name}: {cause}")]
    InFile { name: String, cause: Box<ReplayError> },
}

pub(crate) trait Observer {
    /// Reports the bytes replayed from all files so far, and the current number of keys.
    fn progress(&mut self, bytes: u64, keys: u64);

    /// Reports a harmless omission: a command that fails in Redis too.
    fn warn(&mut self, warning: String);

    /// Reports that the last file is truncated, and that its incomplete tail was skipped.
    fn truncated(&mut self, warning: String) {
        self.warn(warning);
    }

    /// Reports that data that Redis would load was skipped or rounded. An error aborts the replay.
    fn lose(&mut self, what: String) -> Result<(), ReplayError>;

    /// Returns whether to keep a value that can only be stored rounded.
    fn accepts_loss(&self) -> bool;
}

/// A replay in progress. All methods block.
pub(crate) struct Replay<'o> {
    dataset: Dataset,
    observer: &'o mut dyn Observer,
    /// `aof-load-truncated`
    tolerates_truncation: bool,
    /// The total size of the files already replayed.
    done_bytes: u64,
    steps: u64,
    /// Whether Valkey wrote the files. This can only be detected from an RDB preamble.
    is_valkey: bool,
    /// Keys whose values could not be read.
    unreadable: BTreeSet<(Db, Vec<u8>)>,
}

impl<'o> Replay<'o> {
    pub(crate) fn new(
        encoding: &EncodingSettings,
        tolerates_truncation: bool,
        observer: &'o mut dyn Observer,
    ) -> io::Result<Self> {
        Ok(Self {
            dataset: Dataset::new(encoding)?,
            observer,
            tolerates_truncation,
            done_bytes: 0,
            steps: 0,
            is_valkey: false,
            unreadable: BTreeSet::new(),
        })
    }

    pub(crate) fn files(&mut self, files: &AofFiles) -> Result<(), ReplayError> {
        for (path, number) in files.parts.iter().zip(1..) {
            let file = File::open(path).map_err(ReplayError::from);
            let replayed = file.and_then(|file| self.file(file, number == files.parts.len()));
            replayed.map_err(|cause| if *path == files.path { cause } else { in_file(path, cause) })?;
        }
        Ok(())
    }

    /// Replays one file. Only the last one may be truncated.
    pub(crate) fn file(&mut self, mut input: impl Read, is_last: bool) -> Result<(), ReplayError> {
        const MAGIC_MAX_BYTES: u64 = 9;
        let mut start = Vec::new();
        input.by_ref().take(MAGIC_MAX_BYTES).read_to_end(&mut start)?;
        let mut input = BufReader::with_capacity(IMPORT_CHUNK_BYTES, start.as_slice().chain(input));
        let offset = if has_magic(&start) { self.preamble(&mut input)? } else { 0 };
        let mut reader = CommandReader::new(input, offset);
        self.dataset.db = Db(0);
        loop {
            match reader.next_unit() {
                Ok(Some(commands)) => commands.into_iter().try_for_each(|command| self.command(command))?,
                Ok(None) => break,
                Err(AofError::Truncated(offset)) if is_last && self.tolerates_truncation => {
                    let bytes = reader.offset() - offset;
                    self.observer.truncated(format!(
                        "the append-only file is truncated: its last {bytes} bytes, from byte {offset}, are an incomplete \
                         command or transaction and were left out"
                    ));
                    break;
                }
                Err(error @ AofError::Truncated(_)) if is_last => return Err(ReplayError::Truncated(error)),
                Err(error) => return Err(error.into()),
            }
            self.step(reader.offset());
        }
        self.done_bytes += reader.offset();
        Ok(())
    }

    /// Writes the data to an anonymous RDB file in `directory`, and frees its memory.
    pub(crate) fn finish(self, directory: &Path) -> Result<File, ReplayError> {
        let write = || {
            let mut file = self.dataset.write(tempfile::tempfile_in(directory)?)?;
            file.rewind().map(|()| file)
        };
        write().map_err(|cause| ReplayError::Temporary { directory: directory.to_owned(), cause })
    }

    /// Loads an RDB preamble, and returns the offset after it.
    fn preamble(&mut self, input: impl BufRead) -> Result<u64, ReplayError> {
        let mut reader = FileReader::preamble(input)?;
        let key_in = |db: Db, key: &[u8]| format!("key {} in database {}", text::key(key), db.0);
        while let Some(record) = reader.next_record()? {
            let loss = record.loss();
            let lost = match record {
                Record::Key(entry) if loss.is_some() && !self.observer.accepts_loss() => {
                    self.unreadable.insert((entry.db, entry.key));
                    None
                }
                Record::Key(entry) => self.dataset.put(&entry).err().map(|why| {
                    self.unreadable.insert((entry.db, entry.key.clone()));
                    format!("{}: {why}", key_in(entry.db, &entry.key))
                }),
                Record::Index(command) => self.define(&command),
                Record::Functions(code) => {
                    self.dataset.lua.function(&[b"LOAD", &code]).err().map(|why| format!("a function library: {why}"))
                }
                Record::Aux(name, code) if name == b"lua" => {
                    self.dataset.lua.remember(&code);
                    None
                }
                Record::Aux(name, _) if name == b"valkey-ver" => {
                    self.is_valkey = true;
                    None
                }
                Record::Unsupported(..) | Record::ModuleData(_) | Record::Aux(..) | Record::Sizes(_) => None,
            };
            lost.or(loss).map_or(Ok(()), |what| self.observer.lose(what))?;
            self.step(reader.offset());
        }
        Ok(reader.offset())
    }

    /// Changes a search index or an alias. Returns a description of the change if it is lost.
    fn define(&mut self, command: &[Vec<u8>]) -> Option<String> {
        let args = Vec::from_iter(command.iter().map(Vec::as_slice));
        let error = replay_on(&mut self.dataset.catalog, &args).err()?;
        let name = Vec::from_iter(args.iter().take(2).map(|word| text::key(word).to_string())).join(" ");
        Some(format!("command {name}: {error}"))
    }

    fn command(&mut self, Command { offset, mut args }: Command) -> Result<(), ReplayError> {
        // Redis logs a command under the name that `rename-command` gave it.
        if let Some(spec) = renames::of_node().and_then(|renames| renames.find(&args[0])) {
            args[0] = spec.name.into();
        }
        // An index command changes no keys: Redis logs the deletions of FT.DROPINDEX separately.
        if is_definition(&args[0]) {
            return self.define(&args).map_or(Ok(()), |what| self.observer.lose(what));
        }
        if let Some(what) = self.is_valkey.then(|| valkey_rounding(&args)).flatten() {
            self.observer.lose(what)?;
            if !self.observer.accepts_loss() {
                return Ok(());
            }
        }
        let adapted = self.adapt(&mut args).map_err(|why| Failure::Lost(why.to_owned()));
        let follow_ups = if self.is_valkey { valkey_follow_ups(&args) } else { Vec::new() };
        let args = normalize(args);
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let Err(failure) = adapted.and_then(|()| self.dataset.apply(&args)) else {
            return follow_ups.into_iter().try_for_each(|args| self.command(Command { offset, args }));
        };
        // The first argument is nearly always the key.
        let first = args.get(1).filter(|_| !matches!(args[0], b"AUTH" | b"EVAL"));
        let first = first.map(|arg| format!(" {}", text::key(arg))).unwrap_or_default();
        let what = format!("command {}{first} in database {} at byte {offset}", text::key(args[0]), self.dataset.db.0);
        match failure {
            Failure::AsInRedis(why) => self.observer.warn(format!("{what} failed, as it does in Redis: {why}")),
            Failure::Lost(why) => self.observer.lose(format!("{what}: {why}"))?,
        }
        Ok(())
    }

    fn adapt(&self, args: &mut Vec<Vec<u8>>) -> Result<(), &'static str> {
        if let [name, key, ..] = &args[..]
            && name == b"JSON.MERGE"
            && self.unreadable.contains(&(self.dataset.db, key.clone()))
        {
            return Err("the document was skipped, and the patch would create only a part of it");
        }
        if self.is_valkey { adapt_valkey(args) } else { Ok(()) }
    }

    fn step(&mut self, offset: u64) {
        const STEPS_PER_REPORT: u64 = 256;
        self.steps += 1;
        if self.steps.is_multiple_of(STEPS_PER_REPORT) {
            self.observer.progress(self.done_bytes + offset, self.dataset.key_count());
        }
    }
}

fn in_file(path: &Path, cause: ReplayError) -> ReplayError {
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    ReplayError::InFile { name, cause: Box::new(cause) }
}
