//! A write-through cache of small rows, shared by all LSM engines.
//!
//! A RocksDB lookup searches the memtables, then a filter, an index and a block for each level, even if all are in
//! memory. A lookup here reads one bucket and one record. RocksDB's own row cache is per file, so it saves only the
//! last of those steps.
//!
//! ```text
//! bucket := slot{8}       slot := tag: 16 bits | ring: 1 bit | position of a record: 47 bits, in units of 8 bytes
//! record := owner: u64 | row key length: u16 | value length: u16 | value capacity: u16 | row key | value | padding
//! ```
//!
//! Records are appended to a ring buffer, overwriting the oldest. Positions only grow, so a slot is valid while its
//! position is within one ring length of the head, and eviction needs no work. A row has at most one valid slot. A row
//! that is read shortly before it would be overwritten is appended again, so a hot row stays.
//!
//! A record can also mark its row as absent. The write of a new key then need not repeat the search that its prefetch
//! has just made. A new *mark* goes to a small ring of its own, because it is usually replaced at once, and would
//! otherwise push out rows.
//!
//! Reads from a snapshot bypass the cache. Rows in a deleted range stay cached, so their keys must not be reused.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use smallvec::SmallVec;

use super::mapping::Mapping;
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::storage::hash::cpu::prefetch;
use crate::storage::keyed_hash::keyed_hash;
use crate::storage::rows::format::{ROW_KEY_MAX_BYTES, physical_of_key};

/// Number of independently locked parts of the cache.
const STRIPES: usize = 64;
/// The cache is disabled if its stripes would be smaller than this, as each would hold only a few large records.
const STRIPE_MIN_BYTES: usize = 16 << 10;
/// Maximum length of a cached value. Large enough for the nodes of counted trees.
const VALUE_MAX_BYTES: usize = 2048;
/// A value that no other cache has may be this long, if it takes at most its stripe's size divided by `LONG_DIVISOR`.
const LONG_MAX_BYTES: usize = 48 << 10;
const LONG_DIVISOR: usize = 7;
/// A key's row, or a value up to this size, gets no spare capacity. Another one's capacity is rounded up to a multiple of twice this,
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
/// The ring of marks takes the rings' size divided by this, but has room for the longest row key.
const MARKS_DIVISOR: usize = 128;
const MARKS_MIN_BYTES: usize = 1024;
/// A row is appended again if it is read in the oldest part of its ring, which is the ring's size divided by this. The
/// old copies take that much of the cache.
const RENEWED_DIVISOR: usize = 32;
/// Bytes of a record to prefetch: enough for its header, its row key and a small value.
const PREFETCHED_BYTES: usize = 128;
const TAG_MASK: u64 = !0 << 48;
const RING_SHIFT: u32 = 47;
const POSITION_MASK: u64 = (1 << RING_SHIFT) - 1;
/// The indexes of a stripe's rings.
const MARKS: usize = 0;
const ROWS: usize = 1;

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
    long_max_bytes: usize,
}

impl RowCache {
    /// Creates a cache of at most `bytes`. It is disabled if that is too small, or the memory cannot be mapped.
    pub(super) fn new(bytes: usize) -> Self {
        let stripes: Option<Vec<_>> = (0..STRIPES).map(|_| Stripe::new(bytes / STRIPES).map(Mutex::new)).collect();
        let long_max_bytes = stripes.as_ref().map_or(0, |_| (bytes / STRIPES / LONG_DIVISOR).min(LONG_MAX_BYTES));
        Self { stripes: stripes.unwrap_or_default(), long_max_bytes }
    }

    pub(super) fn capacity_bytes(&self) -> usize {
        self.sum(|stripe| stripe.memory.bytes().len())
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
        if found.value_bytes == ABSENT {
            return Some(None);
        }
        let value = Value::from_slice(&stripe.memory.bytes()[start..start + found.value_bytes]);
        if stripe.rings[ROWS].is_due(place_of(read_u64(stripe.memory.bytes(), found.slot)).1) {
            let record = stripe.append(&key, (found.slot, ROWS), value.len());
            stripe.fill(record, &key, Some(&value));
        }
        Some(Some(value))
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
        self.set_up_to(owner, row, value, VALUE_MAX_BYTES);
    }

    /// Returns the length of the longest value that [`Self::set_long`] caches.
    pub(super) fn long_max_bytes(&self) -> usize {
        self.long_max_bytes
    }

    /// Like `set`, for a key's row that was read past all other caches.
    pub(super) fn set_long(&self, owner: Owner, row: &[u8], value: &[u8]) {
        self.set_up_to(owner, row, Some(value), self.long_max_bytes);
    }

    fn set_up_to(&self, owner: Owner, row: &[u8], value: Option<&[u8]>, max_bytes: usize) {
        let key = Key::new(owner, row);
        if let Some(stripe) = self.stripes.get(key.stripe()) {
            stripe.lock().set(&key, value, max_bytes);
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
        self.hash & TAG_MASK
    }
}

/// A row's slot and record, as offsets in the stripe's memory.
#[derive(Clone, Copy)]
struct Found {
    slot: usize,
    record: usize,
    value_bytes: usize,
    room_bytes: usize,
    ring: usize,
}

struct Ring {
    /// The offset in the stripe's memory.
    start: usize,
    bytes: usize,
    /// The position of the next record. It starts at twice the ring's size, so that a zeroed slot is invalid.
    head: usize,
}

impl Ring {
    fn new(start: usize, bytes: usize) -> Self {
        Self { start, bytes, head: 2 * bytes }
    }

    fn offset(&self, position: usize) -> usize {
        self.start + position % self.bytes
    }

    fn is_overwritten(&self, position: usize) -> bool {
        position + self.bytes < self.head
    }

    /// Returns whether a record is about to be overwritten.
    fn is_due(&self, position: usize) -> bool {
        position + self.bytes - self.bytes / RENEWED_DIVISOR < self.head
    }

    /// Returns the position of a new record.
    fn allocate(&mut self, bytes: usize) -> usize {
        if self.head % self.bytes + bytes > self.bytes {
            self.head = self.head.next_multiple_of(self.bytes);
        }
        self.head += bytes;
        self.head - bytes
    }
}

/// Returns the ring and the position that a slot refers to.
fn place_of(entry: u64) -> (usize, usize) {
    ((entry >> RING_SHIFT) as usize & 1, (entry & POSITION_MASK) as usize * ALIGN_BYTES)
}

/// One part of the cache. `memory` holds the buckets, followed by the rings.
#[repr(align(64))]
struct Stripe {
    memory: Mapping,
    index_bytes: usize,
    rings: [Ring; 2],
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
        let marks_bytes = (ring_bytes / MARKS_DIVISOR).max(MARKS_MIN_BYTES).next_multiple_of(ALIGN_BYTES);
        let rings =
            [Ring::new(index_bytes, marks_bytes), Ring::new(index_bytes + marks_bytes, ring_bytes - marks_bytes)];
        Some(Self { memory: Mapping::new(index_bytes + ring_bytes)?, index_bytes, rings })
    }

    fn filled_bytes(&self) -> usize {
        self.rings.iter().map(|ring| (ring.head - 2 * ring.bytes).min(ring.bytes)).sum()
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
        if let Some(entry) = slots.map(|slot| read_u64(memory, slot)).find(|entry| entry & TAG_MASK == key.tag()) {
            let (ring, position) = place_of(entry);
            let record = &memory[self.rings[ring].offset(position)..];
            prefetch(&record[..record.len().min(PREFETCHED_BYTES)]);
        }
    }

    fn find(&mut self, key: &Key<'_>) -> Option<Found> {
        let slots = self.slots(key);
        let memory = self.memory.bytes_mut();
        for slot in slots {
            let entry = read_u64(memory, slot);
            let (ring, position) = place_of(entry);
            if entry & TAG_MASK != key.tag() || self.rings[ring].is_overwritten(position) {
                continue;
            }
            let record = self.rings[ring].offset(position);
            let row = &memory[record + HEADER_BYTES..][..read_length(memory, record + 8)];
            if read_u64(memory, record) == key.owner.0 && row == key.row {
                let (value_bytes, room_bytes) = (read_length(memory, record + 10), read_length(memory, record + 12));
                return Some(Found { slot, record, value_bytes, room_bytes, ring });
            }
        }
        None
    }

    fn set(&mut self, key: &Key<'_>, value: Option<&[u8]>, max_bytes: usize) {
        let (found, bytes) = (self.find(key), value.map_or(0, <[u8]>::len));
        if bytes > max_bytes || key.row.len() > ROW_KEY_MAX_BYTES {
            if let Some(found) = found {
                self.memory.bytes_mut()[found.slot..found.slot + SLOT_BYTES].fill(0);
            }
            return;
        }
        let ring = if value.is_none() { MARKS } else { ROWS };
        let record = match found {
            Some(found) if bytes <= found.room_bytes && (found.ring == ROWS || ring == MARKS) => found.record,
            Some(found) => self.append(key, (found.slot, ring), bytes),
            None => self.append(key, (self.slot_to_reuse(key), ring), bytes),
        };
        self.fill(record, key, value);
    }

    fn fill(&mut self, record: usize, key: &Key<'_>, value: Option<&[u8]>) {
        let record = &mut self.memory.bytes_mut()[record..];
        write_length(record, 10, value.map_or(ABSENT, <[u8]>::len));
        let value = value.unwrap_or_default();
        record[HEADER_BYTES + key.row.len()..][..value.len()].copy_from_slice(value);
    }

    /// Returns an invalid slot of a row's bucket, or else that of the oldest mark, or else that of the oldest row.
    fn slot_to_reuse(&self, key: &Key<'_>) -> usize {
        let worth = |&slot: &usize| {
            let (ring, position) = place_of(read_u64(self.memory.bytes(), slot));
            (!self.rings[ring].is_overwritten(position), ring, position)
        };
        self.slots(key).min_by_key(worth).expect("a bucket has slots")
    }

    /// Adds a record without its value, points the slot at it, and returns its offset.
    fn append(&mut self, key: &Key<'_>, (slot, ring): (usize, usize), value_bytes: usize) -> usize {
        let wanted = if value_bytes <= EXACT_MAX_BYTES || physical_of_key(key.row).is_some() {
            value_bytes
        } else {
            value_bytes.next_multiple_of(2 * EXACT_MAX_BYTES)
        };
        let before_value = HEADER_BYTES + key.row.len();
        let bytes = (before_value + wanted).next_multiple_of(ALIGN_BYTES);
        let position = self.rings[ring].allocate(bytes);
        let entry = key.tag() | (ring as u64) << RING_SHIFT | ((position / ALIGN_BYTES) as u64 & POSITION_MASK);
        let record = self.rings[ring].offset(position);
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
        assert!(cache.used_bytes() > cache.capacity_bytes() / 10 * 9 && cache.used_bytes() <= cache.capacity_bytes());
        assert!(cache.capacity_bytes() <= STRIPES * STRIPE_MIN_BYTES);
    }

    #[test]
    fn marks_of_absent_rows_push_out_no_rows() {
        let (cache, owner, value) = (RowCache::new(STRIPES * 4 * STRIPE_MIN_BYTES), Owner::unused(), [7; 150]);
        // The rows take three quarters of their ring, and the marks would fill it as well.
        let rows = || (0..15_000_u64).map(u64::to_be_bytes);
        for row in rows() {
            (0..8).for_each(|other| cache.set(owner, &[&row[..], &[other]].concat(), None));
            cache.set(owner, &row, None);
            assert_eq!(cache.get(owner, &row), Some(None));
            cache.set(owner, &row, Some(&value));
        }
        let cached = rows().filter(|row| cache.get(owner, row).flatten().is_some()).count();
        assert!(cached > 14_900, "{cached} rows");
    }

    #[test]
    fn a_row_that_is_read_often_outlasts_a_flood_of_others() {
        let (cache, owner) = (RowCache::new(STRIPES * STRIPE_MIN_BYTES), Owner::unused());
        for row in [&b"hot"[..], b"cold"] {
            cache.set(owner, row, Some(row));
        }
        for number in 0..30_000_u32 {
            cache.set(owner, &number.to_be_bytes(), Some(&[7; 300]));
            assert_eq!(cache.get(owner, b"hot").flatten().as_deref(), Some(&b"hot"[..]), "row {number}");
        }
        assert_eq!(cache.get(owner, b"cold"), None);
    }

    #[test]
    fn a_cache_without_room_holds_nothing() {
        let (cache, owner) = (RowCache::new(1_000), Owner::unused());
        cache.set(owner, b"row", Some(b"value"));
        assert_eq!((cache.get(owner, b"row"), cache.capacity_bytes()), (None, 0));
    }
}
