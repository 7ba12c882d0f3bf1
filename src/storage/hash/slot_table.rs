//! The keys of one slot.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::allocation::allocated_bytes;
use super::blob::Blob;
use super::dense::{DenseTable, record_bytes};
use super::extension_value::ExtensionValue;
use super::fields::LargeHash;
use super::quicklist::Quicklist;
use super::record::{self, Payload, Record};
use super::set_members::LargeSet;
use super::shared_bytes::SharedBytes;
use super::sorted::LargeZset;
use super::stream::MemoryStream;
use crate::types::UnixMs;
use crate::types::compaction::{Compaction, DONE, Step};

/// Snapshots share a value of at least this size instead of serializing it under the lock. Lists go by chunk count.
/// An extension value of at least this size is also freed on a background thread.
pub(super) const FROZEN_MIN_BYTES: usize = 256 * 1024;
/// A list with at least this many chunks is freed on a background thread. Each chunk is a separate allocation.
const LAZY_FREE_MIN_CHUNKS: usize = 256;

/// A value that is large or grows in place, stored outside its key's record. Clones share pages, chunks and nodes.
#[derive(Clone)]
pub(super) enum Large {
    String(SharedBytes),
    Hash(Box<LargeHash>),
    List(Box<Quicklist>),
    Zset(Box<LargeZset>),
    Stream(Box<MemoryStream>),
    Set(Box<LargeSet>),
    Extension(ExtensionValue),
}

impl Large {
    /// Creates a string, which snapshots can share if it is long.
    pub(super) fn string(bytes: Vec<u8>) -> Self {
        let mut bytes = SharedBytes::Own(bytes);
        bytes.share_from(FROZEN_MIN_BYTES);
        Self::String(bytes)
    }

    /// Edits a string in place. Panics for any other value.
    pub(super) fn edit_string(&mut self, edit: impl FnOnce(&mut Vec<u8>)) {
        let Self::String(bytes) = self else { unreachable!("it was a string") };
        edit(bytes.make_mut());
        bytes.share_from(FROZEN_MIN_BYTES);
    }

    /// Returns the number of elements as the snapshot format counts them: a string's bytes, a list's chunks, a stream's
    /// nodes, the fields or members of a hash, set or sorted set, or an extension value's pages plus one for its head.
    pub(super) fn elements(&self) -> usize {
        match self {
            Self::String(bytes) => bytes.len(),
            Self::Hash(hash) => hash.len(),
            Self::List(list) => list.chunk_count(),
            Self::Zset(zset) => zset.len(),
            Self::Stream(stream) => stream.node_count(),
            Self::Set(set) => set.len(),
            Self::Extension(value) => 1 + value.pages.len(),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::String(bytes) => bytes.memory(),
                Self::Hash(hash) => allocated_bytes(size_of::<LargeHash>()) + hash.bytes(),
                Self::List(list) => allocated_bytes(size_of::<Quicklist>()) + list.bytes(),
                Self::Zset(zset) => allocated_bytes(size_of::<LargeZset>()) + zset.bytes(),
                Self::Stream(stream) => stream.bytes(),
                Self::Set(set) => allocated_bytes(size_of::<LargeSet>()) + set.bytes(),
                Self::Extension(value) => value.bytes(),
            }
    }

    /// Returns whether the value should be freed on a background thread.
    pub(super) fn is_slow_to_free(&self) -> bool {
        match self {
            Self::String(_) => false,
            Self::Hash(hash) => hash.len() >= super::LAZY_FREE_MIN_ITEMS,
            Self::List(list) => list.chunk_count() >= LAZY_FREE_MIN_CHUNKS,
            Self::Zset(zset) => zset.len() >= super::LAZY_FREE_MIN_ITEMS,
            Self::Stream(stream) => stream.allocations() >= super::LAZY_FREE_MIN_ITEMS,
            Self::Extension(value) => value.bytes() >= FROZEN_MIN_BYTES,
            Self::Set(set) => set.len() >= super::LAZY_FREE_MIN_ITEMS,
        }
    }

    fn compact(&mut self, compaction: &mut Compaction) -> Step {
        match self {
            Self::String(bytes) => {
                bytes.compact(compaction);
                DONE
            }
            Self::Hash(hash) => hash.compact(compaction),
            Self::List(list) => list.compact(compaction),
            Self::Zset(zset) => zset.compact(compaction),
            Self::Stream(stream) => stream.compact(compaction),
            Self::Set(set) => set.compact(compaction),
            Self::Extension(value) => value.compact(compaction),
        }
    }
}

/// The large values of a slot. Records refer to them by index, and indexes are reused.
#[derive(Default)]
struct LargeValues {
    values: Vec<Option<Large>>,
    /// Free indexes. The lowest is reused first, so that `values` can be truncated.
    free: BinaryHeap<Reverse<u32>>,
}

impl LargeValues {
    /// Packs the values towards index 0: if `index` is at or above the number of stored values, moves its value to the
    /// lowest free index. Returns the value's resulting index.
    fn lower(&mut self, index: u32) -> u32 {
        let count = self.values.len() - self.free.len();
        let Some(mut lowest) = self.free.peek_mut().filter(|_| index as usize >= count) else { return index };
        let Reverse(lower) = std::mem::replace(&mut *lowest, Reverse(index));
        self.values.swap(lower as usize, index as usize);
        lower
    }

    /// Drops the free indexes after the last value, and compacts the allocations.
    fn trim(self: &mut Box<Self>, compaction: &mut Compaction) {
        let Self { values, free } = compaction.boxed(self, Self::default);
        let (len, mut kept) = (values.iter().rposition(Option::is_some).map_or(0, |last| last + 1), Vec::new());
        values.truncate(len);
        kept.extend(free.iter().filter(|index| (index.0 as usize) < len));
        *free = kept.into();
        compaction.vec_within(values, len.next_power_of_two().max(4));
    }
}

pub(super) struct SlotTable {
    pub(super) table: DenseTable,
    /// Boxed, because few slots have large values.
    large: Option<Box<LargeValues>>,
    /// Approximate size of the slot's keys and values. Maintained by the database.
    pub(super) bytes: usize,
}

impl SlotTable {
    pub(super) fn with_capacity(keys: usize) -> Self {
        Self { table: DenseTable::with_capacity(keys), large: None, bytes: 0 }
    }

    pub(super) fn large(&self, index: u32) -> &Large {
        let values = self.large.as_ref().expect("a record names a large value");
        values.values[index as usize].as_ref().expect("a record names a large value")
    }

    /// Returns the large values by index, with `None` at free indexes.
    pub(super) fn large_values(&self) -> &[Option<Large>] {
        self.large.as_ref().map_or(&[], |large| &large.values)
    }

    /// Returns a large value for writing. The caller must update the byte counts.
    pub(super) fn large_mut(&mut self, index: u32) -> &mut Large {
        let values = self.large.as_mut().expect("a record names a large value");
        values.values[index as usize].as_mut().expect("a record names a large value")
    }

    pub(super) fn add_large(&mut self, value: Large) -> u32 {
        let large = self.large.get_or_insert_default();
        match large.free.pop() {
            Some(Reverse(index)) => {
                large.values[index as usize] = Some(value);
                index
            }
            None => {
                let index = u32::try_from(large.values.len()).expect("a table holds at most 2^32 records");
                large.values.push(Some(value));
                index
            }
        }
    }

    pub(super) fn take_large(&mut self, index: u32) -> Large {
        let large = self.large.as_mut().expect("a record names a large value");
        let value = large.values[index as usize].take().expect("a record names a large value");
        large.free.push(Reverse(index));
        if large.free.len() == large.values.len() {
            self.large = None;
        }
        value
    }

    /// Returns the approximate size of the key in `blob`, including its value and its share of the index.
    pub(super) fn key_bytes(&self, blob: &Blob) -> usize {
        let large = match Record::of(blob).payload() {
            Payload::Large(index) => self.large(index).bytes(),
            _ => 0,
        };
        record_bytes(blob) + large
    }

    /// Compacts the keys and values. May renumber large values, as no snapshot or journal depends on their indexes.
    pub(super) fn compact(&mut self, compaction: &mut Compaction) -> Step {
        self.table.compact(compaction, |compaction, blob| {
            let Some(large) = &mut self.large else { return DONE };
            let record = Record::of(blob);
            let Payload::Large(before) = record.payload() else { return DONE };
            let index = large.lower(before);
            if index != before {
                *blob = record::create(record.key(), record.expires_at(), Payload::Large(index), blob.clock());
            }
            large.values[index as usize].as_mut().expect("a record names a large value").compact(compaction)
        })?;
        self.large.iter_mut().for_each(|large| large.trim(compaction));
        DONE
    }
}

pub(super) fn field_due(large: &Large) -> Option<UnixMs> {
    match large {
        Large::Hash(hash) => hash.first_expiry(),
        _ => None,
    }
}
