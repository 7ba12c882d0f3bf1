//! The savepoint's undo log for element-level writes inside large values.
//!
//! Changes are undone in reverse order, and each element returns to its former position. So a change can store a
//! position instead of a field or member name, and a running scan misses nothing.

use std::collections::BTreeSet;
use std::ops::Range;

use super::blob::Blob;
use super::dense::{DenseTable, hash_of};
use super::fields::{FieldExpiry, LargeHash};
use super::quicklist::{Chunk, ChunkLimits, Quicklist};
use super::record::Record;
use super::set_members::LargeSet;
use super::sharing::Live;
use super::slot_table::Large;
use super::sorted::LargeZset;
use super::stream::StreamJournal;
use crate::storage::extension::NOTED_EDITS_MAX;
use crate::storage::zsets::{ScoreRule, ZaddOutcome};
use crate::types::UnixMs;
use crate::types::extension::{AnyHead, Head, Undo};

/// Capacity that a journal retains between savepoints.
pub(super) const KEPT_ENTRIES_MAX: usize = 64;

/// One change, with the previous state needed to undo it.
enum Change {
    /// A string's previous length.
    Length(usize),
    /// An offset in a string, and the previous bytes there.
    Bytes(usize, Vec<u8>),
    /// The hash's encoding was `listpackex`.
    Small,
    /// A field or member was appended.
    Added,
    /// A field's position and previous record.
    Field(usize, Blob),
    /// A member's position and previous score.
    Score(usize, f64),
    /// The position and record of a removed hash field or set member.
    Removed(usize, Blob),
    /// The position, record and score of a removed sorted set member.
    RemovedScored(usize, Blob, f64),
    /// The range of inserted list elements, and chunks with the elements that they replaced.
    Spliced(Range<u64>, Vec<Chunk>, ChunkLimits),
    Stream(StreamJournal),
    /// The previous head of an extension value. Changes to its pages are recorded like changes to hash fields.
    Head(Live<Head>),
    /// Undoes an edit of an extension value's head.
    Edited(Undo),
}

/// The changes inside a database's large values since the savepoint began. Nothing is recorded without a savepoint.
pub(super) struct Changes {
    pub(super) is_open: bool,
    list: Vec<Change>,
    /// Addresses of heads that were allocated since the savepoint began. Their edits need no record, because an earlier
    /// change or journal entry restores the old head.
    new_heads: BTreeSet<usize>,
}

fn find(table: &DenseTable, name: &[u8]) -> Option<usize> {
    table.find(hash_of(name), name)
}

fn last_name(table: &DenseTable) -> Vec<u8> {
    table.record(table.len() - 1).key().to_vec()
}

fn remove_last_field(hash: &mut LargeHash) {
    let field = last_name(hash.table());
    hash.remove(&field, UnixMs(0));
}

impl Changes {
    pub(super) fn new(is_open: bool) -> Self {
        Self { is_open, list: Vec::new(), new_heads: BTreeSet::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.list.len()
    }

    pub(super) fn clear(&mut self) {
        self.list.clear();
        self.new_heads.clear();
        self.list.shrink_to(KEPT_ENTRIES_MAX);
    }

    #[inline]
    fn note(&mut self, change: impl FnOnce() -> Option<Change>) {
        if self.is_open {
            self.list.extend(change());
        }
    }

    /// Records a string's length and the bytes that are about to be overwritten.
    pub(super) fn before_patch(&mut self, string: &[u8], ranges: &[Range<usize>]) {
        self.note(|| Some(Change::Length(string.len())));
        for range in ranges.iter().filter(|range| range.start < string.len()) {
            self.note(|| Some(Change::Bytes(range.start, string[range.start..range.end.min(string.len())].to_vec())));
        }
    }

    /// Call before a write that may change a hash's encoding. If that is `listpackex`, lets a rollback restore it.
    pub(super) fn before_growth(&mut self, hash: &LargeHash) {
        self.note(|| hash.is_small().then_some(Change::Small));
    }

    pub(super) fn set_field(
        &mut self,
        hash: &mut LargeHash,
        (field, value): (&[u8], &[u8]),
        expiry: FieldExpiry,
        now: UnixMs,
    ) -> bool {
        self.note(|| {
            Some(find(hash.table(), field).map_or(Change::Added, |at| Change::Field(at, hash.records()[at].clone())))
        });
        hash.set(field, value, expiry, now)
    }

    pub(super) fn set_field_expiry(
        &mut self,
        hash: &mut LargeHash,
        field: &[u8],
        expires_at: Option<UnixMs>,
        now: UnixMs,
    ) -> bool {
        self.note(|| find(hash.table(), field).map(|at| Change::Field(at, hash.records()[at].clone())));
        hash.set_expiry(field, expires_at, now)
    }

    pub(super) fn remove_field(&mut self, hash: &mut LargeHash, field: &[u8], now: UnixMs) -> bool {
        self.note(|| find(hash.table(), field).map(|at| Change::Removed(at, hash.records()[at].clone())));
        hash.remove(field, now)
    }

    pub(super) fn add_member(&mut self, set: &mut LargeSet, member: &[u8]) -> bool {
        let is_new = set.add(member);
        self.note(|| is_new.then_some(Change::Added));
        is_new
    }

    pub(super) fn remove_member(&mut self, set: &mut LargeSet, member: &[u8]) -> bool {
        self.note(|| find(set.table(), member).map(|at| Change::Removed(at, set.records()[at].clone())));
        set.remove(member)
    }

    /// Removes the member at a position, and passes it to `popped`.
    pub(super) fn pop_member(&mut self, set: &mut LargeSet, position: usize, popped: &mut dyn FnMut(&[u8])) {
        let blob = set.take(position);
        popped(Record::of(&blob).key());
        self.note(|| Some(Change::Removed(position, blob)));
    }

    pub(super) fn add_scored(
        &mut self,
        zset: &mut LargeZset,
        members: &[(&[u8], f64)],
        rule: ScoreRule,
        outcome: &mut ZaddOutcome,
    ) {
        if !self.is_open {
            zset.add(members, rule, outcome);
            return;
        }
        for scored in members {
            let len = zset.len();
            self.note(|| find(zset.table(), scored.0).map(|at| Change::Score(at, zset.scores()[at])));
            zset.add(std::slice::from_ref(scored), rule, outcome);
            self.note(|| (zset.len() > len).then_some(Change::Added));
        }
    }

    pub(super) fn remove_scored(&mut self, zset: &mut LargeZset, member: &[u8]) -> bool {
        self.note(|| find(zset.table(), member).map(|at| Change::removed_from(zset, at)));
        zset.remove(member)
    }

    /// Removes the member at `rank` and passes it to `visit`.
    pub(super) fn remove_rank(&mut self, zset: &mut LargeZset, rank: usize, visit: &mut dyn FnMut(&[u8], f64)) {
        let position = zset.position_of_rank(rank);
        self.note(|| Some(Change::removed_from(zset, position)));
        zset.remove_position(position, rank, visit);
    }

    /// Records the elements in `range`, which are about to be replaced by `inserted` new elements.
    #[inline]
    pub(super) fn before_splice(&mut self, list: &Quicklist, range: Range<u64>, inserted: u64, limits: ChunkLimits) {
        let start = range.start;
        self.note(|| Some(Change::Spliced(start..start + inserted, list.copy_range(range), limits)));
    }

    /// Records the elements that [`Quicklist::remove`] is about to remove. Up to two ranges are recorded separately,
    /// and more as a single range that includes the gaps.
    pub(super) fn before_list_removal(&mut self, list: &Quicklist, ranges: &[Range<u64>], limits: ChunkLimits) {
        if let [first, _, .., last] = ranges {
            let removed: u64 = ranges.iter().map(|range| range.end - range.start).sum();
            self.before_splice(list, first.start..last.end, last.end - first.start - removed, limits);
        } else {
            for range in ranges.iter().rev() {
                self.before_splice(list, range.clone(), 0, limits);
            }
        }
    }

    /// Edits the head of an extension value. While fewer than `NOTED_EDITS_MAX` changes are recorded, each edit gets
    /// its own undo record. After that the whole head is saved once, so that a loop of edits adds no more such records.
    pub(super) fn edit_head(&mut self, head: &mut Live<Head>, mut edit: impl FnMut(&mut dyn AnyHead, &mut Self)) {
        let address = |head: &Head| std::ptr::from_ref(head).addr();
        if self.is_open && self.list.len() < NOTED_EDITS_MAX {
            let undo = head.make_mut().edit_undoably(&mut |head| edit(head, self));
            return self.list.push(Change::Edited(undo));
        }
        if self.is_open && !self.new_heads.contains(&address(head)) {
            self.list.push(Change::Head(head.clone()));
            self.new_heads.insert(address(head.make_mut()));
        }
        edit(&mut **head.make_mut(), self);
    }

    /// Starts the journal for one edit of a stream. Returns `None` if no savepoint is open.
    pub(super) fn of_stream(&mut self) -> Option<&mut StreamJournal> {
        self.note(|| Some(Change::Stream(StreamJournal::default())));
        match self.list.last_mut() {
            Some(Change::Stream(journal)) if self.is_open => Some(journal),
            _ => None,
        }
    }

    /// Undoes the changes from index `first` on, which must all belong to `value`.
    pub(super) fn undo_from(&mut self, first: usize, value: &mut Large) {
        // An empty string stands in for a value that the journal did not keep.
        if matches!(value, Large::String(string) if string.is_empty()) {
            return self.list.truncate(first);
        }
        for change in self.list.drain(first..).rev() {
            change.undo(value);
        }
    }
}

impl Change {
    fn removed_from(zset: &LargeZset, position: usize) -> Self {
        Self::RemovedScored(position, zset.table().entries()[position].clone(), zset.scores()[position])
    }

    fn undo(self, value: &mut Large) {
        match (self, value) {
            (Self::Length(len), string) => string.edit_string(|bytes| {
                bytes.truncate(len);
                bytes.shrink_to(len * 2);
            }),
            (Self::Bytes(at, old), string) => {
                string.edit_string(|bytes| bytes[at..at + old.len()].copy_from_slice(&old))
            }
            (Self::Small, Large::Hash(hash)) => hash.make_small(),
            (Self::Added, Large::Hash(hash)) => remove_last_field(hash),
            (Self::Added, Large::Set(set)) => {
                let member = last_name(set.table());
                set.remove(&member);
            }
            (Self::Added, Large::Zset(zset)) => {
                let member = last_name(zset.table());
                zset.remove(&member);
            }
            (Self::Field(position, blob), Large::Hash(hash)) => hash.restore_value(position, blob),
            (Self::Score(position, score), Large::Zset(zset)) => zset.restore_score(position, score),
            (Self::Removed(position, blob), Large::Hash(hash)) => hash.restore(position, blob),
            (Self::Removed(position, blob), Large::Set(set)) => set.restore(position, blob),
            (Self::RemovedScored(position, blob, score), Large::Zset(zset)) => {
                zset.restore(position, Record::of(&blob).key(), score);
            }
            (Self::Spliced(inserted, removed, limits), Large::List(list)) => {
                if !inserted.is_empty() {
                    list.remove(std::slice::from_ref(&inserted), limits);
                }
                list.insert_chunks(inserted.start, removed, limits);
            }
            (Self::Stream(journal), Large::Stream(stream)) => stream.undo(journal),
            (Self::Head(head), Large::Extension(value)) => value.head = head,
            (Self::Edited(undo), Large::Extension(value)) => undo(&mut **value.head.make_mut()),
            (Self::Added, Large::Extension(value)) => remove_last_field(value.pages.fields_mut()),
            (Self::Field(position, blob), Large::Extension(value)) => {
                value.pages.fields_mut().restore_value(position, blob)
            }
            _ => unreachable!("a change is undone on the value that it was made to"),
        }
    }
}
