//! Finds the documents near a vector, by graph search or by a scan, whichever is cheaper.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use hashbrown::HashSet;
use roaring::RoaringBitmap;

use super::Vectors;
use super::distance::Vector;
use super::kernels::prefetch;
pub(in crate::search) use super::node::Near;
use crate::search::budget::Budget;
use crate::search::error::Result;

/// The minimum `EF_RUNTIME`. Redis's default of 10, which some clients send explicitly, misses too many neighbors.
const CANDIDATES_MIN: usize = 48;
const CACHE_LINE_BYTES: usize = 64;
/// The number of cache lines to prefetch per vector. The hardware prefetcher loads the rest of a longer vector.
const PREFETCHED_LINES_MAX: usize = 32;
/// How many vectors to prefetch ahead: a fetch takes about as long as this many comparisons. Prefetching is needed
/// because each vector is a separate allocation, which lets it be freed on its own.
const PREFETCHED_AHEAD: usize = 3;

#[derive(Clone, Debug)]
pub(in crate::search) struct Target {
    pub(in crate::search) vector: Vector,
    /// The number of documents, or `usize::MAX` for all within the radius.
    pub(in crate::search) count: usize,
    pub(in crate::search) radius: f64,
    pub(in crate::search) ef_runtime: usize,
    /// A range search continues beyond the radius by this fraction.
    pub(in crate::search) epsilon: f64,
    pub(in crate::search) is_exact: bool,
}

impl Vectors {
    pub(super) fn near(&self, vector: &Vector, node: u32) -> Near {
        Near(self.options.space.distance(vector, &self.nodes[node].vector), node)
    }

    /// Returns the distances to `nodes`, prefetching each vector while the preceding ones are compared.
    #[inline]
    fn distances<'v>(&'v self, vector: &'v Vector, nodes: &'v [u32]) -> impl Iterator<Item = Near> {
        nodes.iter().enumerate().map(move |(at, &node)| {
            nodes.get(at + 8).inspect(|&&later| prefetch(&self.nodes[later]));
            nodes.get(at + 4).inspect(|&&later| prefetch(&self.nodes[later].vector.bytes[0]));
            for &next in
                nodes.iter().take(at + 1 + PREFETCHED_AHEAD).skip(if at == 0 { 1 } else { at + PREFETCHED_AHEAD })
            {
                let lines = self.nodes[next].vector.bytes.iter().step_by(CACHE_LINE_BYTES);
                lines.take(PREFETCHED_LINES_MAX).for_each(prefetch);
            }
            self.near(vector, node)
        })
    }

    /// Descends greedily from the entry point to a layer.
    pub(super) fn descend(&self, vector: &Vector, to_layer: usize) -> Option<Near> {
        let mut best = self.near(vector, self.entry?);
        for layer in (to_layer + 1..self.nodes[best.1].layers()).rev() {
            while let Some(nearer) =
                self.distances(vector, self.nodes[best.1].links(layer)).min().filter(|it| *it < best)
            {
                best = nearer;
            }
        }
        Some(best)
    }

    /// Searches one layer for the `count` nearest nodes that have a document in the filter, and returns them by
    /// ascending distance. Returns `None` if `may_compare` stops the search.
    pub(super) fn walk(
        &self,
        vector: &Vector,
        (start, layer): (Near, usize),
        (count, filter): (usize, Option<&RoaringBitmap>),
        may_compare: &mut dyn FnMut(usize) -> bool,
    ) -> Option<Vec<Near>> {
        let (mut seen, mut fresh) = (HashSet::with_capacity(count.min(256) * 32), vec![start.1]);
        let (mut open, mut best) = (BinaryHeap::new(), BinaryHeap::<Near>::new());
        seen.insert(start.1);
        while may_compare(fresh.len()) {
            for near in self.distances(vector, &fresh) {
                if best.len() < count || best.peek().is_some_and(|worst| near < *worst) {
                    self.nodes[near.1].links.first().inspect(|link| prefetch(*link));
                    open.push(Reverse(near));
                    if self.nodes[near.1].documents.intersects(filter) {
                        best.push(near);
                    }
                    if best.len() > count {
                        best.pop();
                    }
                }
            }
            let Some(Reverse(next)) = open.pop().filter(|next| best.len() < count || Some(&next.0) <= best.peek())
            else {
                return Some(best.into_sorted_vec());
            };
            fresh.clear();
            fresh.extend(self.nodes[next.1].links(layer).iter().filter(|&&node| seen.insert(node)));
            fresh.iter().for_each(|&node| prefetch(&self.nodes[node].vector.bytes[0]));
        }
        None
    }

    /// Returns the nearest documents by ascending distance. There may be more than requested, such as ties.
    pub(in crate::search) fn nearest(
        &self,
        target: &Target,
        filter: Option<&RoaringBitmap>,
        budget: &Budget,
    ) -> Result<Vec<Near>> {
        let walked = if target.is_exact { None } else { self.walk_for(target, filter, budget) };
        let passes = |node: &u32| self.nodes[*node].documents.intersects(filter);
        let scanned: Vec<u32> = match (&walked, filter) {
            (Some(_), _) => self.unlinked.iter().filter(passes).collect(),
            (None, Some(filter)) if filter.len() < self.len() as u64 => {
                let mut nodes = Vec::from_iter(filter.iter().flat_map(|it| self.of_documents.get(it)).copied());
                nodes.sort_unstable();
                nodes.dedup();
                nodes
            }
            (None, None) if !self.options.has_graph => self.unlinked.iter().collect(),
            (None, _) => (0..self.nodes.end()).filter(passes).collect(),
        };
        let (mut found, mut radius) = (walked.unwrap_or_default(), target.radius);
        found.retain(|near| near.0 <= radius);
        let mut tidy_at = target.count.saturating_mul(2).max(64);
        for near in self.distances(&target.vector, &scanned) {
            budget.spend(1)?;
            if near.0 <= radius {
                found.push(near);
                if found.len() >= tidy_at {
                    let documents = self.documents_of(&mut found, target.count, filter);
                    radius = documents.get(target.count.saturating_sub(1)).map_or(radius, |last| last.0);
                    tidy_at = tidy_at.max(2 * found.len()).max(documents.len());
                }
            }
        }
        Ok(self.documents_of(&mut found, target.count, filter))
    }

    /// Returns at least `count` nearest documents of `nodes`, if there are that many, each at its smallest distance.
    /// Removes the unneeded nodes from `nodes`.
    fn documents_of(&self, nodes: &mut Vec<Near>, count: usize, filter: Option<&RoaringBitmap>) -> Vec<Near> {
        let (mut seen, mut documents) = (HashSet::new(), Vec::<Near>::new());
        nodes.sort_unstable();
        nodes.retain(|&Near(distance, node)| {
            let is_needed = documents.len() < count || documents.last().is_some_and(|last| last.0 == distance);
            if is_needed {
                let passing = self.nodes[node].documents.iter().filter(|&it| filter.is_none_or(|all| all.contains(it)));
                documents.extend(passing.filter(|&it| seen.insert(it)).map(|document| Near(distance, document)));
            }
            is_needed
        });
        documents
    }

    /// Repeats the graph search with more candidates until it has enough results. Returns `None` if a scan would be
    /// cheaper, if the graph yields too few nodes, or if the query has timed out.
    fn walk_for(&self, target: &Target, filter: Option<&RoaringBitmap>, budget: &Budget) -> Option<Vec<Near>> {
        let matches = filter.map_or(usize::MAX, |filter| filter.len() as usize).min(self.len());
        let (is_range, mut steps_left) = (target.count == usize::MAX, matches);
        let mut candidates = target.ef_runtime.max(CANDIDATES_MIN).max(if is_range { 0 } else { 2 * target.count });
        loop {
            if (candidates * self.options.links).saturating_mul(self.len()).checked_div(matches)? > steps_left {
                return None;
            }
            let mut may_compare = |count| {
                steps_left = steps_left.saturating_sub(count);
                steps_left > 0 && budget.spend(count).is_ok()
            };
            let start = (self.descend(&target.vector, 0)?, 0);
            let mut found = self.walk(&target.vector, start, (candidates, filter), &mut may_compare)?;
            let middle = found.get(candidates / 2)?.0;
            if middle > target.radius * (1.0 + target.epsilon)
                || (!is_range && self.documents_of(&mut found, target.count, filter).len() >= target.count)
            {
                return Some(found);
            }
            candidates *= 4;
        }
    }
}
