//! What became of a file's keys. Each key that is left out is listed at once, so that there may be any number of them.

use super::super::progress::{Progress, Unit};
use super::super::terminal;
use crate::storage::rdb::file::{Record, aof};
use crate::types::{Db, human, text};

/// The counts of an import or a check, and its progress bar.
pub(super) struct Tally {
    pub(super) progress: Progress,
    pub(super) read: u64,
    pub(super) stored: u64,
    pub(super) expired: u64,
    pub(super) functions: u64,
    existing: u64,
    failed: u64,
    module_keys: u64,
    /// Module data that belongs to no key.
    module_records: u64,
    is_aof_base: bool,
}

impl Tally {
    pub(super) fn new(file_bytes: Option<u64>, is_aof_base: bool) -> Self {
        Self {
            progress: Progress::begin(file_bytes, Unit::Bytes),
            read: 0,
            stored: 0,
            expired: 0,
            functions: 0,
            existing: 0,
            failed: 0,
            module_keys: 0,
            module_records: 0,
            is_aof_base,
        }
    }

    /// Accounts for a record that holds nothing to store.
    pub(super) fn skip(&mut self, record: &Record<'_>) {
        match record {
            Record::ModuleValue(db, key) => {
                self.module_keys += 1;
                self.list(*db, key, "its value belongs to a module");
            }
            Record::ModuleData => self.module_records += 1,
            Record::Aux(name, value) => self.is_aof_base |= aof::marks_base(name, value),
            Record::Key(_) | Record::Functions(_) | Record::Sizes(_) => {}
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

    /// Whether no key was left out, other than expired ones.
    pub(super) fn is_complete(&self) -> bool {
        self.existing + self.failed + self.module_keys == 0 && !self.is_aof_base
    }

    pub(super) fn summary(&self) -> String {
        let elapsed = human::duration(self.progress.elapsed().as_secs_f64());
        format!("imported {} keys in {elapsed}{}", self.stored, self.notes())
    }

    /// The counts that are not zero, each after a line break.
    pub(super) fn notes(&self) -> String {
        let counts = [
            (self.expired, "had expired and were skipped"),
            (self.existing, "already existed and were skipped (use --replace to overwrite them)"),
            (self.failed, "failed"),
            (self.module_keys, "have module values and were skipped"),
            (self.module_records, "auxiliary module records were skipped"),
            (self.functions, "function libraries"),
        ];
        let lines = counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("\n{count} {what}"));
        let mut notes: String = lines.collect();
        if self.is_aof_base {
            notes +=
                "\nINCOMPLETE: this is only the base of an append-only file, without the later writes. To get them, ";
            notes += aof::ADVICE;
        }
        notes
    }
}
