//! A counted B+ tree whose nodes are rows. It orders its items either by position, for lists, or bytewise, for sorted
//! sets.
//!
//! ```text
//! leaf   := item*                   item  := length: varint | length bytes
//! inner  := entry*                  entry := node: varint | items below: varint | length: varint | separator
//! head   := root: u64 | next node: u64 | levels of inner nodes: u8          in the key's row, after version and length
//! ```
//!
//! A node is the row `'N' version node`. All leaves are at the same depth. An operation on one item accesses only the
//! nodes on one path and their neighbours, so the number of rows accessed grows with the logarithm of the length.
//!
//! # Rows are looked up, never scanned
//! A list used as a queue keeps deleting the leaf at its head. In an LSM tree each such row leaves a tombstone, and an
//! iterator from the front would skip all of them. Here, every node is looked up by its number, which its parent stores
//! and which is never reused, so no operation on the tree encounters a tombstone.
//!
//! # Separators
//! In a bytewise tree, each entry of an inner node has a *separator*. All items in the entry's subtree are greater than
//! or equal to it, and all items under earlier entries are less. A split picks the shortest prefix that tells them
//! apart. The separator of a node's first entry is ignored. In a tree ordered by position, all separators are empty.
//!
//! # Limits
//! A leaf with more than one item has at most [`NODE_MAX_BYTES`]; a larger item gets its own leaf. A node that a
//! removal leaves small is merged with a neighbour if the two fit in three quarters of a node. The exception is a
//! removal at either end of the tree, where further removals are likely to empty the node anyway.

mod node;
mod read;
mod remove;
mod write;

#[cfg(test)]
mod tests;

use std::cell::OnceCell;

pub(super) use read::scaled_bytes;
pub(super) use write::NodeWriter;

use super::format::{collection_body, node_row};
use super::overlay::Merged;
use crate::storage::{StorageError, StorageResult};

/// A node that exceeds this size is split, unless it has too few items or entries. Up to this size, a node's row takes
/// less than half an LMDB page, including its key. A row of more than half a page needs overflow pages.
pub(super) const NODE_MAX_BYTES: usize = 1960;
/// Maximum items in a leaf, which is searched linearly.
const LEAF_MAX_ITEMS: usize = 128;
/// A node that shrinks below this size may be merged with a neighbour.
const NODE_SMALL_BYTES: usize = NODE_MAX_BYTES / 4;
/// Maximum size of a merged node, which leaves room for further items.
const JOINED_MAX_BYTES: usize = NODE_MAX_BYTES / 4 * 3;
const JOINED_MAX_ITEMS: usize = LEAF_MAX_ITEMS / 4 * 3;
/// No valid tree is this deep, because every inner node is created with at least two entries.
const HEIGHT_MAX: u8 = 64;
pub(super) const HEAD_BYTES: usize = 17;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// Items stay where they were inserted.
    Position,
    /// Items are sorted bytewise, and distinct.
    Bytes,
}

/// The head of a counted tree. The nodes are stored in rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CountedBTree {
    order: Order,
    version: u64,
    len: u64,
    /// Meaningless while the tree is empty, because it then has no nodes.
    root: u64,
    next: u64,
    /// Number of levels of inner nodes.
    height: u8,
}

impl CountedBTree {
    /// Creates an empty tree. `version` must be unused.
    pub(super) fn new(version: u64, order: Order) -> Self {
        Self { order, version, len: 0, root: 0, next: 0, height: 0 }
    }

    pub(super) fn empty_under(&self, version: u64) -> Self {
        Self::new(version, self.order)
    }

    /// Decodes a tree from the row of its key. `head` is the part of the body after the version and length.
    pub(super) fn decode((version, len): (u64, u64), head: &[u8], order: Order) -> StorageResult<Self> {
        let (Some((root, rest)), true) = (head.split_first_chunk(), head.len() >= HEAD_BYTES) else {
            return Err(corrupt("truncated header"));
        };
        let (next, rest) = rest.split_first_chunk().ok_or_else(|| corrupt("truncated header"))?;
        let tree = Self {
            order,
            version,
            len,
            root: u64::from_be_bytes(*root),
            next: u64::from_be_bytes(*next),
            height: rest[0],
        };
        if tree.root >= tree.next || tree.height > HEIGHT_MAX {
            return Err(corrupt("the header refers to no tree"));
        }
        Ok(tree)
    }

    /// Encodes the body for the row of the collection's key: version, length and head.
    pub(super) fn body(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(16 + HEAD_BYTES);
        body.extend_from_slice(&collection_body(self.version, self.len));
        body.extend_from_slice(&self.root.to_be_bytes());
        body.extend_from_slice(&self.next.to_be_bytes());
        body.push(self.height);
        body
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    fn new_node(&mut self) -> u64 {
        let node = self.next;
        self.next += 1;
        node
    }
}

pub(super) trait NodeRows {
    /// Calls `read` on a node's bytes. A missing node is reported as corruption.
    fn with_node<T>(
        &self,
        tree: &CountedBTree,
        node: u64,
        read: impl FnOnce(&[u8]) -> StorageResult<T>,
    ) -> StorageResult<T>;
}

impl NodeRows for Merged<'_> {
    fn with_node<T>(
        &self,
        tree: &CountedBTree,
        node: u64,
        read: impl FnOnce(&[u8]) -> StorageResult<T>,
    ) -> StorageResult<T> {
        self.get_with(&node_row(tree.version, node), read)?.ok_or_else(|| missing(tree, node))
    }
}

/// A view of the files that is opened on first use.
type LazyView<'e> = OnceCell<Box<dyn super::store::StoreView + 'e>>;

fn missing(tree: &CountedBTree, node: u64) -> StorageError {
    corrupt(&format!("node {node} of version {} is missing", tree.version))
}

fn corrupt(detail: &str) -> StorageError {
    StorageError::Corrupt { what: "counted tree", detail: detail.to_owned() }
}
