//! Plans which replica of each shard leads: equal counts first, then equal load.

use std::collections::BTreeSet;

use super::paths::{Shift, augmenting_path};
use super::view::View;
use crate::types::{NodeId, ShardId};

/// The least by which an exchange of leaders relieves the busiest node, in operations a second.
const RELIEF_MIN: u64 = 1000;
/// The same as a part of that node's load.
const RELIEF_DIVISOR: u64 = 5;

/// The shards that another than their first replica should lead.
pub fn plan_leaders(view: &View) -> Vec<(ShardId, NodeId)> {
    let may_lead: Vec<bool> = view.nodes.values().map(|node| node.may_lead).collect();
    let replicas = view.positions();
    let able = |nodes: &Vec<usize>| nodes.iter().copied().filter(|&node| may_lead[node]).collect();
    let mut leaders =
        Leaders { candidates: replicas.iter().map(able).collect(), led: vec![BTreeSet::new(); may_lead.len()] };
    let (kept, open): (Vec<usize>, Vec<usize>) =
        (0..replicas.len()).partition(|&shard| replicas[shard].first().is_some_and(|&first| may_lead[first]));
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
    let loads: Vec<u64> = view.shards.values().map(|shard| shard.load).collect();
    if let Some((there, back)) = leaders.best_exchange(&loads) {
        [there].into_iter().chain(back).for_each(|shift| leaders.apply(shift));
    }
    let shards: Vec<ShardId> = view.shards.keys().copied().collect();
    let mut changes = Vec::new();
    for (node, (id, led)) in view.nodes.keys().zip(&leaders.led).enumerate() {
        changes.extend(led.iter().filter(|&&shard| replicas[shard][0] != node).map(|&shard| (shards[shard], *id)));
    }
    changes
}

struct Leaders {
    /// By shard, the nodes that may lead it.
    candidates: Vec<Vec<usize>>,
    /// By node, the shards that it is to lead.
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

    /// A shard that the busiest node hands over, and a quieter one that it gets unless the other node leads fewer.
    fn best_exchange(&self, loads: &[u64]) -> Option<(Shift, Option<Shift>)> {
        let sums: Vec<u64> = self.led.iter().map(|led| led.iter().map(|&shard| loads[shard]).sum()).collect();
        let busy = (0..sums.len()).max_by_key(|&node| sums[node])?;
        let relief_min = RELIEF_MIN.max(sums[busy] / RELIEF_DIVISOR);
        let pairs = self.shifts_from(busy).filter(|there| loads[there.shard] >= relief_min).flat_map(|there| {
            let nothing = (self.led[there.to].len() < self.led[busy].len()).then_some(None);
            let returns = self.shifts_from(there.to).filter(move |back| back.to == busy).map(Some);
            returns.chain(nothing).map(move |back| (there, back))
        });
        let relief = |(there, back): &(Shift, Option<Shift>)| {
            let moved = loads[there.shard].saturating_sub(back.map_or(0, |back| loads[back.shard]));
            moved.min((sums[busy] - sums[there.to]).saturating_sub(moved))
        };
        pairs.max_by_key(relief).filter(|pair| relief(pair) >= relief_min)
    }
}
