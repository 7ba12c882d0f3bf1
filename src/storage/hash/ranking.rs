//! The order of a large sorted set: a counted B+ tree of member positions.
//!
//! ```text
//! inner:  | lowest item, its score, number of items, node | ...        up to 32 children
//! leaf:   | position | position | ...                                  up to 126 positions
//! ```
//!
//! The members are records in a dense table, and their scores are in a parallel vector. The tree stores only four-byte
//! positions, and resolves them through [`Items`] to compare. An inner node stores the item count of each child, so
//! converting between items and ranks takes one descent from the root. It also caches each child's lowest score, so a
//! descent reads members only to break ties.
//!
//! A node that drops to a quarter of its capacity is merged with a neighbour if the two together fill at most two
//! thirds of a node. This keeps the tree shallow.
//!
//! # Invariants
//! - All leaves are at the same depth. Only a root leaf can be empty.
//! - The tree's shape depends on the history of writes and is not preserved by snapshots. No result depends on it.

use std::ops::Range;

use super::allocation::allocated_bytes;
use super::cpu;
use super::dense::DenseTable;
use super::paged::Paged;
use crate::types::compaction::{Compaction, DONE, Step};

/// Maximum positions per leaf. With its length field, a leaf fits a 512-byte allocation.
const LEAF_MAX: usize = 126;
/// Maximum children per inner node.
const INNER_MAX: usize = 32;
/// Distance between the scores that a leaf search prefetches first: about the square root of `LEAF_MAX`.
const SEARCH_STRIDE: usize = 10;

/// Number of positions that `Leaf::index_of` compares at once, with vector instructions.
const INDEX_GROUP: usize = 16;

/// Resolves positions to members and scores.
#[derive(Clone, Copy)]
pub(super) struct Items<'a> {
    /// The members, as keys of records.
    pub(super) table: &'a DenseTable,
    pub(super) scores: &'a Paged<f64>,
}

impl<'a> Items<'a> {
    #[inline]
    pub(super) fn member(self, position: u32) -> &'a [u8] {
        self.table.record(position as usize).key()
    }

    #[inline]
    pub(super) fn score(self, position: u32) -> f64 {
        self.scores[position as usize]
    }

    /// Returns whether the item at `position`, whose score is `score`, sorts before `key` (a score and a member).
    #[inline]
    fn is_before(self, score: f64, position: u32, key: (f64, &[u8])) -> bool {
        score < key.0 || (score == key.0 && self.member(position) < key.1)
    }

    fn key(self, position: u32) -> (f64, &'a [u8]) {
        (self.score(position), self.member(position))
    }
}

#[derive(Clone)]
struct Leaf {
    len: u32,
    items: [u32; LEAF_MAX],
}

impl Leaf {
    fn of(items: &[u32]) -> Box<Self> {
        let mut leaf = Box::new(Self { len: items.len() as u32, items: [0; LEAF_MAX] });
        leaf.items[..items.len()].copy_from_slice(items);
        leaf
    }

    #[inline]
    fn items(&self) -> &[u32] {
        &self.items[..self.len as usize]
    }

    /// Returns the index of a position, which must be in this leaf. Reads no score.
    fn index_of(&self, position: u32) -> usize {
        cpu::prefetch(self);
        // Comparing a group without branches lets the compiler vectorize it.
        let has_it = |group: &[u32; INDEX_GROUP]| group.iter().fold(false, |found, &item| found | (item == position));
        let (groups, _) = self.items().as_chunks::<INDEX_GROUP>();
        let start = groups.iter().take_while(|group| !has_it(group)).count() * INDEX_GROUP;
        let within = self.items()[start..].iter().position(|&item| item == position);
        start + within.expect("the tree has every position in its place")
    }

    /// Returns the number of items for which `is_before` holds. They must be a prefix of the leaf.
    ///
    /// The scores of a large set are scattered in memory, so a binary search would miss the cache at every step. This
    /// search prefetches in two rounds and stalls only twice.
    #[inline]
    fn count_before(&self, items: Items<'_>, is_before: impl Fn(f64, u32) -> bool) -> usize {
        let is_before = |item: u32| is_before(items.score(item), item);
        if !items.scores.has_pages() {
            return self.items().partition_point(|&item| is_before(item));
        }
        cpu::prefetch(self);
        let (strides, _) = self.items().as_chunks::<SEARCH_STRIDE>();
        strides.iter().for_each(|&[.., last]| items.scores.prefetch(last as usize));
        let before = strides.partition_point(|&[.., last]| is_before(last)) * SEARCH_STRIDE;
        let rest = &self.items()[before..(before + SEARCH_STRIDE - 1).min(self.len as usize)];
        rest.iter().for_each(|&item| items.scores.prefetch(item as usize));
        before + rest.partition_point(|&item| is_before(item))
    }

    fn insert(&mut self, index: usize, position: u32) {
        let len = self.len as usize;
        self.items.copy_within(index..len, index + 1);
        self.items[index] = position;
        self.len += 1;
    }

    fn remove(&mut self, index: usize) {
        self.items.copy_within(index + 1..self.len as usize, index);
        self.len -= 1;
    }
}

#[derive(Clone)]
enum Node {
    Leaf(Box<Leaf>),
    Inner(Vec<Child>),
}

impl Node {
    fn compact(&mut self, compaction: &mut Compaction) -> Step {
        match self {
            Self::Leaf(leaf) => {
                compaction.boxed(leaf, || Leaf { len: 0, items: [0; LEAF_MAX] });
                DONE
            }
            Self::Inner(children) => {
                compaction.vec(children);
                compaction.each(children.len(), |compaction, child| children[child].node.compact(compaction))
            }
        }
    }
}

#[derive(Clone)]
struct Child {
    /// Score of the lowest item.
    score: f64,
    /// Position of the lowest item.
    low: u32,
    /// Number of items in the subtree.
    count: u32,
    node: Node,
}

impl Child {
    fn of(node: Node, items: Items<'_>) -> Self {
        let (low, count) = match &node {
            Node::Leaf(leaf) => (leaf.items[0], leaf.len),
            Node::Inner(children) => (children[0].low, children.iter().map(|child| child.count).sum()),
        };
        Self { score: items.score(low), low, count, node }
    }

    fn refresh_low(&mut self, items: Items<'_>) {
        self.low = match &self.node {
            Node::Leaf(leaf) => leaf.items[0],
            Node::Inner(children) => children[0].low,
        };
        self.score = items.score(self.low);
    }
}

/// Whether a node is the leftmost or the rightmost of its level.
#[derive(Clone, Copy)]
struct Edges {
    left: bool,
    right: bool,
}

/// The positions of a sorted set's members in order.
#[derive(Clone)]
pub(super) struct Ranking {
    root: Node,
}

impl Ranking {
    pub(super) fn new() -> Self {
        Self { root: Node::Leaf(Leaf::of(&[])) }
    }

    /// Bulk-loads a tree from positions in sort order.
    pub(super) fn from_ordered(positions: &[u32], items: Items<'_>) -> Self {
        /// Nodes are filled to about seven eighths, to leave space for later inserts.
        const LEAF_FILL: usize = LEAF_MAX - LEAF_MAX / 8;
        const INNER_FILL: usize = INNER_MAX - INNER_MAX / 8;
        let leaf = |chunk: &[u32]| Child::of(Node::Leaf(Leaf::of(chunk)), items);
        let mut level: Vec<Child> = positions.chunks(LEAF_FILL).map(leaf).collect();
        while level.len() > 1 {
            let mut above = Vec::with_capacity(level.len() / INNER_FILL + 1);
            let mut rest = level.into_iter().peekable();
            while rest.peek().is_some() {
                let mut children = Vec::with_capacity(INNER_MAX + 1);
                children.extend(rest.by_ref().take(INNER_FILL));
                above.push(Child::of(Node::Inner(children), items));
            }
            level = above;
        }
        level.pop().map_or_else(Self::new, |child| Self { root: child.node })
    }

    /// Returns the approximate size of a tree with `items` items.
    pub(super) fn bytes(items: usize) -> usize {
        // Leaves are about two thirds full.
        allocated_bytes(size_of::<Leaf>()) * (items * 3 / (LEAF_MAX * 2) + 1)
    }

    pub(super) fn insert(&mut self, items: Items<'_>, position: u32) {
        let edges = Edges { left: true, right: true };
        if let Some(right) = insert_into(&mut self.root, items, (position, items.key(position)), edges) {
            let left = std::mem::replace(&mut self.root, Node::Inner(Vec::with_capacity(INNER_MAX + 1)));
            if let Node::Inner(children) = &mut self.root {
                children.push(Child::of(left, items));
                children.push(right);
            }
        }
    }

    /// Removes a position. It must be in the tree, and `items` must still have the score with which it was inserted.
    pub(super) fn remove(&mut self, items: Items<'_>, position: u32) {
        self.remove_ranked(items, position, None);
    }

    /// Like `remove`, but skips the search by score if the rank is given.
    pub(super) fn remove_ranked(&mut self, items: Items<'_>, position: u32, rank: Option<usize>) {
        remove_from(&mut self.root, items, position, rank);
        while let Node::Inner(children) = &mut self.root {
            match children.len() {
                0 => *self = Self::new(),
                1 => {
                    let only = children.pop().expect("there is one");
                    self.root = only.node;
                }
                _ => break,
            }
        }
    }

    /// Replaces position `from` by `to`. Call it before the item moves in `items`.
    pub(super) fn rename(&mut self, items: Items<'_>, from: u32, to: u32) {
        let score = items.score(from);
        let mut node = &mut self.root;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let index = leaf.index_of(from);
                    leaf.items[index] = to;
                    return;
                }
                Node::Inner(children) => {
                    let index = child_of(children, items, score, from);
                    let child = &mut children[index];
                    if child.low == from {
                        child.low = to;
                    }
                    node = &mut child.node;
                }
            }
        }
    }

    /// Returns the number of items for which `is_before(score, position)` holds. They must be a prefix of the order.
    #[inline]
    pub(super) fn count_before(&self, items: Items<'_>, is_before: impl Fn(f64, u32) -> bool) -> usize {
        let mut before = 0;
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => return before + leaf.count_before(items, is_before),
                Node::Inner(children) => {
                    let index = children.partition_point(|child| is_before(child.score, child.low));
                    let Some(index) = index.checked_sub(1) else { return before };
                    before += children[..index].iter().map(|child| child.count as usize).sum::<usize>();
                    node = &children[index].node;
                }
            }
        }
    }

    pub(super) fn rank(&self, items: Items<'_>, position: u32) -> usize {
        let key = items.key(position);
        self.count_before(items, |score, other| items.is_before(score, other, key))
    }

    pub(super) fn nth(&self, mut rank: usize) -> Option<u32> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => return leaf.items().get(rank).copied(),
                Node::Inner(children) => node = &children[child_with_rank(children, &mut rank)?].node,
            }
        }
    }

    /// Prefetches the last leaf that may contain `score`.
    pub(super) fn prefetch_leaf(&self, score: f64) {
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => return cpu::prefetch(&**leaf),
                Node::Inner(children) => node = &children[count_up_to(children, score).saturating_sub(1)].node,
            }
        }
    }

    /// Visits the positions in a range of ranks, descending if `reverse`, until `visit` returns false.
    pub(super) fn walk(&self, ranks: Range<usize>, reverse: bool, visit: &mut dyn FnMut(u32) -> bool) {
        walk_node(&self.root, ranks, reverse, visit);
    }

    pub(super) fn compact(&mut self, compaction: &mut Compaction) -> Step {
        self.root.compact(compaction)
    }
}

/// Returns the index of the child that contains `rank`, and makes `rank` relative to that child.
#[inline]
fn child_with_rank(children: &[Child], rank: &mut usize) -> Option<usize> {
    children.iter().position(|child| rank.checked_sub(child.count as usize).map(|rest| *rank = rest).is_none())
}

/// Returns the index of the child in which an item belongs. Reads members only to break ties.
#[inline]
fn child_of(children: &[Child], items: Items<'_>, score: f64, position: u32) -> usize {
    // Only the parents of leaves need a prefetch: higher nodes are few and stay cached.
    if let Node::Leaf(_) = children[0].node {
        cpu::prefetch(children);
    }
    let candidates = &children[..count_up_to(children, score)];
    let behind = match candidates.last() {
        Some(last) if last.score == score => count_up_to_member(candidates, items, score, position),
        _ => candidates.len(),
    };
    behind.saturating_sub(1)
}

/// Returns the number of children whose lowest score is at most `score`.
#[inline]
fn count_up_to(children: &[Child], score: f64) -> usize {
    children.partition_point(|child| child.score <= score)
}

/// Returns the number of children whose lowest item does not sort after the item at `position`. No child may have a
/// lowest score above `score`.
#[inline(never)]
fn count_up_to_member(children: &[Child], items: Items<'_>, score: f64, position: u32) -> usize {
    let member = items.member(position);
    children.partition_point(|child| child.score < score || child.low == position || items.member(child.low) < member)
}

/// Inserts an item. Returns the new right sibling if the node was split.
fn insert_into(node: &mut Node, items: Items<'_>, (position, key): (u32, (f64, &[u8])), edges: Edges) -> Option<Child> {
    match node {
        Node::Leaf(leaf) => {
            let index = leaf.count_before(items, |score, other| items.is_before(score, other, key));
            let len = leaf.len as usize;
            if len < LEAF_MAX {
                leaf.insert(index, position);
                return None;
            }
            // A new first or last item gets its own leaf, so that sequential inserts leave the other leaves full.
            let right = if edges.right && index == len {
                Leaf::of(&[position])
            } else if edges.left && index == 0 {
                std::mem::replace(leaf, Leaf::of(&[position]))
            } else {
                let middle = len / 2;
                let mut right = Leaf::of(&leaf.items()[middle..]);
                leaf.len = middle as u32;
                if index <= middle {
                    leaf.insert(index, position);
                } else {
                    right.insert(index - middle, position);
                }
                right
            };
            Some(Child::of(Node::Leaf(right), items))
        }
        Node::Inner(children) => {
            let index = child_of(children, items, key.0, position);
            let last = children.len() - 1;
            let child = &mut children[index];
            let edges = Edges { left: edges.left && index == 0, right: edges.right && index == last };
            let split = insert_into(&mut child.node, items, (position, key), edges);
            child.count += 1;
            if index == 0 && !items.is_before(child.score, child.low, key) {
                (child.low, child.score) = (position, key.0);
            }
            let right = split?;
            child.count -= right.count;
            children.insert(index + 1, right);
            if children.len() <= INNER_MAX {
                return None;
            }
            let at = if edges.right && index == last {
                INNER_MAX
            } else if edges.left && index == 0 {
                1
            } else {
                INNER_MAX / 2
            };
            let mut right = Vec::with_capacity(INNER_MAX + 1);
            right.extend(children.drain(at..));
            Some(Child::of(Node::Inner(right), items))
        }
    }
}

fn remove_from(node: &mut Node, items: Items<'_>, position: u32, mut rank: Option<usize>) {
    match node {
        Node::Leaf(leaf) => {
            let index = rank.unwrap_or_else(|| leaf.index_of(position));
            debug_assert_eq!(leaf.items()[index], position, "the rank is that of the item");
            leaf.remove(index);
        }
        Node::Inner(children) => {
            let index = match &mut rank {
                Some(rank) => child_with_rank(children, rank).expect("the rank is below the length"),
                None => child_of(children, items, items.score(position), position),
            };
            let child = &mut children[index];
            remove_from(&mut child.node, items, position, rank);
            child.count -= 1;
            if child.count == 0 {
                children.remove(index);
                return;
            }
            if child.low == position {
                child.refresh_low(items);
            }
            join(children, index);
        }
    }
}

/// Merges an underfull child with a neighbour, if one is small enough.
fn join(children: &mut Vec<Child>, index: usize) {
    let (entries, max) = entries(&children[index].node);
    if entries > max / 4 {
        return;
    }
    let fits =
        |other: usize| children.get(other).is_some_and(|child| self::entries(&child.node).0 + entries <= max * 2 / 3);
    let left = if index > 0 && fits(index - 1) {
        index - 1
    } else if fits(index + 1) {
        index
    } else {
        return;
    };
    let right = children.remove(left + 1);
    let child = &mut children[left];
    child.count += right.count;
    match (&mut child.node, right.node) {
        (Node::Leaf(leaf), Node::Leaf(right)) => {
            let len = leaf.len as usize;
            leaf.items[len..len + right.len as usize].copy_from_slice(right.items());
            leaf.len += right.len;
        }
        (Node::Inner(children), Node::Inner(right)) => children.extend(right),
        _ => unreachable!("all leaves are at the same depth"),
    }
}

/// Returns a node's number of entries and its capacity.
fn entries(node: &Node) -> (usize, usize) {
    match node {
        Node::Leaf(leaf) => (leaf.len as usize, LEAF_MAX),
        Node::Inner(children) => (children.len(), INNER_MAX),
    }
}

fn walk_node(node: &Node, ranks: Range<usize>, reverse: bool, visit: &mut dyn FnMut(u32) -> bool) -> bool {
    match node {
        Node::Leaf(leaf) => {
            let items = leaf.items();
            let mut wanted = items[ranks.start.min(items.len())..ranks.end.min(items.len())].iter();
            if reverse { wanted.rev().all(|&item| visit(item)) } else { wanted.all(|&item| visit(item)) }
        }
        Node::Inner(children) => {
            let mut walk_child = |child: &Child, first: usize| {
                let (count, behind) = (child.count as usize, ranks.end.saturating_sub(first));
                let ranks = ranks.start.saturating_sub(first)..behind.min(count);
                ranks.is_empty() || walk_node(&child.node, ranks, reverse, visit)
            };
            if reverse {
                let mut first: usize = children.iter().map(|child| child.count as usize).sum();
                children.iter().rev().all(|child| {
                    first -= child.count as usize;
                    walk_child(child, first)
                })
            } else {
                let mut first = 0;
                for child in children {
                    if first >= ranks.end {
                        break;
                    }
                    if !walk_child(child, first) {
                        return false;
                    }
                    first += child.count as usize;
                }
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::dense::hash_of;
    use super::super::record::{Payload, create};
    use super::*;
    use crate::storage::zsets::compare;
    use crate::types::rng::Rng;

    /// Checks counts, lowest items, order, depth and fill, and returns the number of items and the depth.
    fn verify(node: &Node, items: Items<'_>) -> (usize, usize) {
        match node {
            Node::Leaf(leaf) => {
                let keys: Vec<_> = leaf.items().iter().map(|&item| items.key(item)).collect();
                assert!(keys.windows(2).all(|pair| compare(pair[0], pair[1]).is_lt()));
                (leaf.len as usize, 0)
            }
            Node::Inner(children) => {
                let mut total = 0;
                let mut depths = Vec::new();
                for child in children {
                    let (count, depth) = verify(&child.node, items);
                    assert_eq!(count, child.count as usize);
                    assert!(count > 0);
                    let mut low = child.low;
                    walk_node(&child.node, 0..1, false, &mut |item| {
                        low = item;
                        true
                    });
                    assert_eq!((low, items.score(low)), (child.low, child.score));
                    total += count;
                    depths.push(depth);
                }
                assert!(depths.windows(2).all(|pair| pair[0] == pair[1]));
                assert!(children.len() <= INNER_MAX);
                (total, depths[0] + 1)
            }
        }
    }

    fn all(ranking: &Ranking, len: usize) -> Vec<u32> {
        let mut found = Vec::new();
        ranking.walk(0..len, false, &mut |item| {
            found.push(item);
            true
        });
        found
    }

    #[test]
    fn agrees_with_sorted_positions() {
        for seed in 0..6 {
            let mut rng = Rng::new(seed);
            let mut table = DenseTable::with_capacity(0);
            let mut scores: Paged<f64> = Paged::with_capacity(0);
            let mut ranking = Ranking::new();
            let scores_differ = [1, 4, 1 << 40][seed as usize % 3];
            for step in 0..30_000u32 {
                let growing = step < 15_000;
                if scores.len() == 0 || rng.below(10) < if growing { 8 } else { 2 } {
                    let member = rng.next_u64().to_le_bytes();
                    let position = scores.len() as u32;
                    let blob = create(&member, None, Payload::Bytes { bytes: b"", edited: false }, 0);
                    table.push(hash_of(&member), blob);
                    // Some seeds insert in ascending order.
                    scores.push(if seed >= 3 { f64::from(step) } else { rng.below(scores_differ) as f64 });
                    ranking.insert(Items { table: &table, scores: &scores }, position);
                } else {
                    let position = rng.below(scores.len() as u64) as u32;
                    let last = scores.len() as u32 - 1;
                    let items = Items { table: &table, scores: &scores };
                    ranking.remove(items, position);
                    if position != last {
                        ranking.rename(items, last, position);
                    }
                    let hash = hash_of(items.member(position));
                    table.swap_remove(hash, position as usize);
                    scores.swap_remove(position as usize);
                }
                if step % 1000 == 999 {
                    let items = Items { table: &table, scores: &scores };
                    assert_eq!(verify(&ranking.root, items).0, scores.len());
                    let mut expected: Vec<u32> = (0..scores.len() as u32).collect();
                    expected.sort_by(|&a, &b| compare(items.key(a), items.key(b)));
                    assert_eq!(all(&ranking, scores.len()), expected, "seed {seed}, step {step}");
                    for _ in 0..20.min(scores.len()) {
                        let rank = rng.below(scores.len() as u64) as usize;
                        assert_eq!(ranking.nth(rank), Some(expected[rank]));
                        assert_eq!(ranking.rank(items, expected[rank]), rank);
                        let end = rank + rng.below(300) as usize;
                        let mut back = Vec::new();
                        ranking.walk(rank..end, true, &mut |item| {
                            back.push(item);
                            true
                        });
                        back.reverse();
                        assert_eq!(back, expected[rank..end.min(expected.len())]);
                    }
                    let rebuilt = Ranking::from_ordered(&expected, items);
                    assert_eq!(verify(&rebuilt.root, items).0, scores.len());
                    assert_eq!(all(&rebuilt, scores.len()), expected);
                }
            }
        }
    }

    #[test]
    fn a_leaf_of_a_large_set_is_searched_at_every_length() {
        let (table, mut scores) = (DenseTable::with_capacity(0), Paged::with_capacity(0));
        while !scores.has_pages() {
            scores.push(scores.len() as f64);
        }
        let items = Items { table: &table, scores: &scores };
        for len in 0..=LEAF_MAX as u32 {
            let leaf = Leaf::of(&(0..len).collect::<Vec<_>>());
            for before in 0..=len {
                assert_eq!(leaf.count_before(items, |score, _| score < f64::from(before)), before as usize);
            }
        }
    }

    #[test]
    fn a_leaf_is_512_bytes() {
        assert_eq!(allocated_bytes(size_of::<Leaf>()), 512);
    }
}
