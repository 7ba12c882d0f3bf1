//! Writes inside large values, which a savepoint notes element by element.
//!
//! Changes are undone in the opposite order, and each element returns to its position. So a change names a position instead of a
//! field or a member, and a running scan misses nothing.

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

/// Entries that a journal keeps room for between two savepoints.
pub(super) const KEPT_ENTRIES_MAX: usize = 64;

/// One change, with what was there before.
enum Change {
    /// A string had this length.
    Length(usize),
    /// A string had these bytes at an offset.
    Bytes(usize, Vec<u8>),
    /// A hash reported `listpackex`.
    Small,
    /// The last field or member is new.
    Added,
    /// The field at a position had this record.
    Field(usize, Blob),
    /// The member at a position had this score.
    Score(usize, f64),
    /// A field, or a member of a set, was at a position.
    Removed(usize, Blob),
    /// The same in a sorted set.
    RemovedScored(usize, Blob, f64),
    /// The elements of a list in a range stand in the place of those in the chunks.
    Spliced(Range<u64>, Vec<Chunk>, ChunkLimits),
    Stream(StreamJournal),
    /// A value of an extension type had this head. Its pages change as the fields of a hash do.
    Head(Live<Head>),
    /// Its head was edited.
    Edited(Undo),
}

/// The changes inside the large values of a database since the savepoint began. Without one nothing is noted.
pub(super) struct Changes {
    /// There is a savepoint.
    pub(super) is_open: bool,
    list: Vec<Change>,
    /// Addresses of heads that were allocated since the savepoint began. An earlier change or entry undoes their edits.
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

    /// Number of changes.
    pub(super) fn len(&self) -> usize {
        self.list.len()
    }

    /// Forgets all changes.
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

    /// Notes the length of a string, and the bytes that are about to be overwritten.
    pub(super) fn before_patch(&mut self, string: &[u8], ranges: &[Range<usize>]) {
        self.note(|| Some(Change::Length(string.len())));
        for range in ranges.iter().filter(|range| range.start < string.len()) {
            self.note(|| Some(Change::Bytes(range.start, string[range.start..range.end.min(string.len())].to_vec())));
        }
    }

    /// Notes the encoding of a hash that may be about to leave it.
    pub(super) fn before_growth(&mut self, hash: &LargeHash) {
        self.note(|| hash.is_small().then_some(Change::Small));
    }

    /// See [`LargeHash::set`].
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

    /// See [`LargeHash::set_expiry`].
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

    /// See [`LargeHash::remove`].
    pub(super) fn remove_field(&mut self, hash: &mut LargeHash, field: &[u8], now: UnixMs) -> bool {
        self.note(|| find(hash.table(), field).map(|at| Change::Removed(at, hash.records()[at].clone())));
        hash.remove(field, now)
    }

    /// See [`LargeSet::add`].
    pub(super) fn add_member(&mut self, set: &mut LargeSet, member: &[u8]) -> bool {
        let is_new = set.add(member);
        self.note(|| is_new.then_some(Change::Added));
        is_new
    }

    /// See [`LargeSet::remove`].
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

    /// See [`LargeZset::add`].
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

    /// See [`LargeZset::remove`].
    pub(super) fn remove_scored(&mut self, zset: &mut LargeZset, member: &[u8]) -> bool {
        self.note(|| find(zset.table(), member).map(|at| Change::removed_from(zset, at)));
        zset.remove(member)
    }

    /// Removes the member with a rank, after `visit` has seen it.
    pub(super) fn remove_rank(&mut self, zset: &mut LargeZset, rank: usize, visit: &mut dyn FnMut(&[u8], f64)) {
        let position = zset.position_of_rank(rank);
        self.note(|| Some(Change::removed_from(zset, position)));
        zset.remove_position(position, rank, visit);
    }

    /// Notes the elements of a range, in whose place so many others are about to stand.
    #[inline]
    pub(super) fn before_splice(&mut self, list: &Quicklist, range: Range<u64>, inserted: u64, limits: ChunkLimits) {
        let start = range.start;
        self.note(|| Some(Change::Spliced(start..start + inserted, list.copy_range(range), limits)));
    }

    /// Notes what [`Quicklist::remove`] is about to pass over: two ranges one by one, more as one with their gaps.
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

    /// Edits the head of an extension type's value. A short request has each edit noted. After that the head is kept once
    /// instead, so that a loop of edits needs no more memory.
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

    /// The journal for one edit of a stream, if there is a savepoint.
    pub(super) fn of_stream(&mut self) -> Option<&mut StreamJournal> {
        self.note(|| Some(Change::Stream(StreamJournal::default())));
        match self.list.last_mut() {
            Some(Change::Stream(journal)) if self.is_open => Some(journal),
            _ => None,
        }
    }

    /// Undoes the changes from `first` on, which are all of one value.
    pub(super) fn undo_from(&mut self, first: usize, value: &mut Large) {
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
