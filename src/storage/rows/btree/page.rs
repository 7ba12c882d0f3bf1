//! Parses LMDB pages with bounds checks. The layout is that of `mdb.c` on 64-bit machines, in native byte order.
//!
//! ```text
//! page     = number u64 | unused u16 | flags u16 | lower u16 | upper u16 | node offset u16 * | free space | node*
//! node     = in a branch: child u48 | key length u16 | key             the first node's key is ignored
//!            in a leaf: value length u32 | flags u16 | key length u16 | key | value, or overflow page u64 if flag 1
//! overflow = number u64 | unused u16 | flags u16 | pages u32 | value
//! ```
//!
//! The node offsets end at byte `lower`, sorted by key. The nodes, padded to even lengths, fill the page from `upper`.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use super::map::FileMap;
use crate::storage::hash::cpu::prefetch;

/// The file starts with this many meta pages.
pub(super) const META_PAGES: u64 = 2;
const HEADER_BYTES: usize = 16;
const NODE_HEADER_BYTES: usize = 8;
const PREFETCHED_NODES_MAX: usize = 48;
const BRANCH_FLAG: u16 = 0x01;
const LEAF_FLAG: u16 = 0x02;
const OVERFLOW_FLAG: u16 = 0x04;
const VALUE_OVERFLOWS: u16 = 0x01;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("page {page} {what}")]
pub(super) struct Fault {
    pub(super) page: u64,
    pub(super) what: &'static str,
}

#[inline]
pub(super) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_ne_bytes([bytes[at], bytes[at + 1]])
}

#[inline]
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_ne_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

#[inline]
pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_ne_bytes(bytes[at..at + 8].try_into().expect("the range has eight bytes"))
}

/// Compares two keys bytewise. Keys are short, so calling `memcmp` would cost more than the comparison itself.
#[inline(always)]
fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let Some(last) = one.len().min(other.len()).checked_sub(8) else { return one.cmp(other) };
    let word = |key: &[u8], at: usize| u64::from_be(u64_at(key, at));
    let mut at = 0;
    while at < last && word(one, at) == word(other, at) {
        at += 8;
    }
    // The last word may overlap bytes that are known to be equal.
    let at = at.min(last);
    word(one, at).cmp(&word(other, at)).then(one.len().cmp(&other.len()))
}

#[derive(Clone)]
pub(super) struct Pages {
    pub(super) map: Arc<FileMap>,
    pub(super) page_bytes: usize,
    /// Number of pages that are both allocated and within the file.
    pub(super) count: u64,
}

impl Pages {
    #[inline]
    fn run(&self, first: u64, pages: u64, flags: u16) -> Result<&[u8], Fault> {
        let is_inside = (META_PAGES..self.count).contains(&first) && pages <= self.count - first;
        let bytes =
            is_inside.then(|| self.map.bytes(first as usize * self.page_bytes, pages as usize * self.page_bytes));
        match bytes.flatten() {
            None => Err(Fault { page: first, what: "is missing: the file is truncated, or a page number is damaged" }),
            Some(bytes) if u64_at(bytes, 0) == first && u16_at(bytes, 10) == flags => Ok(bytes),
            Some(_) => Err(Fault { page: first, what: "has an invalid header" }),
        }
    }

    /// Returns a branch or leaf page, after checking its header.
    #[inline]
    pub(super) fn page(&self, number: u64, is_leaf: bool) -> Result<Page<'_>, Fault> {
        let bytes = self.run(number, 1, if is_leaf { LEAF_FLAG } else { BRANCH_FLAG })?;
        let (lower, upper) = (usize::from(u16_at(bytes, 12)), usize::from(u16_at(bytes, 14)));
        if lower <= HEADER_BYTES || lower & 1 != 0 || lower > upper || upper > bytes.len() {
            return Err(Fault { page: number, what: "has an invalid header" });
        }
        Ok(Page { bytes, number, is_leaf, len: (lower - HEADER_BYTES) / 2, upper })
    }

    /// Returns whether a page can be read without disk I/O. True for a page that does not exist.
    pub(super) fn is_in_memory(&self, number: u64) -> bool {
        number >= self.count || self.map.is_in_memory(number as usize * self.page_bytes)
    }

    /// Asks the kernel to start reading these pages, ignoring any that do not exist.
    pub(super) fn will_need(&self, pages: Range<u64>) {
        let offset = |page: u64| page.min(self.count) as usize * self.page_bytes;
        self.map.will_need(offset(pages.start)..offset(pages.end));
    }

    /// Returns the page count stored in an overflow page's header.
    pub(super) fn overflow_pages(&self, first: u64) -> Result<u64, Fault> {
        Ok(u64::from(u32_at(self.run(first, 1, OVERFLOW_FLAG)?, 12)))
    }

    /// Returns the number of overflow pages that a node's value needs.
    pub(super) fn pages_for(&self, node: &Node<'_>) -> u64 {
        (HEADER_BYTES + node.size as usize).div_ceil(self.page_bytes) as u64
    }

    /// Returns the stored value of a leaf node, including any checksum.
    #[inline]
    pub(super) fn value<'p>(&'p self, node: &Node<'p>) -> Result<&'p [u8], Fault> {
        let Some(first) = node.overflow() else { return Ok(node.data) };
        Ok(&self.run(first, self.pages_for(node), OVERFLOW_FLAG)?[HEADER_BYTES..][..node.size as usize])
    }
}

/// An entry of a page, which LMDB calls a node.
#[derive(Clone, Copy)]
pub(super) struct Node<'p> {
    pub(super) key: &'p [u8],
    data: &'p [u8],
    size: u32,
    flags: u16,
    offset: usize,
}

impl Node<'_> {
    #[inline]
    pub(super) fn child(&self) -> u64 {
        u64::from(self.size) | u64::from(self.flags) << 32
    }

    /// Returns the first overflow page, if the value is not stored in the leaf.
    #[inline]
    pub(super) fn overflow(&self) -> Option<u64> {
        (self.flags == VALUE_OVERFLOWS).then(|| u64_at(self.data, 0))
    }

    /// Returns the node's size in its page, including padding.
    #[inline]
    pub(super) fn stored_bytes(&self) -> usize {
        (NODE_HEADER_BYTES + self.key.len() + self.data.len() + 1) & !1
    }
}

/// A branch or leaf page. It has at least one node.
#[derive(Clone, Copy)]
pub(super) struct Page<'p> {
    bytes: &'p [u8],
    pub(super) number: u64,
    pub(super) is_leaf: bool,
    pub(super) len: usize,
    upper: usize,
}

impl<'p> Page<'p> {
    pub(super) fn fault(&self, what: &'static str) -> Fault {
        Fault { page: self.number, what }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.bytes.len() - self.upper
    }

    #[inline(always)]
    pub(super) fn node(&self, index: usize) -> Result<Node<'p>, Fault> {
        let bytes = self.bytes;
        let offset = u16_at(bytes, HEADER_BYTES + 2 * index) as usize;
        let key_at = offset + NODE_HEADER_BYTES;
        if offset < self.upper || key_at > bytes.len() {
            return Err(self.fault("has an invalid node offset"));
        }
        let (size, flags) = (u32_at(bytes, offset), u16_at(bytes, offset + 4));
        let data_at = key_at + u16_at(bytes, offset + 6) as usize;
        let end = match flags {
            _ if !self.is_leaf => data_at,
            0 => data_at + size as usize,
            VALUE_OVERFLOWS => data_at + size_of::<u64>(),
            _ => usize::MAX,
        };
        if end > bytes.len() {
            return Err(self.fault("has an invalid node"));
        }
        Ok(Node { key: &bytes[key_at..data_at], data: &bytes[data_at..end], size, flags, offset })
    }

    /// Loads the starts of the nodes into the CPU cache together. A search of a cold page would miss them one by one.
    #[inline]
    pub(super) fn prefetch_nodes(&self) {
        for index in (0..self.len).step_by(self.len.div_ceil(PREFETCHED_NODES_MAX)) {
            let key_at = usize::from(u16_at(self.bytes, HEADER_BYTES + 2 * index)) + NODE_HEADER_BYTES;
            self.bytes.get(key_at).into_iter().for_each(prefetch);
        }
    }

    /// In a leaf, returns the index of the first node whose key is at least `key`, and whether it equals `key`. In a
    /// branch, returns the index of the node to follow.
    #[inline]
    pub(super) fn search(&self, key: &[u8]) -> Result<(usize, bool), Fault> {
        let skipped = usize::from(!self.is_leaf);
        let (mut low, mut high) = (skipped, self.len);
        while low < high {
            let middle = (low + high) >> 1;
            match compare(self.node(middle)?.key, key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok((middle, true)),
                Ordering::Greater => high = middle,
            }
        }
        Ok((low - skipped, false))
    }

    /// Checks that the nodes fill the page exactly, so that none is lost or listed twice. If `keys` is true, also
    /// checks that their keys ascend.
    pub(super) fn check(&self, keys: bool) -> Result<(), Fault> {
        // Each node starts where another ends, so XOR cancels all boundaries except the outermost two.
        let (mut boundaries, mut bytes) = (self.upper ^ self.bytes.len(), 0);
        let first_compared = if keys { 1 + usize::from(!self.is_leaf) } else { usize::MAX };
        let mut previous: &[u8] = &[];
        for index in 0..self.len {
            let node = self.node(index)?;
            let stored_bytes = node.stored_bytes();
            boundaries ^= node.offset ^ (node.offset + stored_bytes);
            bytes += stored_bytes;
            if index >= first_compared && compare(previous, node.key).is_ge() {
                return Err(self.fault("has keys out of order"));
            }
            previous = node.key;
        }
        if boundaries != 0 || bytes != self.used_bytes() {
            return Err(self.fault("has lost or overlapping nodes"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_compare_as_bytes() {
        let key = |len: usize, at: usize, byte: u8| (0..len).map(|index| if index == at { byte } else { 7 }).collect();
        let keys: Vec<Vec<u8>> =
            (0..26).flat_map(|len| (0..=len).flat_map(move |at| [0, 0xff].map(|byte| key(len, at, byte)))).collect();
        for one in &keys {
            keys.iter().for_each(|other| assert_eq!(compare(one, other), one.cmp(other)));
        }
    }
}
