//! Counts the outcome of each key. Skipped keys are printed immediately rather than collected, so they take no memory.

use std::time::Instant;

use super::super::progress::{Progress, Unit};
use super::super::terminal;
use super::evictions::StoredKeys;
use crate::clock;
use crate::server::persistence::save::replay::{Observer, ReplayError};
use crate::storage::rdb::file::Record;
use crate::storage::rdb::rounding_in;
use crate::types::{Db, human, text};

const EVICTED_SHOWN_MAX: u64 = 20;

/// The counts of an import or a check, and its progress bar.
pub(super) struct Tally {
    pub(super) progress: Progress,
    pub(super) read: u64,
    pub(super) stored: u64,
    pub(super) expired: u64,
    pub(super) functions: u64,
    pub(super) indexes: u64,
    /// Whether a value that can only be stored rounded is stored.
    pub(super) accepts_loss: bool,
    /// The keys to look for afterwards, if the target may evict.
    pub(super) stored_keys: Option<StoredKeys>,
    evicted: u64,
    existing: u64,
    failed: u64,
    unsupported: u64,
    /// The number of keys and commands skipped while replaying append-only files.
    not_replayed: u64,
    /// The number of other losses, such as search indexes.
    missing: u64,
    /// Whether the file is only one of several append-only files.
    pub(super) is_aof_part: bool,
    started: Instant,
}

impl Tally {
    pub(super) fn new() -> Self {
        Self {
            progress: Progress::begin(None, Unit::Bytes),
            read: 0,
            stored: 0,
            expired: 0,
            functions: 0,
            indexes: 0,
            accepts_loss: false,
            stored_keys: None,
            evicted: 0,
            existing: 0,
            failed: 0,
            unsupported: 0,
            not_replayed: 0,
            missing: 0,
            is_aof_part: false,
            started: clock::instant(),
        }
    }

    /// Starts a new progress bar.
    pub(super) fn begin(&mut self, bytes: Option<u64>) {
        self.progress.end();
        self.progress = Progress::begin(bytes, Unit::Bytes);
    }

    /// Accounts for a record that is not imported, such as a key with an unsupported value.
    pub(super) fn skip(&mut self, record: &Record<'_>) {
        match record {
            Record::Unsupported(db, key, what) => {
                self.unsupported += 1;
                self.list(*db, key, &format!("it has {what}, which kvorum cannot store"));
            }
            Record::ModuleData(_) => record.loss().into_iter().for_each(|what| self.miss(&format!("skipped {what}"))),
            Record::Aux(..) | Record::Key(_) | Record::Functions(_) | Record::Index(_) | Record::Sizes(_) => {}
        }
    }

    /// Accounts for a loss other than a whole key or library.
    pub(super) fn miss(&mut self, what: &str) {
        self.missing += 1;
        self.progress.end();
        terminal::print(format_args!("{what}\n"));
    }

    /// Accounts for an FT.CREATE or FT.ALIASADD.
    pub(super) fn index(&mut self, command: &[Vec<u8>], outcome: Result<(), String>) {
        match outcome {
            Ok(()) => self.indexes += u64::from(command[0] == b"FT.CREATE"),
            Err(why) => self.miss(&format!("skipped search index or alias {}: {why}", text::key(&command[1]))),
        }
    }

    /// Returns whether to store a value. Accounts for one that cannot be stored exactly.
    pub(super) fn admits(&mut self, db: Db, key: &[u8], value: &[u8]) -> bool {
        let Some(what) = rounding_in(value) else { return true };
        if self.accepts_loss {
            self.miss(&format!("key {} in database {} has {what}", text::key(key), db.0));
        } else {
            self.fail(db, key, &format!("it has {what}"));
        }
        self.accepts_loss
    }

    /// Accounts for a stored key that the target no longer has.
    pub(super) fn evict(&mut self, db: Db, key: &[u8]) {
        self.evicted += 1;
        if self.evicted <= EVICTED_SHOWN_MAX {
            terminal::print(format_args!("key {} in database {} is gone from the target\n", text::key(key), db.0));
        }
    }

    pub(super) fn exists(&mut self, db: Db, key: &[u8]) {
        self.existing += 1;
        self.list(db, key, "it already exists");
    }

    pub(super) fn fail(&mut self, db: Db, key: &[u8], reason: &str) {
        self.failed += 1;
        self.list(db, key, reason);
    }

    pub(super) fn fail_library(&mut self, code: &[u8], reason: &str) {
        self.failed += 1;
        self.progress.end();
        let header = code.split(|&byte| byte == b'\n').next().unwrap_or_default();
        terminal::print(format_args!("skipped library {}: {reason}\n", text::key(header)));
    }

    fn list(&mut self, db: Db, key: &[u8], reason: &str) {
        self.progress.end();
        terminal::print(format_args!("skipped key {} in database {}: {reason}\n", text::key(key), db.0));
    }

    /// Returns whether the input was a whole data set, and the target has all of it that has not expired.
    pub(super) fn is_complete(&self) -> bool {
        self.has_all_keys() && self.missing + self.not_replayed == 0 && !self.is_aof_part
    }

    pub(super) fn has_all_keys(&self) -> bool {
        self.existing + self.failed + self.unsupported + self.evicted == 0
    }

    pub(super) fn summary(&self) -> String {
        let elapsed = human::duration(self.started.elapsed().as_secs_f64());
        format!("imported {} keys in {elapsed}{}", self.stored, self.notes())
    }

    /// Formats the non-zero counts, each preceded by a newline.
    pub(super) fn notes(&self) -> String {
        let counts = [
            (self.expired, "had expired and were skipped"),
            (self.existing, "already existed and were skipped (use --replace to overwrite them)"),
            (self.failed, "failed"),
            (self.unsupported, "have unsupported values and were skipped"),
            (self.not_replayed, "keys or commands of the append-only file were skipped or rounded"),
            (self.evicted, "of them were evicted or deleted meanwhile; raise the target's maxmemory"),
            (self.functions, "function libraries"),
            (self.indexes, "search indexes"),
        ];
        let lines = counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("\n{count} {what}"));
        let mut notes: String = lines.collect();
        if self.is_aof_part {
            notes += "\nINCOMPLETE: this is only one of several append-only files. Import their directory or manifest instead";
        }
        notes
    }
}

impl Observer for Tally {
    fn progress(&mut self, bytes: u64, keys: u64) {
        self.progress.update(bytes, keys);
    }

    fn warn(&mut self, warning: String) {
        self.progress.end();
        terminal::print(format_args!("warning: {}\n", text::one_line(warning)));
    }

    fn lose(&mut self, what: String) -> Result<(), ReplayError> {
        self.not_replayed += 1;
        self.progress.end();
        terminal::print(format_args!("skipped {}\n", text::one_line(what)));
        Ok(())
    }

    fn accepts_loss(&self) -> bool {
        self.accepts_loss
    }
}
