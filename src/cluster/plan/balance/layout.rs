//! The nodes and shards with their loads, after all decisions so far. Both are identified by position in the view.

use std::collections::BTreeSet;

use super::model::{AIM, Decision, OVERLOAD, Plan, Policy, SlotLoad, SlotSize};
use crate::cluster::plan::space::{Purpose, Space};
use crate::cluster::plan::view::{NodeView, ShardView, View};
use crate::ordered::IntoTree;
use crate::types::{NodeId, ShardId};

/// The smallest fraction of a node's load for which data is moved. Anything less is within the sampling noise.
pub(super) const RELIEF_MIN: f64 = 0.02;
/// Size differences below this are ignored.
pub(super) const SLACK_BYTES: u64 = 256 << 20;

#[derive(Clone)]
pub(super) struct Node<'a> {
    pub(super) id: NodeId,
    pub(super) view: &'a NodeView,
    /// The shards of which the node has a replica.
    pub(super) held: Vec<usize>,
    pub(super) load: f64,
    load_before: f64,
    /// The bytes that this plan may still send to the node.
    pub(super) budget_bytes: u64,
}

#[derive(Clone)]
pub(super) struct Shard {
    pub(super) id: ShardId,
    /// The shard's nodes, leader first.
    pub(super) replicas: Vec<usize>,
    /// The shard's slots before the plan, in ascending order.
    pub(super) slots: Vec<usize>,
    pub(super) busiest_slot: Option<usize>,
    pub(super) load: SlotLoad,
    pub(super) bytes: u64,
    /// The space that a node needs to receive a replica.
    pub(super) needs: Space,
    /// Whether a replica is moving or planned to move. The plan then makes no further change to the shard.
    pub(super) is_moving: bool,
}

impl Shard {
    /// Returns the part of a load in this shard that falls on one of its nodes.
    pub(super) fn share(&self, load: SlotLoad, node: usize) -> f64 {
        if self.is_led_by(node) { load.leader } else { load.follower }
    }

    pub(super) fn is_led_by(&self, node: usize) -> bool {
        self.replicas.first() == Some(&node)
    }
}

#[derive(Clone)]
pub(super) struct Layout<'a> {
    pub(super) nodes: Vec<Node<'a>>,
    pub(super) shards: Vec<Shard>,
    pub(super) loads: &'a [SlotLoad],
    pub(super) sizes: &'a [SlotSize],
    pub(super) mean: f64,
    /// The mean size of the shards that own slots.
    pub(super) mean_bytes: u64,
    pub(super) decisions: Vec<Decision>,
    /// The nodes that hold replicas and may lead, sorted by load. Non-negative floats sort like their bit patterns.
    ranks: BTreeSet<(u64, usize)>,
    load_min: f64,
}

impl<'a> Layout<'a> {
    pub(super) fn new(
        view: &'a View,
        owners: &[ShardId],
        (loads, sizes): (&'a [SlotLoad], &'a [SlotSize]),
        policy: &Policy,
    ) -> Self {
        let shard = |((&id, shard), replicas): ((_, &ShardView), _)| Shard {
            id,
            replicas,
            slots: Vec::new(),
            busiest_slot: None,
            load: SlotLoad::default(),
            bytes: 0,
            needs: shard.needs(Purpose::Optional),
            is_moving: shard.is_moving,
        };
        let mut shards: Vec<Shard> = view.shards.iter().zip(view.positions()).map(shard).collect();
        for (slot, owner) in owners.iter().enumerate() {
            let Ok(position) = shards.binary_search_by_key(owner, |shard| shard.id) else { continue };
            let shard = &mut shards[position];
            shard.slots.push(slot);
            (shard.load, shard.bytes) = (shard.load + loads[slot], shard.bytes + sizes[slot].bytes);
            if shard.busiest_slot.is_none_or(|busiest| loads[busiest].leader < loads[slot].leader) {
                shard.busiest_slot = Some(slot);
            }
        }
        let node = |(&id, view): (_, &'a NodeView)| {
            // Incoming data is on disk twice for a while: in the log or a copy, and in a snapshot or an engine.
            let budget_bytes = policy.budget_bytes.min(view.room.spare(Purpose::Optional).disk_bytes / 2);
            Node { id, view, held: Vec::new(), load: 0.0, load_before: 0.0, budget_bytes }
        };
        let mut nodes: Vec<Node<'a>> = view.nodes.iter().map(node).collect();
        for (position, shard) in shards.iter().enumerate() {
            for &node in &shard.replicas {
                nodes[node].held.push(position);
                nodes[node].load += shard.share(shard.load, node);
                nodes[node].load_before = nodes[node].load;
            }
        }
        let counted = nodes.iter().enumerate().filter(|(_, node)| node.view.may_lead && !node.held.is_empty());
        let ranks = counted.map(|(position, node)| (node.load.to_bits(), position)).into_set();
        let mean = ranks.iter().map(|&(_, node)| nodes[node].load).sum::<f64>() / ranks.len().max(1) as f64;
        let owning = shards.iter().filter(|shard| !shard.slots.is_empty()).count().max(1) as u64;
        let mean_bytes = shards.iter().map(|shard| shard.bytes).sum::<u64>() / owning;
        // No node counts as overloaded while the leaders are placed near the clients: that load is uneven on purpose.
        let load_min = if view.nodes.values().any(|node| node.has_clients) { f64::INFINITY } else { policy.load_min };
        Self { nodes, shards, loads, sizes, mean, mean_bytes, decisions: Vec::new(), ranks, load_min }
    }

    pub(super) fn coolest_first(&self) -> impl DoubleEndedIterator<Item = usize> {
        self.ranks.iter().map(|&(_, node)| node)
    }

    pub(super) fn add_load(&mut self, node: usize, change: f64) {
        let load = &mut self.nodes[node].load;
        let is_ranked = self.ranks.remove(&(load.to_bits(), node));
        *load = if *load + change > 0.0 { *load + change } else { 0.0 };
        if is_ranked {
            self.ranks.insert((load.to_bits(), node));
        }
    }

    pub(super) fn led_by(&self, node: usize) -> impl Iterator<Item = usize> {
        self.nodes[node].held.iter().copied().filter(move |&shard| self.shards[shard].is_led_by(node))
    }

    /// The lowest load that a node can be expected to reach: the mean, or its busiest slot's load if that is higher.
    fn fair_load(&self, node: usize) -> f64 {
        let held = self.nodes[node].held.iter().map(|&shard| &self.shards[shard]);
        held.filter_map(|shard| Some(shard.share(self.loads[shard.busiest_slot?], node))).fold(self.mean, f64::max)
    }

    pub(super) fn is_above_aim(&self, node: usize) -> bool {
        self.nodes[node].load > AIM * self.fair_load(node)
    }

    /// Returns the most load that a node may be given without needing relief itself.
    pub(super) fn ceiling(&self) -> f64 {
        (AIM * self.mean).max(self.load_min / OVERLOAD)
    }

    pub(super) fn overloaded(&self) -> impl Iterator<Item = NodeId> {
        let limit = |node: usize| (OVERLOAD * self.fair_load(node)).max(self.load_min);
        self.coolest_first().filter(move |&node| self.nodes[node].load > limit(node)).map(|node| self.nodes[node].id)
    }

    /// Calls `relieve` for the busiest node above `AIM`, repeatedly. Skips a node once `relieve` returns `false`.
    pub(super) fn relieve_all(&mut self, mut relieve: impl FnMut(&mut Self, usize) -> bool) {
        let mut is_done = vec![false; self.nodes.len()];
        loop {
            let Some(node) = self.coolest_first().rev().find(|&node| !is_done[node]) else { return };
            if self.nodes[node].load <= AIM * self.mean {
                return;
            }
            is_done[node] = !self.is_above_aim(node) || !relieve(self, node);
        }
    }

    /// Returns whether any of `nodes` has significantly less load here than in `other`.
    pub(super) fn relieves(&self, nodes: &BTreeSet<NodeId>, other: &Self) -> bool {
        let mut pairs = self.nodes.iter().zip(&other.nodes);
        pairs.any(|(now, before)| nodes.contains(&now.id) && now.load <= (1.0 - RELIEF_MIN) * before.load)
    }

    pub(super) fn into_plan(self) -> Plan {
        let loads = self.nodes.iter().map(|node| (node.id, [node.load_before, node.load])).into_map();
        Plan { decisions: self.decisions, loads, mean: self.mean }
    }
}
