//! The saved form of a graph. It omits the vectors, which are in the store, and identifies each by its hash.

use hashbrown::HashMap;
use roaring::RoaringBitmap;
use twox_hash::XxHash3_64;

use super::Vectors;
use super::node::END;

/// The hash and links of each node, indexed by node number.
pub(in crate::search) type SavedGraph = Vec<(u64, Box<[u32]>)>;

impl Vectors {
    /// Returns a hash of the node's vector that, unlike `Node::hash`, is the same in every process.
    fn stable_hash(&self, node: u32) -> u64 {
        XxHash3_64::oneshot(&self.nodes[node].vector.bytes)
    }

    pub(in crate::search) fn save(&self) -> SavedGraph {
        let saved = |node| {
            let is_linked = self.nodes[node].is_alive() && !self.unlinked.contains(node);
            if is_linked { (self.stable_hash(node), self.nodes[node].links.clone()) } else { Default::default() }
        };
        (0..if self.options.has_graph { self.nodes.end() } else { 0 }).map(saved).collect()
    }

    /// Restores the saved links, dropping those to vectors that no longer exist. A node that loses about a third or
    /// more of its links is relinked.
    pub(in crate::search) fn load(&mut self, graph: SavedGraph) {
        let mut by_hash: HashMap<u64, u32> = self.unlinked.iter().map(|node| (self.stable_hash(node), node)).collect();
        let current = |(hash, links): &(u64, Box<[u32]>)| by_hash.remove(hash).filter(|_| links.last() == Some(&END));
        let (numbers, mut reached) = (Vec::from_iter(graph.iter().map(current)), RoaringBitmap::new());
        for (node, (_, links)) in numbers.iter().zip(graph) {
            let Some(node) = *node else { continue };
            let renumbered = |&link: &u32| if link == END { Some(END) } else { *numbers.get(link as usize)? };
            self.nodes[node].links = links.iter().filter_map(renumbered).collect();
            reached.extend(self.nodes[node].links(0));
            if 3 * self.nodes[node].links.len() > 2 * links.len() {
                self.unlinked.remove(node);
            }
        }
        self.relink_unreached(&reached);
    }
}
