//! A node of the HNSW graph.

use std::cmp::Ordering;

use super::distance::Vector;
use crate::search::index::postings::Postings;

/// Terminates the links of one layer in `Node::links`.
pub(super) const END: u32 = u32::MAX;

#[derive(Clone, Default)]
pub(super) struct Node {
    pub(super) vector: Vector,
    pub(super) documents: Postings,
    /// The links of each layer, lowest first. Empty if the node is not in the graph.
    pub(super) links: Box<[u32]>,
    pub(super) hash: u64,
}

impl Node {
    pub(super) fn new(vector: Vector, hash: u64) -> Self {
        Self { vector, hash, ..Self::default() }
    }

    pub(super) fn is_alive(&self) -> bool {
        !self.documents.is_empty()
    }

    pub(super) fn layers(&self) -> usize {
        self.links.iter().filter(|&&link| link == END).count()
    }

    pub(super) fn links(&self, layer: usize) -> &[u32] {
        self.links.split(|&link| link == END).nth(layer).unwrap_or_default()
    }

    pub(super) fn set_links(&mut self, layer: usize, new: &[u32]) {
        let layers =
            (0..self.layers().max(layer + 1)).flat_map(|at| [if at == layer { new } else { self.links(at) }, &[END]]);
        self.links = Vec::from_iter(layers).concat().into();
    }
}

/// A distance and a node or document number. Ordered by ascending distance.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::search) struct Near(pub(in crate::search) f64, pub(in crate::search) u32);

impl Eq for Near {}

impl Ord for Near {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0).then(self.1.cmp(&other.1))
    }
}

impl PartialOrd for Near {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
