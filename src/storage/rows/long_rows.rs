//! What is known of long rows without reading them again.
//!
//! RocksDB copies or decompresses a row whole, however little of it is asked for: a millisecond for a few megabytes. One command may
//! name the same key or field a million times, to ask whether it is there or of which kind. So that is kept of the long rows
//! which were read last, until the files are written.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::known::Known;

/// From this length on rows are long: to read one takes as long as to look up several.
const LONG_ROW_BYTES: usize = 64 << 10;
/// Most rows that something is kept of.
const KEPT_MAX: usize = 1024;

/// Long rows of the files, with what is known of the keys among them.
#[derive(Default)]
pub(super) struct LongRows {
    is_used: AtomicBool,
    rows: Mutex<BTreeMap<Vec<u8>, Option<Known>>>,
}

impl LongRows {
    /// Notes a row that was read, if it is long.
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

    /// Whether a row is among them, and the key if it is one's.
    pub(super) fn get(&self, row: &[u8]) -> Option<Option<Known>> {
        if self.is_used.load(Ordering::Acquire) { self.rows.lock().get(row).copied() } else { None }
    }
}
