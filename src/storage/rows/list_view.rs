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
    pub fn len(&self) -> u64 {
        self.tree.len()
    }

    pub fn is_empty(&self) -> bool {
        self.tree.len() == 0
    }

    pub fn get(&self, index: u64) -> StorageResult<Option<Vec<u8>>> {
        self.tree.get(&self.reads, index, <[u8]>::to_vec)
    }

    /// Visits the elements starting at index `from`, towards the head if `reverse` is set.
    pub fn walk(&self, from: u64, reverse: bool, visit: &mut VisitElement<'_>) -> StorageResult<()> {
        self.tree.walk(&self.reads, from, reverse, &mut |element| Ok(visit(element)))
    }
}
