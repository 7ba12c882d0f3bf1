//! The read view of a list.

use super::counted_btree::CountedBTree;
use super::overlay::Merged;
use crate::storage::StorageResult;
use crate::storage::lists::VisitElement;

pub struct RowList<'a> {
    pub(super) reads: Merged<'a>,
    pub(super) tree: CountedBTree,
}

impl RowList<'_> {
    pub(crate) fn len(&self) -> u64 {
        self.tree.len()
    }

    pub(crate) fn get(&self, index: u64) -> StorageResult<Option<Vec<u8>>> {
        self.tree.get(&self.reads, index, <[u8]>::to_vec)
    }

    /// Visits the elements starting at index `from`, towards the head if `reverse` is set.
    pub(crate) fn walk(&self, from: u64, reverse: bool, visit: &mut VisitElement<'_>) -> StorageResult<()> {
        self.tree.walk(&self.reads, from, reverse, &mut |element| Ok(visit(element)))
    }
}
