//! Chooses each shard's preferred leader. Every node leads about the same number of shards, unless one node or site has
//! most of the clients. `balance` takes load into account.

use std::collections::BTreeSet;

use super::paths::{Shift, augmenting_path};
use super::view::View;
use crate::types::{NodeId, ShardId};

/// Returns the shards whose preferred leader should change, with the new leader.
pub fn plan_leaders(view: &View) -> Vec<(ShardId, NodeId)> {
    let may_lead: Vec<bool> = view.nodes.values().map(|node| node.may_lead).collect();
    let replicas = view.positions();
    let has_clients: Vec<bool> = view.nodes.values().map(|node| node.has_clients && node.may_lead).collect();
    let able = |nodes: &Vec<usize>| {
        let is_able = if nodes.iter().any(|&node| has_clients[node]) { &has_clients } else { &may_lead };
        nodes.iter().copied().filter(|&node| is_able[node]).collect()
    };
    let mut leaders =
        Leaders { candidates: replicas.iter().map(able).collect(), led: vec![BTreeSet::new(); may_lead.len()] };
    let (kept, open): (Vec<usize>, Vec<usize>) = (0..replicas.len())
        .partition(|&shard| replicas[shard].first().is_some_and(|first| leaders.candidates[shard].contains(first)));
    for shard in kept {
        leaders.led[replicas[shard][0]].insert(shard);
    }
    for shard in open {
        if let Some(&node) = leaders.candidates[shard].iter().min_by_key(|&&node| leaders.led[node].len()) {
            leaders.led[node].insert(shard);
        }
    }
    loop {
        let counts: Vec<_> = leaders.led.iter().zip(&may_lead).map(|(led, may)| may.then_some(led.len())).collect();
        let Some(path) = augmenting_path(&counts, |node| leaders.shifts_from(node).collect()) else { break };
        path.into_iter().for_each(|shift| leaders.apply(shift));
    }
    let shards: Vec<ShardId> = view.shards.keys().copied().collect();
    let mut changes = Vec::new();
    for (node, (id, led)) in view.nodes.keys().zip(&leaders.led).enumerate() {
        changes.extend(led.iter().filter(|&&shard| replicas[shard][0] != node).map(|&shard| (shards[shard], *id)));
    }
    changes
}

struct Leaders {
    /// For each shard, the nodes that may lead it.
    candidates: Vec<Vec<usize>>,
    /// For each node, the shards that it should lead.
    led: Vec<BTreeSet<usize>>,
}

impl Leaders {
    fn shifts_from(&self, from: usize) -> impl Iterator<Item = Shift> {
        let of_shard = move |&shard: &usize| self.candidates[shard].iter().map(move |&to| Shift { shard, from, to });
        self.led[from].iter().flat_map(of_shard).filter(move |shift| shift.to != from)
    }

    fn apply(&mut self, Shift { shard, from, to }: Shift) {
        self.led[from].remove(&shard);
        self.led[to].insert(shard);
    }
}
