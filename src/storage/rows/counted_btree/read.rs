//! Lookups and scans in a counted tree.

use super::node::{self, Child, Items};
use super::{CountedBTree, LEAF_MAX_ITEMS, NodeRows, corrupt};
use crate::storage::StorageResult;

/// Estimated overhead of a node: its row key, its entry in its parent, and what the file format adds.
const NODE_OVERHEAD_BYTES: usize = 32;

/// Called with an item; returns whether to continue.
pub(in crate::storage::rows) type VisitItem<'v> = dyn FnMut(&[u8]) -> StorageResult<bool> + 'v;

struct Sampled {
    bytes: usize,
    items: u64,
    items_max: u64,
}

/// Extrapolates the size of `items` items from a sample of `sampled` items that take `bytes`.
pub(in crate::storage::rows) fn scaled_bytes(bytes: usize, sampled: u64, items: u64) -> usize {
    let scaled = bytes as u128 * u128::from(items) / u128::from(sampled.max(1));
    usize::try_from(scaled).unwrap_or(usize::MAX)
}

#[derive(Clone, Copy)]
struct Subtree {
    node: u64,
    height: u8,
    count: u64,
}

impl CountedBTree {
    /// Calls `read` on the item at `index`. Returns `None` if the index is out of range.
    pub(in crate::storage::rows) fn get<T>(
        &self,
        rows: &impl NodeRows,
        index: u64,
        read: impl FnOnce(&[u8]) -> T,
    ) -> StorageResult<Option<T>> {
        if index >= self.len {
            return Ok(None);
        }
        let (mut node, mut count, mut index) = (self.root, self.len, index);
        for _ in 0..self.height {
            (node, count, index) = rows.with_node(self, node, |bytes| {
                let child = Child::by_index(bytes, self.order, count, index)?;
                Ok((child.entry.node, child.entry.count, index - child.before))
            })?;
        }
        rows.with_node(self, node, |bytes| {
            let mut items = Items::of(bytes);
            items.skip(index)?;
            let item = items.next()?.ok_or_else(|| corrupt("a leaf with too few items"))?;
            Ok(Some(read(item)))
        })
    }

    /// Estimates the size of the nodes from the first leaves, until they hold at least `samples` items. Reads all
    /// leaves if `samples` is 0.
    pub(in crate::storage::rows) fn sampled_bytes(&self, rows: &impl NodeRows, samples: usize) -> StorageResult<usize> {
        if self.len == 0 {
            return Ok(0);
        }
        let mut sampled =
            Sampled { bytes: 0, items: 0, items_max: if samples == 0 { u64::MAX } else { samples as u64 } };
        self.sample(rows, (self.root, self.height, self.len), &mut sampled)?;
        Ok(scaled_bytes(sampled.bytes, sampled.items, self.len))
    }

    fn sample(
        &self,
        rows: &impl NodeRows,
        (node, height, count): (u64, u8, u64),
        sampled: &mut Sampled,
    ) -> StorageResult<()> {
        let Some(below) = height.checked_sub(1) else {
            sampled.bytes += rows.with_node(self, node, |bytes| Ok(bytes.len()))? + NODE_OVERHEAD_BYTES;
            sampled.items += count;
            return Ok(());
        };
        let children = rows.with_node(self, node, |bytes| {
            Ok(node::entries(bytes)?.iter().map(|entry| (entry.node, entry.count)).collect::<Vec<_>>())
        })?;
        for (child, count) in children {
            if sampled.items >= sampled.items_max {
                break;
            }
            self.sample(rows, (child, below, count), sampled)?;
        }
        Ok(())
    }

    /// Returns the number of items less than `bound`, and whether the next item equals it. Requires `Order::Bytes`.
    pub(in crate::storage::rows) fn rank(&self, rows: &impl NodeRows, bound: &[u8]) -> StorageResult<(u64, bool)> {
        if self.len == 0 {
            return Ok((0, false));
        }
        let (mut node, mut before) = (self.root, 0);
        for _ in 0..self.height {
            let (child, skipped) = rows.with_node(self, node, |bytes| {
                Child::by_item(bytes, bound).map(|child| (child.entry.node, child.before))
            })?;
            node = child;
            before += skipped;
        }
        let (_, in_leaf, found) = rows.with_node(self, node, |bytes| node::search(bytes, bound))?;
        Ok((before + in_leaf, found))
    }

    /// Visits the items starting at index `from`, backwards if `reverse` is set, until `visit` returns false.
    pub(in crate::storage::rows) fn walk(
        &self,
        rows: &impl NodeRows,
        from: u64,
        reverse: bool,
        visit: &mut VisitItem<'_>,
    ) -> StorageResult<()> {
        if from < self.len {
            let skip = if reverse { self.len - 1 - from } else { from };
            self.walk_node(
                rows,
                Subtree { node: self.root, height: self.height, count: self.len },
                skip,
                reverse,
                visit,
            )?;
        }
        Ok(())
    }

    /// Visits a node's subtree after the first `skip` items in scan direction. Returns whether to continue.
    fn walk_node(
        &self,
        rows: &impl NodeRows,
        Subtree { node, height, count }: Subtree,
        skip: u64,
        reverse: bool,
        visit: &mut VisitItem<'_>,
    ) -> StorageResult<bool> {
        let Some(below) = height.checked_sub(1) else {
            return rows.with_node(self, node, |bytes| walk_leaf(bytes, skip, reverse, visit));
        };
        let subtree = |entry: &node::Entry<'_>| Subtree { node: entry.node, height: below, count: entry.count };
        let inner = rows.with_node(self, node, |bytes| Ok(bytes.to_vec()))?;
        let index = if reverse { count.saturating_sub(skip + 1) } else { skip };
        let Child { entry, bytes, before } = Child::by_index(&inner, self.order, count, index)?;
        let skip = if reverse { (before + entry.count).saturating_sub(index + 1) } else { index - before };
        // Most scans end in their first leaf, so decode the other entries only afterwards.
        if !self.walk_node(rows, subtree(&entry), skip, reverse, visit)? {
            return Ok(false);
        }
        let rest = if reverse { &inner[..bytes.start] } else { &inner[bytes.end..] };
        let mut others = if rest.is_empty() { Vec::new() } else { node::entries(rest)? };
        if reverse {
            others.reverse();
        }
        for entry in others {
            if !self.walk_node(rows, subtree(&entry), 0, reverse, visit)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn walk_leaf(leaf: &[u8], skip: u64, reverse: bool, visit: &mut VisitItem<'_>) -> StorageResult<bool> {
    let mut items = Items::of(leaf);
    if !reverse {
        items.skip(skip)?;
        while let Some(item) = items.next()? {
            if !visit(item)? {
                return Ok(false);
            }
        }
        return Ok(true);
    }
    let mut all = Vec::with_capacity(LEAF_MAX_ITEMS);
    while let Some(item) = items.next()? {
        all.push(item);
    }
    for item in all.into_iter().rev().skip(skip as usize) {
        if !visit(item)? {
            return Ok(false);
        }
    }
    Ok(true)
}
