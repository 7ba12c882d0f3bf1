//! Inserts and replaces items in a counted tree.

use std::borrow::Cow;

use super::node::{self, Child, Entry, Growth, INNER_PART, Items, LEAF_PART};
use super::{CountedBTree, LazyView, NODE_MAX_BYTES, NodeRows, Order, corrupt, missing};
use crate::storage::StorageResult;
use crate::storage::rows::format::node_row;
use crate::storage::rows::overlay::Overlay;
use crate::storage::rows::store::OrderedStore;
use crate::storage::rows::{RowEngine, interrupt};

/// Bytes of items that [`CountedBTree::fill`] buffers before writing them.
const FILL_BYTES: usize = 256 * 1024;

pub(in crate::storage::rows) struct NodeWriter<'e> {
    overlay: &'e mut Overlay,
    files: &'e dyn OrderedStore,
    /// Borrows only the files, so the overlay can be written while it is open.
    view: LazyView<'e>,
}

impl<'e> NodeWriter<'e> {
    pub(in crate::storage::rows) fn new(overlay: &'e mut Overlay, files: &'e dyn OrderedStore) -> Self {
        Self { overlay, files, view: LazyView::new() }
    }

    pub(super) fn put(&mut self, tree: &CountedBTree, node: u64, bytes: Vec<u8>) {
        self.overlay.put(node_row(tree.version, node), bytes);
    }

    pub(super) fn remove(&mut self, tree: &CountedBTree, node: u64) {
        self.overlay.remove(node_row(tree.version, node));
    }

    pub(super) fn load(&self, tree: &CountedBTree, node: u64) -> StorageResult<Vec<u8>> {
        self.with_node(tree, node, |bytes| Ok(bytes.to_vec()))
    }
}

impl RowEngine {
    /// After a change to the nodes, the caller must replace the key's row, which holds the tree's head.
    pub(in crate::storage::rows) fn nodes_mut(&mut self) -> NodeWriter<'_> {
        NodeWriter::new(&mut self.overlay, &*self.files)
    }
}

impl NodeRows for NodeWriter<'_> {
    fn with_node<T>(
        &self,
        tree: &CountedBTree,
        node: u64,
        read: impl FnOnce(&[u8]) -> StorageResult<T>,
    ) -> StorageResult<T> {
        let row = node_row(tree.version, node);
        if let Some(value) = self.overlay.get(&row) {
            return read(value.ok_or_else(|| missing(tree, node))?);
        }
        interrupt::check()?;
        let view = match self.view.get() {
            Some(view) => view,
            None => {
                let opened = self.files.view()?;
                self.view.get_or_init(|| opened)
            }
        };
        let mut read = Some(read);
        let mut result = None;
        view.get(&row, &mut |value| result = read.take().map(|read| read(value)))?;
        result.ok_or_else(|| missing(tree, node))?
    }
}

#[derive(Clone, Copy)]
enum Place<'p> {
    /// Before the item at this index.
    Index(u64),
    /// Before the first item that is greater than or equal to this one.
    Item(&'p [u8]),
}

/// A change within one leaf.
#[derive(Clone, Copy)]
struct Splice<'s> {
    place: Place<'s>,
    /// Number of items to remove at `place`: 0 or 1.
    removed: u64,
    /// The encoded items to insert; `added` is their number.
    items: &'s [u8],
    added: u64,
    growth: Growth,
}

impl CountedBTree {
    /// Inserts items before `index`, in the given order. Requires `Order::Position`.
    pub(in crate::storage::rows) fn insert_at(
        &mut self,
        rows: &mut NodeWriter<'_>,
        index: u64,
        items: &[&[u8]],
    ) -> StorageResult<()> {
        assert!(index <= self.len && self.order == Order::Position, "an index of a tree by position");
        let bytes = node::encode_items(items);
        self.splice(rows, Place::Index(index), 0, (&bytes, items.len() as u64)).map(|_| ())
    }

    /// Replaces the item at `index`. Requires `Order::Position`.
    pub(in crate::storage::rows) fn set(
        &mut self,
        rows: &mut NodeWriter<'_>,
        index: u64,
        item: &[u8],
    ) -> StorageResult<()> {
        assert!(index < self.len && self.order == Order::Position, "an index of a tree by position");
        let bytes = node::encode_items(&[item]);
        self.splice(rows, Place::Index(index), 1, (&bytes, 1)).map(|_| ())
    }

    /// Inserts an item that is not yet in the tree, and returns its index. Requires `Order::Bytes`.
    pub(in crate::storage::rows) fn insert(&mut self, rows: &mut NodeWriter<'_>, item: &[u8]) -> StorageResult<u64> {
        assert_eq!(self.order, Order::Bytes, "an item has no place of its own in a tree by position");
        let bytes = node::encode_items(&[item]);
        self.splice(rows, Place::Item(item), 0, (&bytes, 1))
    }

    /// Appends items. With `Order::Bytes`, they must be sorted and greater than all existing items.
    pub(in crate::storage::rows) fn fill<'i>(
        &mut self,
        rows: &mut NodeWriter<'_>,
        items: impl Iterator<Item = &'i [u8]>,
    ) -> StorageResult<()> {
        let mut bytes = Vec::new();
        let mut added = 0;
        let mut items = items.peekable();
        while let Some(item) = items.next() {
            crate::codec::push_sized(&mut bytes, item);
            added += 1;
            if bytes.len() >= FILL_BYTES || items.peek().is_none() {
                // Appending by index works for both orders.
                self.splice(rows, Place::Index(self.len), 0, (&bytes, added))?;
                bytes.clear();
                added = 0;
            }
        }
        Ok(())
    }

    /// Replaces `removed` items at `place` with the `added` encoded `items`. Returns the index of the first new item.
    fn splice(
        &mut self,
        rows: &mut NodeWriter<'_>,
        place: Place<'_>,
        removed: u64,
        (items, added): (&[u8], u64),
    ) -> StorageResult<u64> {
        if added == 0 {
            return Ok(0);
        }
        let growth = match place {
            Place::Index(index) if index == self.len => Growth::Back,
            Place::Index(0) if removed == 0 => Growth::Front,
            _ => Growth::Middle,
        };
        let splice = Splice { place, removed, items, added, growth };
        let (mut entries, index) = if self.len == 0 {
            self.height = 0;
            self.root = self.new_node();
            (self.write_leaves(rows, self.root, items.to_vec(), added, growth)?, 0)
        } else {
            self.splice_node(rows, (self.root, self.height), self.len, splice)?
        };
        while entries.len() > 1 {
            let node = self.new_node();
            entries = self.write_inners(rows, node, entries, growth);
            self.height += 1;
        }
        self.root = entries[0].node;
        self.len = self.len + added - removed;
        Ok(index)
    }

    /// Applies a change within a node's subtree. Returns the entries that replace the node's entry in its parent, and
    /// the index of the change. The first entry has no separator; the caller restores the old one.
    fn splice_node(
        &mut self,
        rows: &mut NodeWriter<'_>,
        (node, height): (u64, u8),
        count: u64,
        splice: Splice<'_>,
    ) -> StorageResult<(Vec<Entry<'static>>, u64)> {
        let mut old = rows.load(self, node)?;
        let Some(below) = height.checked_sub(1) else {
            let (start, index) = match splice.place {
                Place::Index(index) if index == count => (old.len(), index),
                Place::Index(index) => (node::offset_of(&old, index)?, index),
                Place::Item(item) => {
                    let (start, index, found) = node::search(&old, item)?;
                    debug_assert!(!found, "the item is not there");
                    (start, index)
                }
            };
            let mut items = Items::of(&old[start..]);
            if !items.skip(splice.removed)? {
                return Err(corrupt("a leaf with too few items"));
            }
            let end = old.len() - items.remaining();
            node::replace(&mut old, start..end, splice.items);
            let count = count + splice.added - splice.removed;
            return Ok((self.write_leaves(rows, node, old, count, splice.growth)?, index));
        };
        let Child { entry, bytes, before } = match splice.place {
            // The position after the last item belongs to the last leaf.
            Place::Index(index) => Child::by_index(&old, self.order, count, index.min(count.saturating_sub(1)))?,
            Place::Item(item) => Child::by_item(&old, item)?,
        };
        let place = match splice.place {
            Place::Index(index) => Place::Index(index - before),
            by_item @ Place::Item(_) => by_item,
        };
        let (new, index) = self.splice_node(rows, (entry.node, below), entry.count, Splice { place, ..splice })?;
        let encoded = {
            let mut new: Vec<Entry<'_>> = new;
            new[0].separator = entry.separator;
            node::encode_entries(&new)
        };
        node::replace(&mut old, bytes, &encoded);
        if old.len() > NODE_MAX_BYTES {
            return Ok((self.write_inners(rows, node, node::entries(&old)?, splice.growth), before + index));
        }
        rows.put(self, node, old);
        let count = count + splice.added - splice.removed;
        Ok((vec![Entry { node, count, separator: Cow::default() }], before + index))
    }

    /// Writes a leaf, splitting it if it is too large. The first part keeps the node number.
    fn write_leaves(
        &mut self,
        rows: &mut NodeWriter<'_>,
        node: u64,
        bytes: Vec<u8>,
        count: u64,
        growth: Growth,
    ) -> StorageResult<Vec<Entry<'static>>> {
        if node::leaf_fits(bytes.len(), count) {
            rows.put(self, node, bytes);
            return Ok(vec![Entry { node, count, separator: Cow::default() }]);
        }
        let sizes = node::item_sizes(&bytes)?;
        let mut entries = Vec::new();
        let (mut first, mut start) = (0, 0);
        let mut last_item: &[u8] = b"";
        for items in node::partition(&sizes, LEAF_PART, growth) {
            let part_bytes: usize = sizes[first..first + items].iter().sum();
            let part = &bytes[start..start + part_bytes];
            let separator = match entries.is_empty() {
                true => Vec::new(),
                false => node::separator(self.order, last_item, Items::of(part).next()?.unwrap_or_default()),
            };
            let node = if entries.is_empty() { node } else { self.new_node() };
            rows.put(self, node, part.to_vec());
            entries.push(Entry { node, count: items as u64, separator: separator.into() });
            first += items;
            start += part_bytes;
            last_item = Items::of(&part[part_bytes - sizes[first - 1]..]).next()?.unwrap_or_default();
        }
        Ok(entries)
    }

    /// Writes an inner node, splitting it if it is too large. The first part keeps the node number.
    fn write_inners(
        &mut self,
        rows: &mut NodeWriter<'_>,
        node: u64,
        mut entries: Vec<Entry<'_>>,
        growth: Growth,
    ) -> Vec<Entry<'static>> {
        let sizes: Vec<usize> = entries.iter().map(Entry::bytes).collect();
        let parts = if sizes.iter().sum::<usize>() <= NODE_MAX_BYTES {
            vec![entries.len()]
        } else {
            node::partition(&sizes, INNER_PART, growth)
        };
        let mut written: Vec<Entry<'static>> = Vec::with_capacity(parts.len());
        for items in parts {
            let mut part: Vec<Entry<'_>> = entries.drain(..items).collect();
            let count = part.iter().map(|entry| entry.count).sum();
            // The first separator of each later part moves up to the parent.
            let separator = match written.is_empty() {
                true => Cow::default(),
                false => std::mem::take(&mut part[0].separator).into_owned().into(),
            };
            let node = if written.is_empty() { node } else { self.new_node() };
            rows.put(self, node, node::encode_entries(&part));
            written.push(Entry { node, count, separator });
        }
        written
    }
}
