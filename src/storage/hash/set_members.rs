//! Sets: the large form, and the read view of both forms.

use super::blob::Blob;
use super::dense::{DenseTable, hash_of, prefetched, record_bytes};
use super::paged::Paged;
use super::record::{self, Payload, Record};
use super::small_set;
use crate::storage::ScanCursor;
use crate::storage::sets::VisitMember;
use crate::types::compaction::{Compaction, DONE, Step};
use crate::types::rng::Rng;

/// A set with its own table, reported as `hashtable`. Each member is a record with an empty payload.
#[derive(Clone)]
pub(super) struct LargeSet {
    table: DenseTable,
    bytes: usize,
}

impl LargeSet {
    pub(super) fn with_capacity(members: usize) -> Self {
        Self { table: DenseTable::with_capacity(members), bytes: 0 }
    }

    /// Converts a small set, preserving its order and reserving capacity for `more` members.
    pub(super) fn from_small(bytes: &[u8], more: usize) -> Self {
        let mut set = Self::with_capacity(small_set::len(bytes) + more);
        small_set::for_each(bytes, &mut |member| set.add(member));
        set
    }

    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn table(&self) -> &DenseTable {
        &self.table
    }

    pub(super) fn records(&self) -> &Paged<Blob> {
        self.table.entries()
    }

    pub(super) fn reserve(&mut self, members: usize) {
        self.table.reserve(members);
    }

    pub(super) fn contains(&self, member: &[u8]) -> bool {
        self.table.find(hash_of(member), member).is_some()
    }

    /// Adds a member; returns whether it is new.
    pub(super) fn add(&mut self, member: &[u8]) -> bool {
        let hash = hash_of(member);
        if self.table.find(hash, member).is_some() {
            return false;
        }
        let blob = record::create(member, None, Payload::Bytes { bytes: b"", edited: false }, 0);
        self.bytes += record_bytes(&blob);
        self.table.push(hash, blob);
        true
    }

    /// Adds a member's record. Returns `false`, adding nothing, if the member exists.
    pub(super) fn load(&mut self, blob: Blob) -> bool {
        let member = Record::of(&blob).key();
        let hash = hash_of(member);
        let is_new = self.table.find(hash, member).is_none();
        if is_new {
            self.bytes += record_bytes(&blob);
            self.table.push(hash, blob);
        }
        is_new
    }

    /// Reinserts a removed member at its former position.
    pub(super) fn restore(&mut self, position: usize, blob: Blob) {
        self.load(blob);
        self.table.swap_with_last(position);
    }

    /// Removes a member and moves the last one into its place. Returns whether it existed.
    pub(super) fn remove(&mut self, member: &[u8]) -> bool {
        let hash = hash_of(member);
        let Some(position) = self.table.find(hash, member) else { return false };
        self.bytes -= record_bytes(&self.table.swap_remove(hash, position));
        true
    }

    /// Removes the member at `position` and returns its record. The last member takes its place.
    pub(super) fn take(&mut self, position: usize) -> Blob {
        let blob = self.table.swap_remove(hash_of(self.table.record(position).key()), position);
        self.bytes -= record_bytes(&blob);
        blob
    }

    pub(super) fn compact(self: &mut Box<Self>, compaction: &mut Compaction) -> Step {
        compaction.boxed(self, || Self::with_capacity(0)).table.compact(compaction, |_, _| DONE)
    }
}

#[derive(Clone, Copy)]
pub struct SetMembers<'a>(Form<'a>);

#[derive(Clone, Copy)]
enum Form<'a> {
    Small(&'a [u8]),
    Large(&'a LargeSet),
}

impl<'a> SetMembers<'a> {
    pub(super) fn small(bytes: &'a [u8]) -> Self {
        Self(Form::Small(bytes))
    }

    pub(super) fn large(set: &'a LargeSet) -> Self {
        Self(Form::Large(set))
    }

    pub(crate) fn len(&self) -> u64 {
        match self.0 {
            Form::Small(bytes) => small_set::len(bytes) as u64,
            Form::Large(set) => set.len() as u64,
        }
    }

    pub(crate) fn contains(&self, member: &[u8]) -> bool {
        match self.0 {
            Form::Small(bytes) => small_set::contains(bytes, member),
            Form::Large(set) => set.contains(member),
        }
    }

    /// Returns a member's position in the iteration order of a large set. Always `None` for a small set.
    pub(crate) fn place(&self, member: &[u8]) -> Option<usize> {
        match self.0 {
            Form::Small(_) => None,
            Form::Large(set) => set.table.find(hash_of(member), member),
        }
    }

    /// Visits the members in order until `visit` returns false.
    pub(crate) fn for_each(&self, visit: &mut VisitMember<'_>) {
        match self.0 {
            Form::Small(bytes) => small_set::for_each(bytes, visit),
            Form::Large(set) => {
                prefetched(set.records()).all(|blob| visit(Record::of(blob).key()));
            }
        }
    }

    /// Runs one step of `SSCAN`. A large set is scanned downwards, and the cursor is the position below which to
    /// resume. A small set is returned in a single step.
    pub(crate) fn scan(&self, cursor: ScanCursor, count: usize, visit: &mut VisitMember<'_>) -> ScanCursor {
        let Form::Large(set) = self.0 else {
            self.for_each(visit);
            return ScanCursor::START;
        };
        let below = if cursor == ScanCursor::START { usize::MAX } else { cursor.0 as usize };
        let mut left = count.max(1);
        let next = set.table.scan_descending(below, &mut |record| {
            left -= 1;
            visit(record.key()) && left > 0
        });
        ScanCursor(next as u64)
    }

    /// Visits one member chosen uniformly at random.
    pub(crate) fn random(&self, rng: &mut Rng, visit: &mut dyn FnMut(&[u8])) {
        let chosen = rng.below(self.len()) as usize;
        match self.0 {
            Form::Small(bytes) => small_set::nth(bytes, chosen, visit),
            Form::Large(set) => visit(set.table.record(chosen).key()),
        }
    }
}
