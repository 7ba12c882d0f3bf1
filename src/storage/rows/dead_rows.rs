//! Estimates the bytes in an LSM tree's files that the removals in its memtable stand for.
//!
//! A tombstone frees nothing until its memtable is written out, which on an idle server is never. Counting tombstones would not
//! do, since rows differ too much in size. So a sample of the removed rows is looked up in the files.
//!
//! Overwrites are sampled from the memtable of an idle engine instead, so that writes do not pay for it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rocksdb::{DB, ReadOptions, ReadTier};
use twox_hash::XxHash3_64;

use super::store::Rows;

/// Most rows in the sample.
const SAMPLE_MAX: usize = 128;
/// A memtable is scanned again when it has grown by this fraction, not for each write of a slow client.
const RESCAN_FRACTION: u64 = 64;

#[derive(Default)]
struct State {
    /// Counts the memtables.
    memtable: u64,
    /// The removed rows whose hash ends with this many zero bits, and their bytes in the files once they were looked up.
    sample: BTreeMap<Vec<u8>, Option<u64>>,
    zero_bits: u32,
    range_bytes: u64,
    /// The memtable's entries at its last scan, and by how much its values were shorter than those in the files.
    scanned_entries: u64,
    overwritten_bytes: u64,
}

#[derive(Default)]
pub(super) struct DeadRows(Mutex<State>);

impl DeadRows {
    /// Notes a batch that was written, and the bytes of its removed ranges that nobody else remembers.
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

    /// Notes that a new memtable has begun.
    pub(super) fn reset(&self) {
        let mut state = self.0.lock();
        *state = State { memtable: state.memtable + 1, ..State::default() };
    }

    /// The bytes as far as [`estimate`](Self::estimate) has found them, before compression.
    pub(super) fn bytes(&self) -> u64 {
        let state = self.0.lock();
        let sampled_bytes: u64 = state.sample.values().flatten().sum();
        sampled_bytes.saturating_mul(2_u64.saturating_pow(state.zero_bits)).saturating_add(state.range_bytes)
    }

    pub(super) fn has_changed(&self) -> bool {
        self.0.lock().sample.values().any(Option::is_none)
    }

    /// Looks up the new rows of the sample. Slow; writes go on meanwhile.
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

    /// The bytes that [`scan`](Self::scan) has found, before compression.
    pub(super) fn overwritten_bytes(&self) -> u64 {
        self.0.lock().overwritten_bytes
    }

    pub(super) fn is_due_for_scan(&self, entries: u64) -> bool {
        let scanned = self.0.lock().scanned_entries;
        entries > scanned + scanned / RESCAN_FRACTION
    }

    /// Compares the values in a memtable of so many entries with those that they replace. Slow; writes go on meanwhile.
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
    // Without RocksDB's own log, this skips the memtables.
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
