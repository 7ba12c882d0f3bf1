//! Memory defragmentation: moves allocations out of sparsely used slabs, so that the allocator can release them.
//!
//! A [`Compaction`] is one pass over nested collections, in steps of bounded work. Between steps it keeps only a path
//! of positions, so the data may change meanwhile. The pass then skips or repeats some items, and the next pass covers
//! the skipped ones.
//!
//! **Compaction changes no value, order or reported size**, so each replica compacts independently. Memory that is
//! shared with a snapshot or a fork stays in place, because moving it would duplicate it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;

use super::StreamId;

/// Larger allocations get their own pages from the allocator, and are moved only to shrink their capacity.
pub(crate) const SLAB_OBJECT_MAX_BYTES: usize = 14 * 1024;
/// Moving this many bytes costs about as much as visiting one item.
const BYTES_PER_VISIT: usize = 128;
/// Number of tree entries that are moved together.
const TREE_BATCH_ENTRIES: usize = 1024;
/// Entries by which consecutive batches overlap. The nodes at the start of a batch are not reallocated, so a batch
/// starts among the nodes that the previous batch has reallocated.
const TREE_OVERLAP_ENTRIES: usize = 256;

/// The result of compacting a value. `Break` means that the step has used up its work budget.
pub(crate) type Step<T = ()> = ControlFlow<(), T>;
/// The value has been compacted completely.
pub(crate) const DONE: Step = Step::Continue(());

/// Returns whether a slab is worth emptying: more than a sixteenth of it is free.
pub(crate) fn is_sparse(free_blocks: usize, blocks: usize) -> bool {
    free_blocks * 16 > blocks
}

/// A tree key that can be stored as a position in a compaction's path. The mapping must preserve order.
pub(crate) trait TreeKey: Copy + Ord {
    fn to_position(self) -> u128;
    /// The inverse of `to_position`. Must accept any number.
    fn from_position(position: u128) -> Self;
}

impl TreeKey for u64 {
    fn to_position(self) -> u128 {
        self.into()
    }

    fn from_position(position: u128) -> Self {
        position.try_into().unwrap_or(Self::MAX)
    }
}

impl TreeKey for StreamId {
    fn to_position(self) -> u128 {
        (u128::from(self.ms) << 64) | u128::from(self.seq)
    }

    fn from_position(position: u128) -> Self {
        Self { ms: (position >> 64) as u64, seq: position as u64 }
    }
}

pub struct Compaction {
    is_in_sparse_slab: fn(usize) -> bool,
    /// Where the next step resumes: the position in each of the nested loops, outermost first.
    path: Vec<u128>,
    depth: usize,
    visits_left: usize,
    /// Number of allocations moved. A batch of tree nodes counts as one, here and in `kept`.
    pub(crate) moved: u64,
    pub(crate) moved_bytes: u64,
    /// Number of allocations left in place.
    pub(crate) kept: u64,
}

impl Compaction {
    /// `is_in_sparse_slab` queries the allocator. It is only called with addresses within live allocations.
    pub(crate) fn new(is_in_sparse_slab: fn(usize) -> bool) -> Self {
        Self { is_in_sparse_slab, path: Vec::new(), depth: 0, visits_left: 0, moved: 0, moved_bytes: 0, kept: 0 }
    }

    /// Makes the next step start a new pass.
    pub(crate) fn rewind(&mut self) {
        self.path.clear();
    }

    /// Runs `walk` with a budget of about `visits` item visits. Returns whether the pass is complete.
    pub(crate) fn step(&mut self, visits: usize, walk: impl FnOnce(&mut Self) -> Step) -> bool {
        (self.depth, self.visits_left) = (0, visits);
        walk(self).is_continue()
    }

    /// Runs a loop that the next step can resume. `visit` receives a position, initially 0, and returns the next one,
    /// or `None` at the end. It may run one nested loop; use [`each`](Self::each) to run several in sequence.
    pub(crate) fn resume(&mut self, mut visit: impl FnMut(&mut Self, u128) -> Step<Option<u128>>) -> Step {
        let depth = self.depth;
        self.path.resize(self.path.len().max(depth + 1), 0);
        self.depth += 1;
        while let Some(next) = visit(self, self.path[depth])? {
            self.path.truncate(depth + 1);
            self.path[depth] = next;
            self.visits_left = self.visits_left.saturating_sub(1);
            if self.visits_left == 0 {
                return Step::Break(());
            }
        }
        self.path.truncate(depth);
        self.depth = depth;
        DONE
    }

    /// Runs a resumable loop over `0..count`.
    pub(crate) fn each(&mut self, count: usize, mut visit: impl FnMut(&mut Self, usize) -> Step) -> Step {
        self.resume(|this, at| {
            if at >= count as u128 {
                return Step::Continue(None);
            }
            visit(this, at as usize).map_continue(|()| Some(at + 1))
        })
    }

    /// Records an allocation in the statistics and the work budget. Returns `is_moved`.
    pub(crate) fn note(&mut self, bytes: usize, is_moved: bool) -> bool {
        if is_moved {
            self.moved += 1;
            self.moved_bytes += bytes as u64;
            self.visits_left = self.visits_left.saturating_sub(2 + bytes / BYTES_PER_VISIT);
        } else {
            self.kept += 1;
        }
        is_moved
    }

    /// Decides whether to move an allocation, and records it. Unless `bytes` is 0, `inside` must point into the heap.
    pub(crate) fn must_move<T>(&mut self, inside: *const T, bytes: usize) -> bool {
        bytes > 0 && self.note(bytes, bytes <= SLAB_OBJECT_MAX_BYTES && (self.is_in_sparse_slab)(inside.addr()))
    }

    /// Compacts a vector, preserving its capacity.
    pub(crate) fn vec<T>(&mut self, items: &mut Vec<T>) {
        self.vec_within(items, usize::MAX);
    }

    /// Compacts a vector, and shrinks its capacity to `capacity_max` if possible.
    pub(crate) fn vec_within<T>(&mut self, items: &mut Vec<T>, capacity_max: usize) {
        let capacity = items.capacity().min(capacity_max).max(items.len());
        let bytes = capacity * size_of::<T>();
        if if capacity < items.capacity() { self.note(bytes, true) } else { self.must_move(items.as_ptr(), bytes) } {
            let mut moved = Vec::with_capacity(capacity);
            moved.append(items);
            *items = moved;
        }
    }

    /// Compacts a deque, preserving its capacity.
    pub(crate) fn deque<T>(&mut self, items: &mut VecDeque<T>) {
        if items.front().is_some_and(|first| self.must_move(first, items.capacity() * size_of::<T>())) {
            let mut moved = VecDeque::with_capacity(items.capacity());
            moved.append(items);
            *items = moved;
        }
    }

    pub(crate) fn slice<T>(&mut self, items: &mut Box<[T]>) {
        let mut vector = std::mem::take(items).into_vec();
        self.vec(&mut vector);
        *items = vector.into();
    }

    /// Compacts a box. `filler` returns any cheap placeholder value.
    pub(crate) fn boxed<'b, T>(&mut self, value: &'b mut Box<T>, filler: impl FnOnce() -> T) -> &'b mut T {
        if self.must_move(&raw const **value, size_of::<T>()) {
            let moved = Box::new(std::mem::replace(&mut **value, filler()));
            *value = moved;
        }
        value
    }

    /// Compacts an `Arc`, like `boxed`. Returns `None` if it is shared.
    pub(crate) fn arc<'a, T>(&mut self, shared: &'a mut Arc<T>, filler: impl FnOnce() -> T) -> Option<&'a mut T> {
        let value = Arc::get_mut(shared)?;
        if self.must_move(&raw const *value, size_of::<T>()) {
            *shared = Arc::new(std::mem::replace(value, filler()));
        }
        Arc::get_mut(shared)
    }

    /// Decides whether to move the tree nodes that hold `keys`. They move only if at least 1 in 32 is in a sparse
    /// slab, because a few such nodes remain even after a move.
    fn must_move_nodes<'k, K: 'k, V>(&mut self, keys: impl Iterator<Item = &'k K>) -> bool {
        let (mut expected, mut entries, mut nodes, mut sparse) = (0, 0, 0, 0);
        for address in keys.map(|key| std::ptr::from_ref(key).addr()) {
            // A node's keys are contiguous, so a jump in addresses marks a new node.
            if std::mem::replace(&mut expected, address + size_of::<K>()) != address {
                nodes += 1;
                sparse += usize::from((self.is_in_sparse_slab)(address));
            }
            entries += 1;
        }
        let must_move = sparse > 0 && sparse * 32 >= nodes;
        self.visits_left = self.visits_left.saturating_sub(if must_move { 2 * entries } else { nodes });
        self.note(entries * size_of::<(K, V)>(), must_move)
    }

    /// Compacts a tree, unless it has over `TREE_BATCH_ENTRIES` entries. Passes each moved entry through `renew`.
    pub(crate) fn short_tree<K: Ord, V>(&mut self, tree: &mut BTreeMap<K, V>, renew: impl FnMut((K, V)) -> (K, V)) {
        if (1..=TREE_BATCH_ENTRIES).contains(&tree.len()) && self.must_move_nodes::<K, V>(tree.keys()) {
            *tree = std::mem::take(tree).into_iter().map(renew).collect();
        }
    }

    /// Compacts a tree of any length. Removing a batch of entries frees their nodes; reinserting allocates new ones.
    pub(crate) fn tree<K: TreeKey, V>(&mut self, tree: &mut BTreeMap<K, V>) -> Step {
        if tree.len() <= TREE_BATCH_ENTRIES {
            self.short_tree(tree, |entry| entry);
            return DONE;
        }
        self.resume(|this, at| {
            let first = K::from_position(at);
            let keys = || tree.range(first..).map(|(key, _)| key);
            let mut last_keys = keys().skip(TREE_BATCH_ENTRIES - TREE_OVERLAP_ENTRIES);
            let next = last_keys.next().filter(|_| last_keys.nth(TREE_OVERLAP_ENTRIES - 1).is_some());
            let next = next.map(|key| key.to_position());
            if this.must_move_nodes::<K, V>(keys().take(TREE_BATCH_ENTRIES)) {
                let batch = Vec::from_iter(tree.extract_if(first.., |_, _| true).take(TREE_BATCH_ENTRIES));
                tree.extend(batch);
            }
            Step::Continue(next)
        })
    }

    /// Compacts a tree's nodes, and then calls `visit` to compact each value.
    pub(crate) fn tree_with_values<K: TreeKey, V>(
        &mut self,
        tree: &mut BTreeMap<K, V>,
        mut visit: impl FnMut(&mut Self, &mut V) -> Step,
    ) -> Step {
        self.each(2, |this, part| match part {
            0 => this.tree(tree),
            _ => this.resume(|this, at| match tree.range_mut(K::from_position(at)..).next() {
                Some((key, value)) => visit(this, value).map_continue(|()| key.to_position().max(at).checked_add(1)),
                None => Step::Continue(None),
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn nested_loops_visit_each_item_once_whatever_the_steps() {
        let lengths = [3, 0, 1, 5];
        let expected = Vec::from_iter((0..4).flat_map(|outer| (0..lengths[outer]).map(move |inner| (outer, inner))));
        for visits in [1, 2, 3, 100] {
            let (mut compaction, mut visited, mut steps) = (Compaction::new(|_| true), Vec::new(), 1);
            let mut walk = |compaction: &mut Compaction| {
                compaction.each(4, |compaction, outer| {
                    compaction.each(lengths[outer], |_, inner| {
                        visited.push((outer, inner));
                        DONE
                    })
                })
            };
            while !compaction.step(visits, &mut walk) {
                steps += 1;
            }
            assert_eq!(visited, expected);
            assert_eq!(steps, 1 + (4 + expected.len()) / visits);
        }
    }

    #[test]
    fn a_long_tree_keeps_its_entries_and_leaves_its_sparse_nodes() {
        let addresses = |tree: &BTreeMap<u64, u64>| BTreeSet::from_iter(tree.keys().map(|it| (&raw const *it).addr()));
        let mut tree = BTreeMap::from_iter((0..5000).map(|key| (key * 7, key)));
        let (expected, before) = (tree.clone(), addresses(&tree));
        for (is_sparse, is_moved) in [((|_| false) as fn(usize) -> bool, false), (|_| true, true)] {
            let mut compaction = Compaction::new(is_sparse);
            while !compaction.step(50, |compaction| compaction.tree(&mut tree)) {}
            assert!(tree == expected);
            assert_eq!((addresses(&tree) != before, compaction.moved > 0), (is_moved, is_moved));
        }
    }
}
