//! Estimates how many bytes in an LSM tree's files are made obsolete by the deletions in its memtable.
//!
//! A tombstone frees nothing until its memtable is flushed, which RocksDB does not do by itself while it is idle.
//! Counting tombstones is not enough, because row sizes vary too much. So a sample of the deleted rows is looked up in
//! the files.
//!
//! Space that overwrites would free is estimated too, by scanning the memtable while the engine is idle, so that writes
//! pay nothing for it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rocksdb::{DB, ReadOptions, ReadTier};
use twox_hash::XxHash3_64;

use super::store::Rows;

const SAMPLE_MAX: usize = 128;
/// A memtable is rescanned only after growing by 1/`RESCAN_FRACTION`, not after each write of a slow client.
const RESCAN_FRACTION: u64 = 64;

#[derive(Default)]
struct State {
    /// Incremented for each new memtable, so that a measurement of the previous one is discarded.
    memtable: u64,
    /// The deleted rows whose hash has at least `zero_bits` trailing zeros, each with its size in the files if known.
    sample: BTreeMap<Vec<u8>, Option<u64>>,
    zero_bits: u32,
    range_bytes: u64,
    /// The memtable's entry count at the last scan. That scan estimated `overwritten_bytes`: how much shorter the
    /// memtable's values are than the ones that they replace.
    scanned_entries: u64,
    overwritten_bytes: u64,
}

#[derive(Default)]
pub(super) struct DeadRows(Mutex<State>);

impl DeadRows {
    /// Samples the deletions of a written batch. `range_bytes` covers its deleted ranges too small for `DeadRanges`.
    pub(super) fn note(&self, rows: &Rows, range_bytes: u64) {
        let state = &mut *self.0.lock();
        state.range_bytes += range_bytes;
        for (row, _) in rows.iter().filter(|(_, value)| value.is_none()) {
            if is_chosen(row, state.zero_bits) && !state.sample.contains_key(row) {
                state.sample.insert(row.clone(), None);
            }
            if state.sample.len() > SAMPLE_MAX {
                state.zero_bits += 1;
                state.sample.retain(|row, _| is_chosen(row, state.zero_bits));
            }
        }
    }

    /// Must be called when a new memtable starts.
    pub(super) fn reset(&self) {
        let mut state = self.0.lock();
        *state = State { memtable: state.memtable + 1, ..State::default() };
    }

    /// Returns the size of small deleted ranges plus the [estimated](Self::estimate) uncompressed size of deleted rows.
    pub(super) fn bytes(&self) -> u64 {
        let state = self.0.lock();
        let sampled_bytes: u64 = state.sample.values().flatten().sum();
        sampled_bytes.saturating_mul(2_u64.saturating_pow(state.zero_bits)).saturating_add(state.range_bytes)
    }

    pub(super) fn has_changed(&self) -> bool {
        self.0.lock().sample.values().any(Option::is_none)
    }

    /// Looks up the sizes of newly sampled rows. Slow; runs concurrently with writes.
    pub(super) fn estimate(&self, db: &DB) -> Result<(), rocksdb::Error> {
        let state = self.0.lock();
        let (memtable, sample) = (state.memtable, state.sample.clone());
        drop(state);
        let options = files_only();
        for (row, _) in sample.into_iter().filter(|(_, bytes)| bytes.is_none()) {
            let bytes = db.get_pinned_opt(&row, &options)?.map_or(0, |value| row.len() + value.len());
            let mut state = self.0.lock();
            if state.memtable != memtable {
                break;
            }
            state.sample.entry(row).and_modify(|known| *known = Some(bytes as u64));
        }
        Ok(())
    }

    /// Returns the uncompressed bytes that overwrites would free, as measured by [`scan`](Self::scan).
    pub(super) fn overwritten_bytes(&self) -> u64 {
        self.0.lock().overwritten_bytes
    }

    pub(super) fn is_due_for_scan(&self, entries: u64) -> bool {
        let scanned = self.0.lock().scanned_entries;
        entries > scanned + scanned / RESCAN_FRACTION
    }

    /// Compares a sample of the memtable's values with the ones that they replace. `entries` is the memtable's entry
    /// count. Slow; runs concurrently with writes.
    pub(super) fn scan(&self, db: &DB, entries: u64) -> Result<(), rocksdb::Error> {
        let mut state = self.0.lock();
        state.scanned_entries = entries;
        let memtable = state.memtable;
        drop(state);
        let bytes = measure_overwrites(db)?;
        let mut state = self.0.lock();
        if state.memtable == memtable {
            state.overwritten_bytes = bytes;
        }
        Ok(())
    }
}

fn is_chosen(row: &[u8], zero_bits: u32) -> bool {
    XxHash3_64::oneshot(row).trailing_zeros() >= zero_bits
}

fn files_only() -> ReadOptions {
    let mut options = ReadOptions::default();
    // With RocksDB's WAL disabled, this tier skips the memtables.
    options.set_read_tier(ReadTier::Persisted);
    options.fill_cache(false);
    options
}

fn measure_overwrites(db: &DB) -> Result<u64, rocksdb::Error> {
    let mut options = ReadOptions::default();
    options.set_read_tier(ReadTier::Memtable);
    let (mut rows, mut sample, mut zero_bits) = (db.raw_iterator_opt(options), Vec::new(), 0);
    rows.seek_to_first();
    while let Some((row, value)) = rows.item() {
        if is_chosen(row, zero_bits) {
            sample.push((row.to_vec(), value.len()));
        }
        if sample.len() > SAMPLE_MAX {
            zero_bits += 1;
            sample.retain(|(row, _)| is_chosen(row, zero_bits));
        }
        rows.next();
    }
    rows.status()?;
    let (options, mut old_bytes, mut new_bytes) = (files_only(), 0, 0);
    for (row, bytes) in sample {
        if let Some(old) = db.get_pinned_opt(&row, &options)? {
            old_bytes += old.len() as u64;
            new_bytes += bytes as u64;
        }
    }
    Ok(u64::saturating_sub(old_bytes, new_bytes).saturating_mul(2_u64.saturating_pow(zero_bits)))
}
