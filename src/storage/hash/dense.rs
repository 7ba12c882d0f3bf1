//! A dense array of records with an index by key.
//!
//! ```text
//! entries:   | record | record | record | ...      positions 0, 1, 2, ...
//! positions: keyed hash of the key -> position (an `index`), or for up to 256 records a tag from each record's hash
//! ```
//!
//! A new record is appended, and a removed record is replaced by the last one. So the order depends only on the history
//! of writes, and picking a random record takes O(1). A downward scan visits every record that exists throughout the
//! scan, despite concurrent inserts and removals, because records only ever move to lower positions.
//!
//! Most tables hold the keys of one slot and are small, so the entries grow by one allocator size class at a time, and
//! up to 256 records have no hash table. Instead an array holds one or two bytes of each record's hash, and a lookup
//! compares sixteen at a time. This takes about half the memory of a hash table with a doubling `Vec`, and a removal
//! need not read the record that fills the gap.
//!
//! A large table stores its entries in pages that snapshots share (`paged`); snapshots do not need the positions. Its
//! positions are split into segments, so that above 65,536 records no write rehashes all of them (`segmented`).

use super::allocation::allocated_bytes;
use super::blob::Blob;
use super::cpu::{self, TAGS_AT_ONCE};
use super::index::Index;
use super::paged::{Paged, SHRINK_MIN};
use super::record::Record;
use super::segmented::{FEW_SEGMENTS_MAX, Segmented};
pub(super) use crate::storage::keyed_hash::keyed_hash as hash_of;
use crate::types::compaction::{Compaction, DONE, Step};

const ENTRIES_MIN: usize = 4;
/// Maximum records for `Positions::Few`, which stores one byte of each hash inline.
const FEW_MAX: usize = 8;
/// Maximum records for `Positions::Tags`. Comparing 256 tags takes about as long as one cache miss.
const TAGS_MAX: usize = 256;
/// Maximum records for a single [`Index`]. With more, too many records would have the same 16-bit tag.
const MEDIUM_MAX: usize = 1 << 13;
/// Average table overhead per record: its pointer, its position, and spare capacity.
const INDEX_BYTES: usize = 12;

/// Returns the approximate size of a record, including its share of the table.
#[inline]
pub(super) fn record_bytes(blob: &Blob) -> usize {
    blob.taken_bytes() + INDEX_BYTES
}

#[derive(Clone)]
enum Positions {
    /// One byte of each record's hash, by position. Stored inline, which saves an allocation and a cache miss.
    Few([u8; FEW_MAX]),
    /// The [`tag`] of each record, by position.
    Tags(Vec<u16>),
    Medium(Index<u16>),
    Wide(Segmented),
}

/// Returns 16 bits of the hash, enough to distinguish most records.
fn tag(hash: u64) -> u16 {
    (hash >> 32) as u16
}

/// Matches on `Positions`, with one arm for `Few`, one for `Tags`, and a shared arm for the two hash tables.
macro_rules! with_table {
    ($positions:expr, $few:ident => $with_few:expr, $tags:ident => $with_tags:expr, $table:ident => $body:expr) => {
        match $positions {
            Positions::Few($few) => $with_few,
            Positions::Tags($tags) => $with_tags,
            Positions::Medium($table) => $body,
            Positions::Wide($table) => $body,
        }
    };
}

/// Returns the first position whose tag is `wanted` and for which `is` returns true.
#[inline]
fn find_tag(tags: &[u16], wanted: u16, mut is: impl FnMut(usize) -> bool) -> Option<usize> {
    let Some(last_group) = tags.len().checked_sub(TAGS_AT_ONCE) else {
        return (0..tags.len()).find(|&position| tags[position] == wanted && is(position));
    };
    let mut done = 0;
    while done < tags.len() {
        // The last group may overlap the previous one.
        let start = done.min(last_group);
        let mut matches = cpu::matching_tags(tags[start..].first_chunk()?, wanted) >> (done - start);
        while matches != 0 {
            let position = done + matches.trailing_zeros() as usize;
            if is(position) {
                return Some(position);
            }
            matches &= matches - 1;
        }
        done += TAGS_AT_ONCE;
    }
    None
}

/// Returns the first position below `len` whose byte is `wanted` and for which `is` returns true. Compares all bytes at
/// once, because a loop's exit would be mispredicted.
#[inline(always)]
fn find_byte(bytes: [u8; FEW_MAX], len: usize, wanted: u8, mut is: impl FnMut(usize) -> bool) -> Option<usize> {
    const LOW_BITS: u64 = u64::from_le_bytes([0x7f; FEW_MAX]);
    let differences = u64::from_le_bytes(bytes) ^ u64::from_le_bytes([wanted; FEW_MAX]);
    // The top bit of each byte of `differences` that is zero.
    let mut matches = !(((differences & LOW_BITS) + LOW_BITS) | differences | LOW_BITS);
    while matches != 0 {
        let position = (matches.trailing_zeros() / u8::BITS) as usize;
        if position < len && is(position) {
            return Some(position);
        }
        matches &= matches - 1;
    }
    None
}

impl Positions {
    /// Creates the smallest form that can index `records` records, with that capacity.
    fn for_records(records: usize) -> Self {
        if records <= FEW_MAX {
            Self::Few([0; FEW_MAX])
        } else if records <= TAGS_MAX {
            Self::Tags(Vec::with_capacity(records))
        } else if records <= MEDIUM_MAX {
            Self::Medium(Index::with_capacity(records))
        } else {
            Self::Wide(Segmented::with_capacity(records))
        }
    }

    /// Returns the maximum number of records for this form.
    fn limit(&self) -> usize {
        match self {
            Self::Few(_) => FEW_MAX,
            Self::Tags(_) => TAGS_MAX,
            Self::Medium(_) => MEDIUM_MAX,
            Self::Wide(table) if table.has_many_segments() => 1 << 32,
            Self::Wide(_) => FEW_SEGMENTS_MAX,
        }
    }

    /// Returns the allocated capacity in records, which is 0 for `Few`.
    fn capacity(&self) -> usize {
        with_table!(self, _few => 0, tags => tags.capacity(), table => table.capacity())
    }

    #[inline(always)]
    fn find(&self, hash: u64, entries: &Paged<Blob>, is: impl FnMut(usize) -> bool) -> Option<usize> {
        with_table!(
            self,
            few => find_byte(*few, entries.len(), tag(hash) as u8, is),
            tags => find_tag(tags, tag(hash), is),
            table => table.find(hash, is)
        )
    }

    /// Indexes the record that was just appended.
    #[inline]
    fn push(&mut self, hash: u64, position: usize) {
        with_table!(
            self,
            few => few[position] = tag(hash) as u8,
            tags => {
                if tags.len() == tags.capacity() {
                    tags.reserve_exact(grown::<u16>(tags.len()) - tags.len());
                }
                tags.push(tag(hash));
            },
            table => table.insert(hash, position)
        );
    }

    /// Removes `position` from the index and moves the last record's entry there. `Few` keeps a stale byte past the
    /// end, which lookups ignore.
    fn swap_remove(&mut self, hash: u64, position: usize, entries: &Paged<Blob>) {
        let last = entries.len() - 1;
        with_table!(
            self,
            few => few[position] = few[last],
            tags => {
                tags.swap_remove(position);
            },
            table => {
                if position == last {
                    table.remove(hash, position);
                } else {
                    let moved = hash_at(entries, last);
                    table.prefetch(moved);
                    table.remove(hash, position);
                    table.rename(moved, last, position);
                }
            }
        );
    }
}

fn hash_at(entries: &Paged<Blob>, position: usize) -> u64 {
    hash_of(Record::of(&entries[position]).key())
}

/// Records in a deterministic order, indexed by key.
#[derive(Clone)]
pub(super) struct DenseTable {
    entries: Paged<Blob>,
    positions: Positions,
}

// This size must not change: it is part of a large value's reported size, which decides whether a snapshot splits it.
const _: () = assert!(size_of::<DenseTable>() == size_of::<[usize; 8]>());

impl DenseTable {
    pub(super) fn with_capacity(records: usize) -> Self {
        Self { entries: Paged::with_capacity(records), positions: Positions::for_records(records) }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    #[inline]
    pub(super) fn entries(&self) -> &Paged<Blob> {
        &self.entries
    }

    #[inline]
    pub(super) fn record(&self, position: usize) -> Record<'_> {
        Record::of(&self.entries[position])
    }

    /// Returns the blob at `position` for replacing its value. The key must not change.
    #[inline]
    pub(super) fn blob_mut(&mut self, position: usize) -> &mut Blob {
        &mut self.entries[position]
    }

    pub(super) fn find(&self, hash: u64, key: &[u8]) -> Option<usize> {
        self.positions.find(
            hash,
            &self.entries,
            #[inline(always)]
            |position| self.record(position).key() == key,
        )
    }

    /// Returns the first position that may match `hash`, without reading any record.
    #[inline]
    pub(super) fn candidate(&self, hash: u64) -> Option<usize> {
        self.positions.find(hash, &self.entries, |_| true)
    }

    /// Prefetches the memory that [`candidate`](Self::candidate) reads.
    #[inline]
    pub(super) fn prefetch_positions(&self, hash: u64) {
        with_table!(&self.positions, _few => (), tags => cpu::prefetch(tags.as_slice()), table => table.prefetch(hash));
    }

    /// Prefetches for removing the records at `positions`, including the last records, which will fill the gaps. Each
    /// stage prefetches memory for the next.
    pub(super) fn prefetch_removals(&self, positions: &[usize]) {
        positions.iter().for_each(|&position| self.entries.prefetch_for_write(position));
        let touched = (self.len() - positions.len()..self.len()).chain(positions.iter().copied());
        touched.clone().for_each(|position| self.entries[position].prefetch());
        touched.for_each(|position| self.prefetch_positions(hash_at(&self.entries, position)));
    }

    /// Visits all records with this hash, in any order. The hash has 64 bits and is keyed, so several are very rare.
    pub(super) fn for_each_with_hash(&self, hash: u64, mut visit: impl FnMut(usize, Record<'_>)) {
        self.positions.find(hash, &self.entries, |position| {
            let record = self.record(position);
            if hash_of(record.key()) == hash {
                visit(position, record);
            }
            false
        });
    }

    /// Reserves index capacity for `more` records, to avoid repeated rehashing while they are added.
    pub(super) fn reserve(&mut self, more: usize) {
        let records = self.entries.len() + more;
        // Above `FEW_SEGMENTS_MAX` the segments grow one at a time, so the index needs no reservation.
        let is_segmented = self.entries.len() > FEW_SEGMENTS_MAX;
        if !is_segmented && records > self.positions.capacity().min(self.positions.limit()).max(TAGS_MAX) {
            self.rebuild_index(records);
        }
    }

    /// Returns the capacity of the index.
    #[cfg(test)]
    pub(super) fn room(&self) -> usize {
        self.positions.capacity()
    }

    /// Appends a record. Its key must not be in the table.
    pub(super) fn push(&mut self, hash: u64, blob: Blob) {
        let position = self.entries.len();
        if position == self.positions.limit() {
            self.rebuild_index(position + 1);
        }
        self.entries.push(blob);
        self.positions.push(hash, position);
    }

    /// Removes a record; the last one takes its place.
    pub(super) fn swap_remove(&mut self, hash: u64, position: usize) -> Blob {
        self.positions.swap_remove(hash, position, &self.entries);
        let removed = self.entries.swap_remove(position);
        self.shrink();
        removed
    }

    /// Swaps the last record with the one at `position`. After a [`push`](Self::push), this undoes a removal.
    pub(super) fn swap_with_last(&mut self, position: usize) {
        let last = self.entries.len() - 1;
        if position == last {
            return;
        }
        let displaced = self.entries.swap_remove(position);
        self.entries.push(displaced);
        let entries = &self.entries;
        with_table!(
            &mut self.positions,
            few => few.swap(position, last),
            tags => tags.swap(position, last),
            table => {
                let hash = hash_at(entries, position);
                table.remove(hash, last);
                table.rename(hash_at(entries, last), position, last);
                table.insert(hash, position);
            }
        );
    }

    /// Rebuilds the index in the form that suits `records` records.
    #[cold]
    fn rebuild_index(&mut self, records: usize) {
        assert!(records <= u32::MAX as usize, "a table holds at most 2^32 records");
        self.positions = Positions::for_records(records);
        for (position, blob) in prefetched(&self.entries).enumerate() {
            self.positions.push(hash_of(Record::of(blob).key()), position);
        }
    }

    /// Switches to a smaller form once few enough records remain, and shrinks `Tags` when three quarters of it are
    /// unused. An [`Index`] shrinks itself.
    fn shrink(&mut self) {
        let len = self.entries.len();
        match &mut self.positions {
            Positions::Few(_) => {}
            _ if len <= FEW_MAX / 2 => self.rebuild_index(len),
            Positions::Tags(tags) if tags.capacity() > SHRINK_MIN && len < tags.capacity() / 4 => {
                tags.shrink_to(len * 2)
            }
            Positions::Tags(_) | Positions::Medium(_) => {}
            Positions::Wide(table) => {
                let smaller_form_max = if table.has_many_segments() { FEW_SEGMENTS_MAX } else { MEDIUM_MAX };
                if len < smaller_form_max / 4 {
                    self.rebuild_index(len * 2);
                }
            }
        }
    }

    /// Visits the records below position `below` in descending order, until `visit` returns false. Returns the `below`
    /// at which to resume, or 0 at the end.
    pub(super) fn scan_descending(&self, below: usize, visit: &mut dyn FnMut(Record<'_>) -> bool) -> usize {
        let mut position = below.min(self.entries.len());
        while position > 0 {
            position -= 1;
            if !visit(self.record(position)) {
                break;
            }
        }
        position
    }

    /// Compacts the table and its records. Passes each compacted record to `visit`, which must not change the key.
    pub(super) fn compact(
        &mut self,
        compaction: &mut Compaction,
        mut visit: impl FnMut(&mut Compaction, &mut Blob) -> Step,
    ) -> Step {
        compaction.each(2, |compaction, part| match (part, &mut self.positions) {
            (0, Positions::Few(_)) => DONE,
            (0, Positions::Tags(tags)) => {
                compaction.vec_within(tags, grown::<u16>(tags.len()));
                DONE
            }
            (0, Positions::Medium(index)) => {
                index.compact(compaction);
                DONE
            }
            (0, Positions::Wide(segments)) => segments.compact(compaction),
            _ => self.entries.compact(compaction, |compaction, blobs| {
                blobs.iter().take(PREFETCH_DISTANCE).for_each(Blob::prefetch);
                compaction.each(blobs.len(), |compaction, position| {
                    blobs.get(position + PREFETCH_DISTANCE).into_iter().for_each(Blob::prefetch);
                    blobs[position].compact(compaction);
                    visit(compaction, &mut blobs[position])
                })
            }),
        })
    }
}

/// Returns the next capacity after `len`: at least an eighth more, rounded up to the allocator's size class.
pub(super) fn grown<T>(len: usize) -> usize {
    let wanted = (len + 1 + len / 8).max(ENTRIES_MIN);
    allocated_bytes(wanted * size_of::<T>()) / size_of::<T>()
}

/// Prefetch distance, in blobs, when iterating.
pub(super) const PREFETCH_DISTANCE: usize = 16;

/// Iterates over the blobs in order, prefetching ahead.
pub(super) fn prefetched(blobs: &Paged<Blob>) -> impl Iterator<Item = &Blob> {
    blobs.runs().flat_map(prefetched_run)
}

/// Like `prefetched`, for a slice.
pub(super) fn prefetched_run(blobs: &[Blob]) -> impl Iterator<Item = &Blob> {
    blobs.iter().take(PREFETCH_DISTANCE).for_each(Blob::prefetch);
    (0..blobs.len()).map(move |position| {
        if let Some(ahead) = blobs.get(position + PREFETCH_DISTANCE) {
            ahead.prefetch();
        }
        &blobs[position]
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::super::record::{Payload, create};
    use super::*;
    use crate::types::rng::Rng;

    fn blob(key: &[u8], value: i64) -> Blob {
        create(key, None, Payload::Int(value), 0)
    }

    #[test]
    fn agrees_with_a_naive_list() {
        let mut rng = Rng::new(11);
        let mut table = DenseTable::with_capacity(0);
        let mut list: Vec<Vec<u8>> = Vec::new();
        // Grows through every form of `Positions`, then shrinks until almost empty.
        for (steps, growing) in [(80_000, 95), (200_000, 10)] {
            for _ in 0..steps {
                if rng.below(100) < growing {
                    let key = rng.next_u64().to_le_bytes().to_vec();
                    table.push(hash_of(&key), blob(&key, 1));
                    list.push(key);
                } else if !list.is_empty() {
                    let position = rng.below(list.len() as u64) as usize;
                    let key = list.swap_remove(position);
                    assert_eq!(table.find(hash_of(&key), &key), Some(position));
                    assert_eq!(Record::of(&table.swap_remove(hash_of(&key), position)).key(), key);
                    assert_eq!(table.find(hash_of(&key), &key), None);
                }
            }
            assert_eq!(table.len(), list.len());
            for (position, key) in list.iter().enumerate() {
                assert_eq!(table.find(hash_of(key), key), Some(position));
                assert_eq!(table.record(position).key(), key);
            }
        }
        assert!(table.entries.capacity() <= 4 * SHRINK_MIN.max(table.len()));
        assert!(table.positions.capacity() <= 8 * SHRINK_MIN.max(table.len()));
    }

    #[test]
    fn each_equal_tag_is_offered_once() {
        for len in 0..=TAGS_MAX {
            let tags: Vec<u16> = (0..len).map(|position| (position % 3) as u16).collect();
            let mut offered = Vec::new();
            let found = find_tag(&tags, 1, |position| {
                offered.push(position);
                false
            });
            assert_eq!((found, offered), (None, (1..len).step_by(3).collect::<Vec<_>>()));
        }
    }

    #[test]
    fn entries_grow_gently() {
        let mut capacity = 0;
        let mut table = DenseTable::with_capacity(0);
        for i in 0..5000u32 {
            let key = i.to_le_bytes();
            table.push(hash_of(&key), blob(&key, 0));
            assert!(table.entries.capacity() >= capacity, "growth is monotonic");
            capacity = table.entries.capacity();
            assert!(capacity <= grown::<Blob>(0) || capacity <= (table.len() + 1) * 3 / 2);
        }
    }

    #[test]
    fn downward_walk_meets_what_stays() {
        for seed in 0..50 {
            let mut rng = Rng::new(seed);
            let mut table = DenseTable::with_capacity(0);
            let mut staying: HashMap<Vec<u8>, bool> = HashMap::new();
            for i in 0..200u32 {
                let key = i.to_le_bytes().to_vec();
                table.push(hash_of(&key), blob(&key, 0));
                if i % 3 == 0 {
                    staying.insert(key, false);
                }
            }
            let mut next = usize::MAX;
            let mut fresh = 1000u32;
            while next != 0 {
                let mut budget = 7;
                next = table.scan_descending(next, &mut |record| {
                    if let Some(seen) = staying.get_mut(record.key()) {
                        *seen = true;
                    }
                    budget -= 1;
                    budget > 0
                });
                for _ in 0..rng.below(12) {
                    if rng.below(2) == 0 {
                        fresh += 1;
                        let key = fresh.to_le_bytes();
                        table.push(hash_of(&key), blob(&key, 0));
                    } else {
                        let position = rng.below(table.len() as u64) as usize;
                        let key = table.record(position).key().to_vec();
                        if !staying.contains_key(&key) {
                            table.swap_remove(hash_of(&key), position);
                        }
                    }
                }
            }
            assert!(staying.values().all(|&seen| seen), "seed {seed}");
        }
    }

    #[test]
    fn size_classes_are_jemallocs() {
        for (bytes, class) in [(1, 16), (90, 96), (128, 128), (129, 160), (257, 320), (4097, 5120)] {
            assert_eq!(allocated_bytes(bytes), class);
        }
    }

    #[test]
    fn exactly_the_equal_bytes_within_the_length_are_visited() {
        for wanted in [0, 1, 0x7f, 0x80, 0xff] {
            for (equal, difference) in (0..=u8::MAX).flat_map(|equal| [1, 0x80, 0xff].map(|it| (equal, it))) {
                let bytes = std::array::from_fn(|at| if equal >> at & 1 == 1 { wanted } else { wanted ^ difference });
                for len in 0..=FEW_MAX {
                    let mut visited = Vec::new();
                    find_byte(bytes, len, wanted, |position| {
                        visited.push(position);
                        false
                    });
                    assert_eq!(visited, Vec::from_iter((0..len).filter(|&at| bytes[at] == wanted)));
                }
            }
        }
    }
}
