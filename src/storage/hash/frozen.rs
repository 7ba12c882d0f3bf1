//! Frozen values: copy-on-write views of large values, taken under the lock and serialized without it.
//!
//! | value | minimum size to be frozen | a concurrent write copies |
//! |---|---|---|
//! | hash, set, sorted set | 256 KiB of memory | one or two pages (`paged`) per element |
//! | extension type | 256 KiB of memory | the same, and the head once |
//! | list | 32 chunks | the chunk that it changes |
//! | stream | 256 KiB of entries | the node that it changes |
//! | string | 256 KiB | the whole string once, if it is edited in place |
//!
//! A stream's consumer groups are serialized under the lock. `chunk` documents the format.

use std::collections::VecDeque;

use super::blob::Blob;
use super::dense::prefetched_run;
use super::layout::{
    CHUNK_FULL_BYTES, LARGE_EXTENSION, LARGE_LIST, LARGE_SET, LARGE_STREAM, LARGE_STRING, LARGE_ZSET,
    VERSION_LAST_PART, VERSION_PART, VERSION_VALUE, kind_of_hash, push_large_head, push_section,
};
use super::paged::FrozenPages;
use super::quicklist::FrozenChunk;
use super::record::Record;
use super::shared_bytes::SharedBytes;
use super::sharing::Frozen;
use super::slot_table::{FROZEN_MIN_BYTES, Large};
use super::stream::FrozenStream;
use crate::codec::{push_sized, push_varint};
use crate::storage::extension::push_head;
use crate::types::extension::Head;
use crate::types::{Db, Slot};

/// Minimum number of chunks for a list to be frozen.
const FROZEN_MIN_CHUNKS: usize = 32;
/// Maximum keys in a section, or elements in a part of any value except a string. Loading a part holds the write lock
/// for a time proportional to their number.
const PART_ITEMS_MAX: usize = 8192;

/// Returns whether a value is large enough to be frozen instead of serialized under the lock.
pub(super) fn should_freeze(value: &Large) -> bool {
    match value {
        Large::String(bytes) => bytes.len() >= FROZEN_MIN_BYTES,
        Large::List(list) => list.chunk_count() >= FROZEN_MIN_CHUNKS,
        Large::Stream(stream) => stream.node_bytes() >= FROZEN_MIN_BYTES,
        Large::Hash(_) | Large::Set(_) | Large::Zset(_) | Large::Extension(_) => value.bytes() >= FROZEN_MIN_BYTES,
    }
}

/// The elements of a frozen value that have yet to be written.
enum Elements {
    String(SharedBytes),
    /// Hash fields or set members.
    Records {
        kind: u8,
        records: FrozenPages<Blob>,
    },
    Zset {
        members: FrozenPages<Blob>,
        scores: FrozenPages<f64>,
    },
    List(VecDeque<FrozenChunk>),
    Stream(FrozenStream),
    Extension {
        head: Option<Frozen<Head>>,
        pages: Option<FrozenPages<Blob>>,
    },
}

/// A point-in-time view of a large value, serialized chunk by chunk.
pub(super) struct FrozenValue {
    elements: Elements,
    /// Number of elements, as [`Large::elements`] counts them.
    len: usize,
    /// Number of elements written so far.
    given: usize,
}

impl FrozenValue {
    /// Freezes a value for which [`should_freeze`] is true.
    pub(super) fn of(value: &Large) -> Box<Self> {
        let elements = match value {
            Large::String(bytes) => Elements::String(bytes.freeze()),
            Large::Hash(hash) => Elements::Records { kind: kind_of_hash(hash), records: hash.records().freeze() },
            Large::Set(set) => Elements::Records { kind: LARGE_SET, records: set.records().freeze() },
            Large::Zset(zset) => {
                Elements::Zset { members: zset.table().entries().freeze(), scores: zset.scores().freeze() }
            }
            Large::List(list) => Elements::List(list.freeze()),
            Large::Stream(stream) => Elements::Stream(stream.freeze()),
            Large::Extension(value) => Elements::Extension {
                head: Some(value.head.freeze()),
                pages: value.pages.0.as_ref().map(|hash| hash.records().freeze()),
            },
        };
        Box::new(Self { elements, len: value.elements(), given: 0 })
    }

    /// Serializes the next chunk, or returns `None` at the end. `head` is the section header and the key's record.
    fn next_chunk(&mut self, head: &[u8]) -> Option<Vec<u8>> {
        let (before, left) = (self.given, self.len - self.given);
        if left == 0 {
            return None;
        }
        let is_list = matches!(self.elements, Elements::List(_));
        let mut body = Vec::with_capacity(CHUNK_FULL_BYTES);
        let count = self.take(&mut body);
        let mut out = match (is_list, count == left) {
            (true, true) => vec![VERSION_LAST_PART],
            (true, false) => vec![VERSION_PART],
            (false, _) => part_header(VERSION_VALUE, before, left - count),
        };
        out.extend_from_slice(head);
        self.push_start(&mut out, count);
        out.extend_from_slice(&body);
        Some(out)
    }

    /// Writes the header that precedes `count` elements.
    fn push_start(&self, out: &mut Vec<u8>, count: usize) {
        match &self.elements {
            Elements::String(_) => out.push(LARGE_STRING),
            Elements::Records { kind, .. } => out.push(*kind),
            Elements::Zset { .. } => out.push(LARGE_ZSET),
            Elements::List(_) => out.push(LARGE_LIST),
            Elements::Extension { .. } => out.push(LARGE_EXTENSION),
            Elements::Stream(stream) => {
                out.push(LARGE_STREAM);
                out.extend_from_slice(stream.counters());
            }
        }
        push_varint(out, count as u64);
    }

    /// Writes the elements of the next part, at least one, and returns their number. A string is cut at
    /// `CHUNK_FULL_BYTES`.
    fn take(&mut self, out: &mut Vec<u8>) -> usize {
        let mut count = 0;
        let mut admit = |bytes: usize| {
            let is_admitted = count == 0 || part_has_space(count, bytes);
            count += usize::from(is_admitted);
            is_admitted
        };
        match &mut self.elements {
            Elements::String(bytes) => {
                let rest = &bytes[self.given..];
                count = rest.len().min(CHUNK_FULL_BYTES);
                out.extend_from_slice(&rest[..count]);
            }
            Elements::Records { records, .. } => copy_records(records, out, admit),
            Elements::Extension { head, pages } => {
                if let Some(head) = head.take_if(|_| admit(out.len())) {
                    push_head(out, &**head);
                }
                if let Some(pages) = pages {
                    copy_records(pages, out, admit);
                }
            }
            Elements::Zset { members, scores } => take_records(members, |blob| {
                let is_admitted = admit(out.len() + blob.len());
                if is_admitted {
                    push_sized(out, Record::of(blob).key());
                    out.extend_from_slice(&scores.front()[0].to_le_bytes());
                    scores.advance(1);
                }
                is_admitted
            }),
            Elements::List(chunks) => {
                while let Some(chunk) = chunks.front().filter(|chunk| admit(out.len() + chunk.packed().len())) {
                    push_sized(out, chunk.packed());
                    chunks.pop_front();
                }
            }
            Elements::Stream(stream) => stream.take(out, admit),
        }
        self.given += count;
        count
    }
}

/// Returns whether a part that has `items` items can take another one that brings its length to `bytes`.
pub(super) fn part_has_space(items: usize, bytes: usize) -> bool {
    items < PART_ITEMS_MAX && bytes <= CHUNK_FULL_BYTES
}

/// Returns the header of a part. `before` and `after` count the elements or keys in the earlier and later parts.
pub(super) fn part_header(version: u8, before: usize, after: usize) -> Vec<u8> {
    let mut out = vec![version];
    push_varint(&mut out, before as u64);
    push_varint(&mut out, after as u64);
    out
}

/// Copies records verbatim while `admit` accepts the length that `out` would reach.
fn copy_records(records: &mut FrozenPages<Blob>, out: &mut Vec<u8>, mut admit: impl FnMut(usize) -> bool) {
    take_records(records, |blob| admit(out.len() + blob.len()).then(|| push_sized(out, blob.bytes())).is_some());
}

/// Passes records to `take` until it returns false. The rejected record is not consumed.
fn take_records(records: &mut FrozenPages<Blob>, mut take: impl FnMut(&Blob) -> bool) {
    loop {
        let offered = records.front().len();
        let taken = prefetched_run(records.front()).take_while(|blob| take(blob)).count();
        records.advance(taken);
        if offered == 0 || taken < offered {
            return;
        }
    }
}

/// A key with a frozen value, as an iterator that serializes its chunks lazily.
pub(super) struct FrozenKey {
    /// The section header and the key's record.
    head: Vec<u8>,
    value: Box<FrozenValue>,
}

impl FrozenKey {
    /// `blob` is the key's record.
    pub(super) fn new((db, slot): (Db, Slot), blob: &Blob, value: Box<FrozenValue>) -> Self {
        let mut head = Vec::new();
        push_section(&mut head, db, slot, 1);
        push_large_head(&mut head, blob);
        Self { head, value }
    }
}

impl Iterator for FrozenKey {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        self.value.next_chunk(&self.head)
    }
}
