//! Remembers facts about long rows, to avoid reading them again.
//!
//! RocksDB copies or decompresses a whole row, however little of it is needed. One command may name the same key or
//! field a million times, only to check its existence or kind. So these facts are cached for recently read long rows,
//! until the files are next written.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::known::Known;

/// Minimum length of a long row. Reading one costs as much as several ordinary lookups.
const LONG_ROW_BYTES: usize = 64 << 10;
/// The cache is cleared when it reaches this many rows.
const KEPT_MAX: usize = 1024;

/// Long rows known to exist. The row of a string key may also have its attributes cached.
#[derive(Default)]
pub(super) struct LongRows {
    is_used: AtomicBool,
    rows: Mutex<BTreeMap<Vec<u8>, Option<Known>>>,
}

impl LongRows {
    /// Caches a row that was just read, if it is long.
    pub(super) fn note(&self, row: &[u8], value: &[u8], known: Option<Known>) {
        if value.len() < LONG_ROW_BYTES {
            return;
        }
        let mut rows = self.rows.lock();
        if rows.len() >= KEPT_MAX {
            rows.clear();
        }
        rows.insert(row.to_vec(), known);
        self.is_used.store(true, Ordering::Release);
    }

    /// Returns `Some` if the row is cached, with the key's attributes if they were recorded.
    pub(super) fn get(&self, row: &[u8]) -> Option<Option<Known>> {
        if self.is_used.load(Ordering::Acquire) { self.rows.lock().get(row).copied() } else { None }
    }
}
