//! The read view of a set.

use super::hash_view::RowHash;
use super::overlay::Merged;
use crate::storage::sets::{SetEncoding, VisitMember};
use crate::storage::{ScanCursor, StorageResult};
use crate::types::rng::Rng;

/// A read view of a set, which is stored like a hash with empty values.
pub struct RowSet<'a>(RowHash<'a>);

impl<'a> RowSet<'a> {
    pub(super) fn new(reads: Merged<'a>, collection: (u64, u64), encoding: SetEncoding) -> Self {
        Self(RowHash::new(reads, collection, encoding == SetEncoding::Hashtable))
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.len()
    }

    pub(crate) fn contains(&self, member: &[u8]) -> StorageResult<bool> {
        self.0.contains(member)
    }

    /// Visits every member, ordered by name hash.
    pub(crate) fn for_each(&self, visit: &mut VisitMember<'_>) -> StorageResult<()> {
        self.0.for_each(&mut |member, _| visit(member))
    }

    /// Runs one step of `SSCAN`; see [`RowHash::scan`].
    pub(crate) fn scan(
        &self,
        cursor: ScanCursor,
        count: usize,
        visit: &mut VisitMember<'_>,
    ) -> StorageResult<ScanCursor> {
        self.0.scan(cursor, count, &mut |member, _| visit(member))
    }

    pub(crate) fn random(&self, rng: &mut Rng, visit: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        self.0.random(rng, &mut |member, _| {
            visit(member);
            false
        })
    }
}
