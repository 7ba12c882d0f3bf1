//! Encodes, searches and splits nodes.

use std::borrow::Cow;
use std::ops::Range;

use super::{LEAF_MAX_ITEMS, NODE_MAX_BYTES, Order, corrupt};
use crate::codec::{push_sized, push_varint, read_varint, varint_bytes};
use crate::storage::StorageResult;

// `take_varint` and `take_run` run for every skipped entry and item, so they avoid constructing errors.
#[inline]
fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let (value, used) = match **rest {
        [low @ 0..0x80, ..] => (u64::from(low), 1),
        [low, high @ 1..0x80, ..] => (u64::from(low & 0x7f) | (u64::from(high) << 7), 2),
        _ => read_varint(rest)?,
    };
    *rest = &rest[used..];
    Some(value)
}

#[inline]
fn take_run<'n>(rest: &mut &'n [u8]) -> Option<&'n [u8]> {
    let length = usize::try_from(take_varint(rest)?).ok()?;
    let (run, after) = rest.split_at_checked(length)?;
    *rest = after;
    Some(run)
}

pub(super) fn replace(node: &mut Vec<u8>, range: Range<usize>, new: &[u8]) {
    // Reallocate an oversized leaf even if it shrinks: the overlay counts a row's length, not its capacity.
    if new.len() > range.len() || node.len() > NODE_MAX_BYTES {
        *node = [&node[..range.start], new, &node[range.end..]].concat();
    } else {
        node[range.start..range.start + new.len()].copy_from_slice(new);
        node.drain(range.start + new.len()..range.end);
    }
}

// ---- leaves ----

pub(super) struct Items<'n> {
    rest: &'n [u8],
}

impl<'n> Items<'n> {
    pub(super) fn of(leaf: &'n [u8]) -> Self {
        Self { rest: leaf }
    }

    #[inline]
    pub(super) fn next(&mut self) -> StorageResult<Option<&'n [u8]>> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        take_run(&mut self.rest).map(Some).ok_or_else(|| corrupt("truncated item"))
    }

    /// Skips `count` items. Returns false if fewer were left.
    pub(super) fn skip(&mut self, count: u64) -> StorageResult<bool> {
        for _ in 0..count {
            if self.next()?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn remaining(&self) -> usize {
        self.rest.len()
    }
}

/// Returns the byte offset of the item at `index`, or the leaf's length if `index` equals its item count.
pub(super) fn offset_of(leaf: &[u8], index: u64) -> StorageResult<usize> {
    let mut items = Items::of(leaf);
    if items.skip(index)? { Ok(leaf.len() - items.remaining()) } else { Err(corrupt("a leaf with too few items")) }
}

/// Finds the first item that is at least `bound`. Returns its byte offset, its index, and whether it equals `bound`.
pub(super) fn search(leaf: &[u8], bound: &[u8]) -> StorageResult<(usize, u64, bool)> {
    let mut items = Items::of(leaf);
    let (mut offset, mut before) = (0, 0);
    while let Some(item) = items.next()? {
        if item >= bound {
            return Ok((offset, before, item == bound));
        }
        before += 1;
        offset = leaf.len() - items.remaining();
    }
    Ok((offset, before, false))
}

pub(super) fn encode_items(items: &[&[u8]]) -> Vec<u8> {
    let room = items.iter().map(|item| varint_bytes(item.len() as u64) + item.len()).sum();
    let mut bytes = Vec::with_capacity(room);
    items.iter().for_each(|item| push_sized(&mut bytes, item));
    bytes
}

/// Returns whether a leaf is within the limits, and so needs no split.
pub(super) fn leaf_fits(bytes: usize, items: u64) -> bool {
    items <= 1 || (bytes <= NODE_MAX_BYTES && items <= LEAF_MAX_ITEMS as u64)
}

/// Returns the encoded size of each item, including its length prefix.
pub(super) fn item_sizes(leaf: &[u8]) -> StorageResult<Vec<usize>> {
    let mut items = Items::of(leaf);
    let mut sizes = Vec::new();
    let mut left = leaf.len();
    while items.next()?.is_some() {
        sizes.push(left - items.remaining());
        left = items.remaining();
    }
    Ok(sizes)
}

/// Returns the shortest prefix of `right`, the first item of a leaf, that is greater than `left`, the item before it.
pub(super) fn separator(order: Order, left: &[u8], right: &[u8]) -> Vec<u8> {
    match order {
        Order::Position => Vec::new(),
        Order::Bytes => {
            debug_assert!(left < right, "items are in order");
            let shared = left.iter().zip(right).take_while(|(a, b)| a == b).count();
            right[..right.len().min(shared + 1)].to_vec()
        }
    }
}

// ---- inner nodes ----

#[derive(Clone, Debug)]
pub(super) struct Entry<'n> {
    pub(super) node: u64,
    pub(super) count: u64,
    pub(super) separator: Cow<'n, [u8]>,
}

impl Entry<'_> {
    pub(super) fn bytes(&self) -> usize {
        let separator = self.separator.len();
        varint_bytes(self.node) + varint_bytes(self.count) + varint_bytes(separator as u64) + separator
    }
}

/// Decodes the node, count and separator of the next entry.
#[inline]
fn take_entry<'n>(rest: &mut &'n [u8]) -> Option<(u64, u64, &'n [u8])> {
    Some((take_varint(rest)?, take_varint(rest)?, take_run(rest)?))
}

pub(super) fn entries(mut inner: &[u8]) -> StorageResult<Vec<Entry<'_>>> {
    let mut all = Vec::new();
    while !inner.is_empty() {
        let (node, count, separator) = take_entry(&mut inner).ok_or_else(|| corrupt("truncated entry"))?;
        all.push(Entry { node, count, separator: Cow::Borrowed(separator) });
    }
    if all.is_empty() { Err(corrupt("an inner node without entries")) } else { Ok(all) }
}

/// One entry of an inner node, found without collecting the others.
pub(super) struct Child<'n> {
    pub(super) entry: Entry<'n>,
    /// The entry's byte range in the node.
    pub(super) bytes: Range<usize>,
    /// Number of items under the preceding entries.
    pub(super) before: u64,
}

impl<'n> Child<'n> {
    fn at_offset(inner: &'n [u8], start: usize, before: u64) -> Option<Self> {
        let mut rest = &inner[start..];
        let (node, count, separator) = take_entry(&mut rest)?;
        let entry = Entry { node, count, separator: Cow::Borrowed(separator) };
        Some(Self { entry, bytes: start..inner.len() - rest.len(), before })
    }

    pub(super) fn first(inner: &'n [u8]) -> StorageResult<Self> {
        Self::at_offset(inner, 0, 0).ok_or_else(|| corrupt("an inner node without entries"))
    }

    /// Finds the entry whose subtree has the item at `index`. `count` is the number of items under the node.
    pub(super) fn by_index(inner: &'n [u8], order: Order, count: u64, index: u64) -> StorageResult<Self> {
        let found = if order == Order::Position && index > count / 2 {
            Self::search_backwards(inner, count, index)
        } else {
            Self::search_forwards(inner, index)
        };
        found.ok_or_else(|| corrupt("an inner node that counts too few items"))
    }

    fn search_forwards(inner: &'n [u8], index: u64) -> Option<Self> {
        let (mut rest, mut before) = (inner, 0);
        loop {
            let start = inner.len() - rest.len();
            let (_, count, _) = take_entry(&mut rest)?;
            if index - before < count {
                return Self::at_offset(inner, start, before);
            }
            before += count;
        }
    }

    /// Like `search_forwards`, but from the end. Requires empty separators: an entry is then three varints, which can
    /// be parsed backwards because only a varint's last byte has its high bit clear.
    fn search_backwards(inner: &'n [u8], count: u64, index: u64) -> Option<Self> {
        let varint_before = |end: usize| {
            let (_, earlier) = inner[..end].split_last()?;
            Some(earlier.iter().rposition(|&byte| byte < 0x80).map_or(0, |last| last + 1))
        };
        let (mut start, mut before) = (inner.len(), count);
        loop {
            let count_start = varint_before(start.checked_sub(1)?)?;
            before = before.checked_sub(take_varint(&mut &inner[count_start..])?)?;
            start = varint_before(count_start)?;
            if before <= index {
                return Self::at_offset(inner, start, before);
            }
        }
    }

    /// Finds the entry whose subtree contains `item`, or would contain it.
    pub(super) fn by_item(inner: &'n [u8], item: &[u8]) -> StorageResult<Self> {
        let search = || {
            let mut rest = inner;
            let (_, mut count, _) = take_entry(&mut rest)?;
            let (mut start, mut before) = (0, 0);
            while !rest.is_empty() {
                let next_start = inner.len() - rest.len();
                let (_, next_count, separator) = take_entry(&mut rest)?;
                if separator > item {
                    break;
                }
                (start, before, count) = (next_start, before + count, next_count);
            }
            Self::at_offset(inner, start, before)
        };
        search().ok_or_else(|| corrupt("truncated entry"))
    }
}

pub(super) fn encode_entries(entries: &[Entry<'_>]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(entries.iter().map(Entry::bytes).sum());
    for entry in entries {
        push_varint(&mut bytes, entry.node);
        push_varint(&mut bytes, entry.count);
        push_sized(&mut bytes, &entry.separator);
    }
    bytes
}

// ---- splitting ----

/// Where items are being inserted, which determines how to split a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Growth {
    /// At the front of the tree: a split fills all resulting nodes but the first.
    Front,
    /// At the end of the tree: a split fills all resulting nodes but the last.
    Back,
    /// Elsewhere, or in any sorted `insert`: a split makes two halves of similar size, if they fit.
    Middle,
}

#[derive(Clone, Copy)]
pub(super) struct PartLimits {
    pub(super) items_max: usize,
    /// Each node that a split produces gets at least this many items, even if it then exceeds `NODE_MAX_BYTES`.
    pub(super) items_min: usize,
}

/// A leaf may have a single item, however large.
pub(super) const LEAF_PART: PartLimits = PartLimits { items_max: LEAF_MAX_ITEMS, items_min: 1 };
/// With fewer than two entries per node, a level would be no smaller than the one below it.
pub(super) const INNER_PART: PartLimits = PartLimits { items_max: usize::MAX, items_min: 2 };

/// Returns the number of items for each part of a node that is split. `sizes` are the items' encoded sizes.
pub(super) fn partition(sizes: &[usize], limits: PartLimits, growth: Growth) -> Vec<usize> {
    if growth == Growth::Middle {
        let total: usize = sizes.iter().sum();
        let (mut first, mut count) = (0, 0);
        while first < total / 2 {
            first += sizes[count];
            count += 1;
        }
        let fits = |items: usize, bytes: usize| {
            items >= limits.items_min
                && items <= limits.items_max
                && (bytes <= NODE_MAX_BYTES || items == limits.items_min)
        };
        if fits(count, first) && fits(sizes.len() - count, total - first) {
            return vec![count, sizes.len() - count];
        }
    }
    let mut parts = Vec::new();
    let (mut items, mut bytes) = (0, 0);
    let mut add = |size: usize| {
        let full = items >= limits.items_max || bytes + size > NODE_MAX_BYTES;
        if full && items >= limits.items_min {
            parts.push(items);
            (items, bytes) = (0, 0);
        }
        items += 1;
        bytes += size;
    };
    if growth == Growth::Front {
        sizes.iter().rev().for_each(|&size| add(size));
    } else {
        sizes.iter().for_each(|&size| add(size));
    }
    parts.push(items);
    complete_last(&mut parts, limits);
    if growth == Growth::Front {
        parts.reverse();
    }
    parts
}

/// Gives the last of `parts` at least `items_min` items, by taking from the previous part or merging with it.
fn complete_last(parts: &mut Vec<usize>, limits: PartLimits) {
    let [.., before, last] = &mut parts[..] else { return };
    let lacking = limits.items_min.saturating_sub(*last);
    if *before >= limits.items_min + lacking {
        *before -= lacking;
        *last += lacking;
    } else {
        *before += *last;
        parts.pop();
    }
}
