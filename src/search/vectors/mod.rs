//! The vectors of one field, and their HNSW graph (Malkov and Yashunin, 2016).
//!
//! - Equal vectors share a node. Otherwise, many copies of one vector would link only to each other.
//! - A new node is *unlinked*: queries scan it until background work has inserted it into the graph. In a FLAT field,
//!   all nodes stay unlinked.
//! - A linked node without documents is *dead*. Searches still traverse it until a *sweep* has replaced the links to
//!   it.

pub(super) mod distance;
mod kernels;
pub(super) mod linking;
pub(super) mod nearest;
mod node;
pub(super) mod saved;

use std::borrow::Cow;

use hashbrown::HashTable;
use roaring::RoaringBitmap;

use super::index::slab::{Lists, Slab};
use super::schema::field::VectorOptions;
use crate::types::keyed_hash::keyed_hash;
use node::Node;

/// The progress of a pass over all nodes that removes the dead ones.
#[derive(Clone, Default)]
struct Sweep {
    doomed: RoaringBitmap,
    next: u32,
    /// The nodes seen so far that have an incoming link in the lowest layer.
    reached: RoaringBitmap,
}

#[derive(Clone)]
pub(in crate::search) struct Vectors {
    options: VectorOptions,
    nodes: Slab<Node>,
    /// Finds a node by its vector. Excludes the nodes that a sweep is removing.
    by_content: HashTable<u32>,
    pub(in crate::search) of_documents: Lists<u32>,
    /// The nodes waiting to be linked, including linked nodes that have lost too many links.
    unlinked: RoaringBitmap,
    dead: RoaringBitmap,
    /// The entry point of searches: a node in the highest layer.
    entry: Option<u32>,
    sweep: Option<Sweep>,
}

impl Vectors {
    pub(in crate::search) fn new(options: VectorOptions) -> Self {
        let (nodes, by_content, of_documents, unlinked, dead) = Default::default();
        Self { options, nodes, by_content, of_documents, unlinked, dead, entry: None, sweep: None }
    }

    /// Replaces the vectors of a document. They must already be validated.
    pub(in crate::search) fn set(&mut self, document: u32, vectors: &[Cow<'_, [u8]>]) {
        let mut new = Vec::from_iter(vectors.iter().map(|bytes| self.node_of(bytes)));
        new.sort_unstable();
        new.dedup();
        if new == self.of_documents.get(document) {
            return;
        }
        for &node in &new {
            self.nodes[node].documents.insert(document);
            // Relink a revived node, because nodes added while it was dead have no links to it.
            if self.dead.remove(node) {
                self.unlinked.insert(node);
            }
        }
        for &node in self.of_documents.replace(document, &new).iter().filter(|it| new.binary_search(it).is_err()) {
            self.nodes[node].documents.remove(document);
            if self.nodes[node].is_alive() {
                continue;
            }
            self.unlinked.remove(node);
            if self.nodes[node].layers() > 0 {
                self.dead.insert(node);
            } else {
                self.remove_from_content_table(node);
                self.nodes.remove(node);
            }
        }
    }

    fn node_of(&mut self, bytes: &[u8]) -> u32 {
        let hash = keyed_hash(bytes);
        if let Some(&node) = self.by_content.find(hash, |&node| *self.nodes[node].vector.bytes == *bytes) {
            return node;
        }
        let node = self.nodes.insert(Node::new(self.options.space.vector(bytes), hash));
        self.by_content.insert_unique(hash, node, |&other| self.nodes[other].hash);
        self.unlinked.insert(node);
        node
    }

    fn remove_from_content_table(&mut self, node: u32) {
        if let Ok(entry) = self.by_content.find_entry(self.nodes[node].hash, |&other| other == node) {
            entry.remove();
        }
        if self.by_content.len() < self.by_content.capacity() / 8 {
            self.by_content.shrink_to_fit(|&other| self.nodes[other].hash);
        }
    }

    /// Returns the number of distinct vectors that are in use.
    fn len(&self) -> usize {
        self.by_content.len() - self.dead.len() as usize
    }

    pub(in crate::search) fn unlinked(&self) -> u64 {
        if self.options.has_graph { self.unlinked.len() } else { 0 }
    }

    /// Estimates the memory used by the live vectors.
    pub(in crate::search) fn bytes(&self) -> usize {
        const TABLE_BYTES: usize = 8;
        let link_bytes = if self.options.has_graph { 2 * self.options.links * size_of::<u32>() } else { 0 };
        self.len() * (self.options.space.vector_bytes() + size_of::<Node>() + TABLE_BYTES + link_bytes)
            + self.of_documents.bytes
    }
}
