//! Inserts nodes into the graph and removes dead ones. Planning an edit is slow, but only reads the graph, so queries
//! can continue. Applying it is quick, except at the start and the end of a sweep.

use roaring::RoaringBitmap;

use super::node::Near;
use super::{Sweep, Vectors};

/// A sweep starts once there is more than one dead node per this many live ones.
const LIVE_PER_DEAD: u64 = 10;
const SWEPT_PER_STEP: u32 = 32;
const LAYERS_MAX: usize = 16;

/// A node, a layer, and the node's new links in that layer.
type Links = (u32, usize, Vec<u32>);

pub(in crate::search) enum Edit {
    Link(u32, Vec<Links>),
    BeginSweep,
    Sweep(Vec<Links>),
}

impl Vectors {
    fn is_due_for_sweep(&self) -> bool {
        self.dead.len() * LIVE_PER_DEAD > self.len() as u64
    }

    pub(in crate::search) fn has_work(&self) -> bool {
        self.unlinked() > 0 || self.sweep.is_some() || self.is_due_for_sweep()
    }

    pub(in crate::search) fn plan(&self) -> Option<Edit> {
        match &self.sweep {
            Some(Sweep { doomed, next, .. }) => {
                let nodes = (*next..self.nodes.end().min(next + SWEPT_PER_STEP)).filter(|&it| !doomed.contains(it));
                let layers = nodes.flat_map(|node| (0..self.nodes[node].layers()).map(move |layer| (node, layer)));
                Some(Edit::Sweep(
                    layers.map(|(node, layer)| (node, layer, self.repaired(node, layer, doomed))).collect(),
                ))
            }
            None if self.is_due_for_sweep() => Some(Edit::BeginSweep),
            None => self.unlinked.min().map(|node| Edit::Link(node, self.links_for(node))),
        }
    }

    pub(in crate::search) fn apply(&mut self, edit: Edit) {
        if let Edit::Link(_, all) | Edit::Sweep(all) = &edit {
            all.iter().for_each(|(node, layer, links)| self.nodes[*node].set_links(*layer, links));
        }
        match edit {
            Edit::Link(node, _) => {
                self.unlinked.remove(node);
                self.entry = [Some(node), self.entry].into_iter().flatten().max_by_key(|&it| self.nodes[it].layers());
            }
            Edit::BeginSweep => self.begin_sweep(),
            Edit::Sweep(all) => {
                let Some(mut sweep) = self.sweep.take() else { return };
                sweep.reached.extend(all.iter().filter(|links| links.1 == 0).flat_map(|links| &links.2));
                sweep.next += SWEPT_PER_STEP;
                if sweep.next < self.nodes.end() { self.sweep = Some(sweep) } else { self.end_sweep(&sweep) }
            }
        }
    }

    fn links_max(&self, layer: usize) -> usize {
        self.options.links * if layer == 0 { 2 } else { 1 }
    }

    /// Computes the links of a node, and the updated links of its new neighbors.
    fn links_for(&self, number: u32) -> Vec<Links> {
        let (node, mut all) = (&self.nodes[number], Vec::new());
        // Derive the node's top layer from its hash, so that each layer has 1/M of the nodes of the layer below.
        let drawn = (u64::MAX / node.hash.max(1)).ilog(self.options.links as u64) as usize;
        let top = node.layers().checked_sub(1).unwrap_or(drawn.min(LAYERS_MAX - 1));
        let mut start = self.descend(&node.vector, top);
        for layer in (0..=top).rev() {
            let wanted = (self.options.ef_construction.max(self.options.links), None);
            let from = start.filter(|start| layer < self.nodes[start.1].layers());
            let found = from.and_then(|from| self.walk(&node.vector, (from, layer), wanted, &mut |_| true));
            let mut found = found.unwrap_or_default();
            found.retain(|near| near.1 != number);
            start = found.first().copied().or(start);
            let chosen = self.select_neighbors(Vec::new(), &found, self.options.links);
            for &other in chosen.iter().filter(|&&other| !self.nodes[other].links(layer).contains(&number)) {
                let mut links = [self.nodes[other].links(layer), &[number]].concat();
                if links.len() > self.links_max(layer) {
                    links = self.select_neighbors(Vec::new(), &self.by_distance(other, links), self.links_max(layer));
                }
                all.push((other, layer, links));
            }
            // Keep the old links of a relinked node, because it may be the only path to those neighbors.
            let old = node.links(layer).iter().filter(|it| !chosen.contains(it));
            all.push((number, layer, chosen.iter().chain(old).take(self.links_max(layer)).copied().collect()));
        }
        all
    }

    fn by_distance(&self, from: u32, mut nodes: Vec<u32>) -> Vec<Near> {
        nodes.sort_unstable();
        nodes.dedup();
        let mut sorted = Vec::from_iter(nodes.into_iter().map(|node| self.near(&self.nodes[from].vector, node)));
        sorted.sort_unstable();
        sorted
    }

    /// Extends `chosen` to at most `count` nodes with HNSW's neighbor heuristic. A candidate is skipped if it is closer
    /// to a chosen node than to the base node, so that links point in different directions.
    fn select_neighbors(&self, mut chosen: Vec<u32>, candidates: &[Near], count: usize) -> Vec<u32> {
        for &Near(distance, node) in candidates {
            if chosen.len() < count && chosen.iter().all(|&it| self.near(&self.nodes[node].vector, it).0 >= distance) {
                chosen.push(node);
            }
        }
        chosen
    }

    /// Returns a node's links, with those to `doomed` nodes replaced by links to their neighbors where possible.
    fn repaired(&self, node: u32, layer: usize, doomed: &RoaringBitmap) -> Vec<u32> {
        let links = self.nodes[node].links(layer);
        let (lost, kept): (Vec<u32>, Vec<u32>) = links.iter().partition(|&&link| doomed.contains(link));
        let beyond = lost.iter().flat_map(|&link| self.nodes[link].links(layer)).copied();
        let candidates = beyond.filter(|it| *it != node && self.nodes[*it].is_alive() && !kept.contains(it));
        let candidates = self.by_distance(node, candidates.collect());
        let mut chosen = self.select_neighbors(kept, &candidates, links.len());
        for Near(_, other) in candidates {
            if chosen.len() < links.len() && !chosen.contains(&other) {
                chosen.push(other);
            }
        }
        chosen
    }

    fn begin_sweep(&mut self) {
        let linked = self.len() as u64 - self.unlinked.len();
        let sweep = Sweep { doomed: std::mem::take(&mut self.dead), ..Sweep::default() };
        sweep.doomed.iter().for_each(|node| self.remove_from_content_table(node));
        if sweep.doomed.len() <= 2 * linked {
            self.sweep = Some(sweep);
            return;
        }
        // Too few live nodes remain to repair the graph, so drop all links and rebuild it.
        (0..self.nodes.end()).for_each(|node| self.nodes[node].links = Box::default());
        self.end_sweep(&sweep);
    }

    fn end_sweep(&mut self, sweep: &Sweep) {
        sweep.doomed.iter().for_each(|node| self.nodes.remove(node));
        self.relink_unreached(&sweep.reached);
    }

    /// Chooses a new entry point, and queues for relinking the nodes without in-links or out-links in the lowest layer.
    pub(super) fn relink_unreached(&mut self, reached: &RoaringBitmap) {
        let (nodes, all) = (&self.nodes, 0..self.nodes.end());
        let linked = all.clone().filter(|&node| nodes[node].layers() > 0);
        self.entry = linked.max_by_key(|&node| (!nodes[node].links(0).is_empty(), nodes[node].layers()));
        let is_cut_off = |node: u32| !reached.contains(node) || nodes[node].links(0).is_empty();
        self.unlinked.extend(all.filter(|&node| nodes[node].is_alive() && is_cut_off(node)));
    }
}
