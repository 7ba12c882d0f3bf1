//! A write-through cache of small rows, shared by all LSM engines.
//!
//! A RocksDB lookup searches the memtables, then a filter, an index and a block for each level, even if all are in
//! memory. A lookup here reads one bucket and one record. RocksDB's own row cache is per file, so it saves only the
//! last of those steps.
//!
//! ```text
//! bucket := slot{8}       slot := tag: 16 bits | position of a record: 48 bits, in units of 8 bytes
//! record := owner: u64 | row key length: u16 | value length: u16 | value capacity: u16 | row key | value | padding
//! ```
//!
//! Records are appended to a ring buffer, overwriting the oldest. Positions only grow, so a slot is valid while its
//! position is within one ring length of the head, and eviction needs no work. A row has at most one valid slot.
//!
//! A record can also mark its row as absent. The write of a new key then need not repeat the search that its prefetch
//! has just made.
//!
//! Reads from a snapshot bypass the cache. Rows in a deleted range stay cached, so their keys must not be reused.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use smallvec::SmallVec;

use super::mapping::Mapping;
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::storage::hash::cpu::prefetch;
use crate::storage::keyed_hash::keyed_hash;
use crate::storage::rows::format::ROW_KEY_MAX_BYTES;

/// Number of independently locked parts of the cache.
const STRIPES: usize = 64;
/// The cache is disabled if its stripes would be smaller than this, as each would hold only a few large records.
const STRIPE_MIN_BYTES: usize = 16 << 10;
/// Maximum length of a cached value. Large enough for the nodes of counted trees.
const VALUE_MAX_BYTES: usize = 2048;
/// A value up to this size gets no spare capacity. A longer one's capacity is rounded up to a multiple of twice this,
/// so that a growing tree node can be updated in place.
const EXACT_MAX_BYTES: usize = 512;
/// The value length that marks an absent row.
const ABSENT: usize = u16::MAX as usize;
const HEADER_BYTES: usize = 14;
const ALIGN_BYTES: usize = 8;
const SLOT_BYTES: usize = 8;
const BUCKET_BYTES: usize = 64;
/// The ratio of the ring's size to the total size of the buckets.
const RING_PER_INDEX: usize = 8;
/// Bytes of a record to prefetch: enough for its header, its row key and a small value.
const PREFETCHED_BYTES: usize = 128;
const POSITION_MASK: u64 = (1 << 48) - 1;

pub(super) type Value = SmallVec<[u8; 256]>;

/// Identifies one engine's rows in the cache. Switching to a new `Owner` invalidates them all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner(pub(super) u64);

impl Owner {
    pub(super) fn unused() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

pub(super) struct RowCache {
    /// Empty if the cache is disabled.
    stripes: Vec<Mutex<Stripe>>,
}

impl RowCache {
    /// Creates a cache of at most `bytes`. It is disabled if that is too small, or the memory cannot be mapped.
    pub(super) fn new(bytes: usize) -> Self {
        let stripes: Option<Vec<_>> = (0..STRIPES).map(|_| Stripe::new(bytes / STRIPES).map(Mutex::new)).collect();
        Self { stripes: stripes.unwrap_or_default() }
    }

    pub(super) fn capacity_bytes(&self) -> usize {
        self.sum(|stripe| stripe.index_bytes + stripe.ring_bytes)
    }

    /// Returns the memory used by records, plus their share of the buckets.
    pub(super) fn used_bytes(&self) -> usize {
        let records = self.sum(Stripe::filled_bytes);
        records + records / RING_PER_INDEX
    }

    fn sum(&self, bytes: impl Fn(&Stripe) -> usize) -> usize {
        self.stripes.iter().map(|stripe| bytes(&stripe.lock())).sum()
    }

    /// Returns `None` on a miss, and `Some(None)` for a row known to be absent. The value is copied because the caller
    /// may look up other rows while reading it.
    pub(super) fn get(&self, owner: Owner, row: &[u8]) -> Option<Option<Value>> {
        let key = Key::new(owner, row);
        let mut stripe = self.stripes.get(key.stripe())?.lock();
        let found = stripe.find(&key)?;
        let start = found.record + HEADER_BYTES + row.len();
        let value = || Value::from_slice(&stripe.memory.bytes_mut()[start..start + found.value_bytes]);
        Some((found.value_bytes != ABSENT).then(value))
    }

    /// Prefetches the rows' buckets and then their records, so that the CPU cache misses overlap.
    pub(super) fn prefetch(&self, owner: Owner, rows: impl Iterator<Item = Vec<u8>>) {
        // Prefetching uses only the hashes, so the row keys are left empty.
        let keys: SmallVec<[Key<'_>; LOOK_AHEAD_COMMANDS_MAX]> =
            rows.map(|row| Key { owner, row: &[], hash: Key::new(owner, &row).hash }).collect();
        for step in [Stripe::prefetch_bucket, Stripe::prefetch_record] {
            for key in &keys {
                if let Some(mut stripe) = self.stripes.get(key.stripe()).and_then(Mutex::try_lock) {
                    step(&mut stripe, key);
                }
            }
        }
    }

    /// Caches a row's value, or its absence if `value` is `None`.
    pub(super) fn set(&self, owner: Owner, row: &[u8], value: Option<&[u8]>) {
        let key = Key::new(owner, row);
        if let Some(stripe) = self.stripes.get(key.stripe()) {
            stripe.lock().set(&key, value);
        }
    }
}

struct Key<'r> {
    owner: Owner,
    row: &'r [u8],
    hash: u64,
}

impl<'r> Key<'r> {
    fn new(owner: Owner, row: &'r [u8]) -> Self {
        Self { owner, row, hash: keyed_hash(row) ^ owner.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) }
    }

    fn stripe(&self) -> usize {
        self.hash as usize % STRIPES
    }

    fn tag(&self) -> u64 {
        self.hash & !POSITION_MASK
    }
}

/// A row's slot and record, as offsets in the stripe's memory.
#[derive(Clone, Copy)]
struct Found {
    slot: usize,
    record: usize,
    value_bytes: usize,
    room_bytes: usize,
}

/// One part of the cache. `memory` holds the buckets, followed by the ring.
#[repr(align(64))]
struct Stripe {
    memory: Mapping,
    index_bytes: usize,
    ring_bytes: usize,
    /// The position of the next record. It starts at twice the ring's size, so that a zeroed slot is invalid.
    head: usize,
}

fn read_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_ne_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn read_length(bytes: &[u8], at: usize) -> usize {
    usize::from(u16::from_ne_bytes([bytes[at], bytes[at + 1]]))
}

fn write_length(bytes: &mut [u8], at: usize, length: usize) {
    bytes[at..at + 2].copy_from_slice(&(length as u16).to_ne_bytes());
}

impl Stripe {
    fn new(bytes: usize) -> Option<Self> {
        if bytes < STRIPE_MIN_BYTES {
            return None;
        }
        let index_bytes = bytes / (RING_PER_INDEX + 1) / BUCKET_BYTES * BUCKET_BYTES;
        let ring_bytes = index_bytes * RING_PER_INDEX;
        Some(Self { memory: Mapping::new(index_bytes + ring_bytes)?, index_bytes, ring_bytes, head: 2 * ring_bytes })
    }

    fn filled_bytes(&self) -> usize {
        (self.head - 2 * self.ring_bytes).min(self.ring_bytes)
    }

    /// Returns the offsets of the slots in a row's bucket.
    fn slots(&self, key: &Key<'_>) -> impl Iterator<Item = usize> + use<> {
        let buckets = (self.index_bytes / BUCKET_BYTES) as u64;
        let bucket = (u64::from((key.hash >> 8) as u32) * buckets) >> 32;
        let start = bucket as usize * BUCKET_BYTES;
        (start..start + BUCKET_BYTES).step_by(SLOT_BYTES)
    }

    fn prefetch_bucket(&mut self, key: &Key<'_>) {
        if let Some(slot) = self.slots(key).next() {
            prefetch(&self.memory.bytes_mut()[slot]);
        }
    }

    fn prefetch_record(&mut self, key: &Key<'_>) {
        let slots = self.slots(key);
        let memory = self.memory.bytes_mut();
        if let Some(entry) = slots.map(|slot| read_u64(memory, slot)).find(|entry| entry & !POSITION_MASK == key.tag())
        {
            let record = &memory[self.index_bytes + (entry & POSITION_MASK) as usize * ALIGN_BYTES % self.ring_bytes..];
            prefetch(&record[..record.len().min(PREFETCHED_BYTES)]);
        }
    }

    fn find(&mut self, key: &Key<'_>) -> Option<Found> {
        let slots = self.slots(key);
        let memory = self.memory.bytes_mut();
        for slot in slots {
            let entry = read_u64(memory, slot);
            let position = (entry & POSITION_MASK) as usize * ALIGN_BYTES;
            if entry & !POSITION_MASK != key.tag() || position + self.ring_bytes < self.head {
                continue;
            }
            let record = self.index_bytes + position % self.ring_bytes;
            let row = &memory[record + HEADER_BYTES..][..read_length(memory, record + 8)];
            if read_u64(memory, record) == key.owner.0 && row == key.row {
                let (value_bytes, room_bytes) = (read_length(memory, record + 10), read_length(memory, record + 12));
                return Some(Found { slot, record, value_bytes, room_bytes });
            }
        }
        None
    }

    fn set(&mut self, key: &Key<'_>, value: Option<&[u8]>) {
        let (found, length, value) = (self.find(key), value.map_or(ABSENT, <[u8]>::len), value.unwrap_or_default());
        if value.len() > VALUE_MAX_BYTES || key.row.len() > ROW_KEY_MAX_BYTES {
            if let Some(found) = found {
                self.memory.bytes_mut()[found.slot..found.slot + SLOT_BYTES].fill(0);
            }
            return;
        }
        let record = match found {
            Some(found) if value.len() <= found.room_bytes => found.record,
            Some(found) => self.append(key, found.slot, value.len()),
            None => {
                let slot = self.oldest_slot(key);
                self.append(key, slot, value.len())
            }
        };
        let record = &mut self.memory.bytes_mut()[record..];
        write_length(record, 10, length);
        record[HEADER_BYTES + key.row.len()..][..value.len()].copy_from_slice(value);
    }

    fn oldest_slot(&mut self, key: &Key<'_>) -> usize {
        let slots = self.slots(key);
        let memory = self.memory.bytes_mut();
        slots.min_by_key(|&slot| read_u64(memory, slot) & POSITION_MASK).expect("a bucket has slots")
    }

    /// Adds a record without its value, points the slot at it, and returns its offset.
    fn append(&mut self, key: &Key<'_>, slot: usize, value_bytes: usize) -> usize {
        let wanted = if value_bytes <= EXACT_MAX_BYTES {
            value_bytes
        } else {
            value_bytes.next_multiple_of(2 * EXACT_MAX_BYTES)
        };
        let before_value = HEADER_BYTES + key.row.len();
        let bytes = (before_value + wanted).next_multiple_of(ALIGN_BYTES);
        if self.head % self.ring_bytes + bytes > self.ring_bytes {
            self.head = self.head.next_multiple_of(self.ring_bytes);
        }
        let entry = key.tag() | ((self.head / ALIGN_BYTES) as u64 & POSITION_MASK);
        let record = self.index_bytes + self.head % self.ring_bytes;
        self.head += bytes;
        let memory = self.memory.bytes_mut();
        memory[slot..slot + SLOT_BYTES].copy_from_slice(&entry.to_ne_bytes());
        memory[record..record + 8].copy_from_slice(&key.owner.0.to_ne_bytes());
        write_length(memory, record + 8, key.row.len());
        write_length(memory, record + 12, bytes - before_value);
        memory[record + HEADER_BYTES..record + before_value].copy_from_slice(key.row);
        record
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::types::rng::Rng;

    #[test]
    fn a_hit_is_the_last_value_however_often_the_ring_wraps() {
        let cache = RowCache::new(STRIPES * STRIPE_MIN_BYTES);
        let owners = [Owner::unused(), Owner::unused()];
        let (mut rng, mut model, mut hits) = (Rng::new(1), BTreeMap::new(), 0);
        for step in 0..200_000_u32 {
            let (owner, row) = (owners[rng.below(2) as usize], rng.below(4_000).to_string().into_bytes());
            if let Some(value) = cache.get(owner, &row) {
                assert_eq!(model.get(&(owner.0, row.clone())), Some(&value.map(|value| value.to_vec())));
                hits += 1;
            }
            let longest = [20, 100, 600, 2_200][rng.below(4) as usize];
            let value = (rng.below(10) > 0).then(|| vec![step as u8; rng.below(longest) as usize]);
            cache.set(owner, &row, value.as_deref());
            model.insert((owner.0, row), value);
        }
        assert!((10_000..150_000).contains(&hits), "{hits} hits");
        assert_eq!(cache.used_bytes(), cache.capacity_bytes());
        assert!(cache.capacity_bytes() <= STRIPES * STRIPE_MIN_BYTES);
    }

    #[test]
    fn a_cache_without_room_holds_nothing() {
        let (cache, owner) = (RowCache::new(1_000), Owner::unused());
        cache.set(owner, b"row", Some(b"value"));
        assert_eq!((cache.get(owner, b"row"), cache.capacity_bytes()), (None, 0));
    }
}
