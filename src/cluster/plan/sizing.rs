//! Chooses the number of shards from current measurements. See `docs/internals/resharding.md`.
//!
//! A split spreads data and load, but makes each multi-slot request several times as expensive. So with much multi-slot
//! traffic, only a lack of space causes a split. A merge requires the figures to be below half of their thresholds (for
//! space, only if the data is spread over the nodes), and waits longer each time a change turns out to have followed a
//! cycle in the load.

#[cfg(test)]
mod tests;

use super::balance::DATA_AGE;
use super::demand::{Persistence, SATURATED};
use super::shards::fewest_shards;
use crate::cluster::metadata::records::{Choice, Split, SplitCause};
use crate::limits::SHARDS_MAX;

/// If a larger share of the requests cross slots, a split costs more than it gains.
pub(in crate::cluster) const CROSSING_MAX: f64 = 0.1;
/// A node that uses a larger fraction of its memory or disk needs relief.
pub(in crate::cluster) const FULLNESS_MAX: f64 = 0.6;
/// If every node holds all data, a merge may fill the nodes up to this fraction, or completely if they evict keys.
const MERGED_FULLNESS_MAX: f64 = 0.9;
/// If one shard's writes use more cores than this, a split is due.
const WRITES_MAX: f64 = 0.5;
/// The default number of load-average half-lives for which the condition for a merge must last.
const MERGE_AGE: u32 = 10;
/// A change that lasts this many load-average half-lives, two weeks by default, is not part of a cycle. Also caps
/// the waits that `learn` sets.
const CYCLE_MAX: u32 = 14 * 24 * 60;

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::cluster) struct Load {
    pub(in crate::cluster) machines: usize,
    /// The most shards that the cores can support.
    pub(in crate::cluster) shards_by_cores: usize,
    /// The fewest shards that keep the mean size within `cluster-shard-max-bytes`.
    pub(in crate::cluster) shards_by_size: usize,
    /// The cores that the busiest shard's writes use, excluding its busiest slot, which no split can divide.
    pub(in crate::cluster) writes: f64,
    /// Whether clients saturate the CPU of a node that leads a shard.
    pub(in crate::cluster) is_leader_saturated: bool,
    /// The sum over all nodes of the fraction of their cores in use.
    pub(in crate::cluster) cpu: f64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::cluster) struct Facts {
    pub(in crate::cluster) nodes: usize,
    pub(in crate::cluster) replicas: usize,
    pub(in crate::cluster) shards: usize,
    /// The share of recent requests that cross slots; `None` without traffic.
    pub(in crate::cluster) crossing: Option<f64>,
    /// The largest fraction of any node's memory or disk that is in use.
    pub(in crate::cluster) fullness: f64,
    /// The part of `fullness` that the data accounts for. The rest may be transient.
    pub(in crate::cluster) data_fullness: f64,
    /// Whether every node is a cache that evicts keys.
    pub(in crate::cluster) evicts: bool,
    /// The largest fraction of the shards that one node holds.
    pub(in crate::cluster) held: f64,
    /// The total data size, in units of `cluster-shard-max-bytes`.
    pub(in crate::cluster) size: f64,
    /// `None` unless the balancer is running.
    pub(in crate::cluster) load: Option<Load>,
    pub(in crate::cluster) now_ms: i64,
    pub(in crate::cluster) half_life_ms: i64,
}

fn split(shards: usize, cause: SplitCause) -> Split {
    Split { shards: shards.min(SHARDS_MAX), cause }
}

impl Facts {
    fn crosses(&self) -> bool {
        self.crossing.is_some_and(|share| share > CROSSING_MAX)
    }

    /// Returns whether the replicas of this many shards divide evenly among the nodes.
    fn is_even(&self, shards: usize) -> bool {
        self.nodes <= self.replicas || (shards * self.replicas).is_multiple_of(self.nodes)
    }

    /// If `fullness` is too high, returns a split into the fewest shards that give all nodes equal shares.
    fn split_for_room(&self, fullness: f64) -> Option<Split> {
        let shards = (self.shards..=SHARDS_MAX).find(|&shards| self.is_even(shards))?;
        (fullness > FULLNESS_MAX && shards > self.shards).then(|| split(shards, SplitCause::Room))
    }

    fn split_for_nodes(&self) -> Option<Split> {
        let shards = fewest_shards(self.nodes, self.replicas);
        (shards > self.shards).then(|| split(shards, SplitCause::Nodes))
    }

    fn split_for_load(&self) -> Option<Split> {
        let (load, nodes) = (self.load?, self.nodes.max(1));
        let more = |least: usize| least.max(2 * self.shards).next_multiple_of(nodes);
        let wanted = if load.shards_by_size > self.shards {
            split(more(load.shards_by_size), SplitCause::Size)
        } else if load.writes > WRITES_MAX {
            split(more(0).min(load.shards_by_cores), SplitCause::Writes)
        } else if load.is_leader_saturated && load.machines > 1 {
            split(nodes, SplitCause::LeaderCpu)
        } else {
            return None;
        };
        (wanted.shards > self.shards).then_some(wanted)
    }

    /// Returns whether the nodes have space for a merge into this many shards. Allows for one node holding more than
    /// its share until the replicas are rebalanced.
    fn has_room_for(&self, shards: usize) -> bool {
        if self.nodes <= self.replicas {
            return self.evicts || self.fullness <= self.held * MERGED_FULLNESS_MAX;
        }
        let held = (shards * self.replicas).div_ceil(self.nodes) as f64 / shards as f64;
        self.fullness * held.max(0.5) <= self.held * FULLNESS_MAX / 2.0
    }

    /// Returns the fewest shards to which the cluster could merge, and the cause that requires that many.
    fn needed(&self, cause: Option<SplitCause>) -> (usize, Option<SplitCause>) {
        let nodes = self.nodes.max(1);
        let for_all_leaders =
            |shards: f64| if shards > 1.0 { (shards.ceil() as usize).next_multiple_of(nodes) } else { 1 };
        // Without load measurements, keep a split that was made for load.
        let by_load = |kind, shards: &dyn Fn(Load) -> usize| {
            (self.load.map_or(if cause == Some(kind) { self.shards } else { 1 }, shards), kind)
        };
        let is_busy = |load: Load| load.machines > 1 && load.cpu > SATURATED / 2.0;
        let needs = [
            by_load(SplitCause::LeaderCpu, &|load| if is_busy(load) { nodes } else { 1 }),
            by_load(SplitCause::Writes, &|load| for_all_leaders(2.0 * load.writes * self.shards as f64 / WRITES_MAX)),
            (for_all_leaders(2.0 * self.size), SplitCause::Size),
            ((1..self.shards).find(|&shards| self.has_room_for(shards)).unwrap_or(self.shards), SplitCause::Room),
            (if self.crosses() { 1 } else { fewest_shards(nodes, self.replicas) }, SplitCause::Nodes),
        ];
        let most = needs.into_iter().map(|(shards, cause)| (shards.min(self.shards), cause)).max_by_key(|need| need.0);
        most.filter(|need| need.0 > 1).map_or((1, None), |(shards, cause)| (shards, Some(cause)))
    }

    /// Makes the immediate decisions: after nodes were added or removed, and when a node runs out of space.
    pub(in crate::cluster) fn decide_now(&self, before: Choice) -> Choice {
        let mut choice = Choice { shards: self.shards, nodes: self.nodes, ..before };
        let spread = self.split_for_nodes().filter(|_| self.nodes > before.nodes);
        if self.nodes < before.nodes {
            (choice.shards, choice.cause) = self.needed(before.cause);
        }
        let merged = Self { shards: choice.shards, ..*self };
        if self.nodes != before.nodes {
            choice.withheld = merged.split_for_nodes().filter(|_| self.crosses());
        }
        let for_room =
            merged.split_for_room(if self.nodes > before.nodes { self.fullness } else { self.data_fullness });
        if let Some(Split { shards, cause }) = spread.filter(|_| !self.crosses()).or(for_room) {
            (choice.shards, choice.cause, choice.withheld) = (shards, Some(cause), None);
        }
        if self.nodes == before.nodes { self.learn(before, choice) } else { Choice { last_change: None, ..choice } }
    }

    /// Records an automatic change in `choice`. If the change undoes the previous one, the wait before that one can
    /// repeat grows to about twice the time for which its conditions held. Of the two opposite changes, only the one
    /// that is not urgent is delayed: merging, or spreading over idle nodes.
    fn learn(&self, before: Choice, mut choice: Choice) -> Choice {
        if choice.shards == before.shards {
            return choice;
        }
        let is_merge = choice.shards < before.shards;
        let undone = before.last_change.filter(|&(_, was_merge)| was_merge != is_merge);
        let age = undone.and_then(|(at_ms, _)| u32::try_from((self.now_ms - at_ms) / self.half_life_ms.max(1)).ok());
        if let Some(age) = age.filter(|&age| age < CYCLE_MAX) {
            let longer = |age_min: u32| CYCLE_MAX.min(2 * (age + age_min.max(MERGE_AGE)));
            match (is_merge, if is_merge { before.cause } else { choice.cause } == Some(SplitCause::Nodes)) {
                (true, true) => choice.spread_age = longer(before.spread_age),
                (false, false) => choice.merge_age = longer(before.merge_age),
                _ => {}
            }
        }
        Choice { last_change: Some((self.now_ms, is_merge)), ..choice }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum DesiredChange {
    #[default]
    Stay,
    Split(Split),
    /// A split is due, but too many requests would cross shards, or there is no traffic to judge by.
    Withhold(Split),
    Merge,
}

/// Makes the decisions whose conditions must persist over several rounds.
#[derive(Default)]
pub(in crate::cluster) struct Sizer {
    wish: Persistence<DesiredChange>,
    /// The most shards needed in any round since the conditions for a merge began to hold, and the cause.
    needed: (usize, Option<SplitCause>),
}

impl Sizer {
    /// Processes a round that lasted `half_lives`, and returns the updated choice.
    pub(in crate::cluster) fn decide(&mut self, facts: &Facts, before: Choice, half_lives: f64) -> Choice {
        let needed = facts.needed(before.cause);
        // Spread the data onto empty nodes only if there is traffic to judge by, and very little of it crosses slots.
        let is_simple = facts.crossing.is_some_and(|share| share < CROSSING_MAX / 2.0);
        let wish = match (facts.split_for_load(), facts.split_for_nodes()) {
            _ if let Some(split) = facts.split_for_room(facts.fullness) => DesiredChange::Split(split),
            (Some(split), _) if !facts.crosses() => DesiredChange::Split(split),
            (None, Some(split)) if is_simple => DesiredChange::Split(split),
            _ if needed.0 < facts.shards => DesiredChange::Merge,
            (Some(split), _) | (None, Some(split)) => DesiredChange::Withhold(split),
            (None, None) => DesiredChange::Stay,
        };
        let lasted = self.wish.age(wish, half_lives);
        self.needed = if lasted > half_lives && self.needed.0 > needed.0 { self.needed } else { needed };
        let age_min = match wish {
            DesiredChange::Merge if before.cause == Some(SplitCause::Nodes) => MERGE_AGE,
            DesiredChange::Merge => before.merge_age.max(MERGE_AGE),
            DesiredChange::Split(Split { cause: SplitCause::Nodes, .. }) => before.spread_age.max(DATA_AGE as u32),
            _ => DATA_AGE as u32,
        };
        if lasted < f64::from(age_min) {
            return before;
        }
        let mut choice = Choice { withheld: None, ..before };
        match wish {
            DesiredChange::Stay => {}
            DesiredChange::Withhold(split) => choice.withheld = Some(split),
            DesiredChange::Split(Split { shards, cause }) => (choice.shards, choice.cause) = (shards, Some(cause)),
            DesiredChange::Merge => {
                (choice.shards, choice.cause) = self.needed;
                choice.withheld = Facts { shards: choice.shards, ..*facts }.split_for_nodes();
            }
        }
        if choice.shards != before.shards {
            *self = Self::default();
        }
        facts.learn(before, choice)
    }
}
