//! Evens out the nodes' load: first by exchanging leaders, then replicas, then by migrating slots. See
//! `docs/internals/resharding.md`.
//!
//! The [`Balancer`] keeps a moving average of each slot's load, and derives a node's load from these and the layout. So
//! a decision is reflected in the loads immediately, and the averages stay valid across the changes that they cause.
//!
//! # Invariants
//! - After a decision that relieves a node, the nodes that gain load stay below the former load of the relieved node.
//!   So under a steady load, no layout repeats.
//! - No decision changes the numbers of leaders and replicas in a way that the other planners would undo.
//! - A shard's busiest slot is not moved if it is hot, because it would only overload the next node.

mod exchanges;
mod layout;
mod model;
mod slots;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use super::leaders::plan_leaders;
use super::replicas::plan_moves;
use super::view::View;
use crate::cluster::metadata::records::Reason;
use crate::ordered::{IntoTree, VecMap};
use crate::types::{NodeId, SLOT_COUNT, ShardId};
use layout::Layout;
pub use model::{Action, HOT, Plan, Policy, SlotLoad, SlotSize};
pub(crate) use model::{Decision, OVERLOAD, Why};

/// How long a node must be overloaded before leaders change, in units of [`Policy::half_life_ms`].
pub(crate) const LEADERS_AGE: u64 = 2;
/// How long a node must be overloaded before data moves to relieve it, in units of [`Policy::half_life_ms`].
/// [`Balancer::plan_due`] also moves no data for size until the load has been observed for this long.
pub(crate) const DATA_AGE: u64 = 5;
/// How long a migration must keep failing before its source withdraws it, in units of [`Policy::half_life_ms`].
pub(crate) const WITHDRAWAL_AGE: u32 = 5;
/// The cooldown after the balancer changes a shard's leader, in units of [`Policy::half_life_ms`].
const LEADERS_COOLDOWN: u64 = 5;
/// Like `LEADERS_COOLDOWN`, after replicas or slots move. After a migration is withdrawn, it applies to all slots.
const DATA_COOLDOWN: u64 = 10;
/// If the latest total load is below this fraction of the average, the burst is over and no node counts as overloaded.
const BURST_OVER_FRACTION: f64 = 0.25;

/// The load averages and the cooldowns of recent decisions. Its clock is the sum of the observed intervals.
#[derive(Clone, Debug)]
pub struct Balancer {
    /// The last known size of each slot.
    pub sizes: Vec<SlotSize>,
    loads: Vec<SlotLoad>,
    /// The sum of the weights in the averages. It approaches 1.
    weight: f64,
    now_ms: u64,
    overloaded_since_ms: VecMap<NodeId, u64>,
    leaders_rest_until_ms: VecMap<ShardId, u64>,
    replicas_rest_until_ms: VecMap<ShardId, u64>,
    slots_rest_until_ms: Vec<u64>,
    /// The slots that the last plan migrates, each with its source.
    migrating: Vec<(u16, ShardId)>,
    /// No slots migrate before this time, because a migration was withdrawn.
    pause_until_ms: u64,
    /// `plan_due` moves no data before this time.
    next_budget_ms: u64,
}

impl Default for Balancer {
    fn default() -> Self {
        let slots = usize::from(SLOT_COUNT);
        Self {
            sizes: vec![SlotSize::default(); slots],
            loads: vec![SlotLoad::default(); slots],
            weight: 0.0,
            now_ms: 0,
            overloaded_since_ms: VecMap::new(),
            leaders_rest_until_ms: VecMap::new(),
            replicas_rest_until_ms: VecMap::new(),
            slots_rest_until_ms: vec![0; slots],
            migrating: Vec::new(),
            pause_until_ms: 0,
            next_budget_ms: 0,
        }
    }
}

impl Balancer {
    pub fn loads(&self) -> &[SlotLoad] {
        &self.loads
    }

    pub(crate) fn observed_ms(&self) -> u64 {
        self.now_ms
    }

    /// Returns the longest time for which a node has been overloaded, or `None` if no node is.
    pub(crate) fn overloaded_ms(&self) -> Option<u64> {
        self.overloaded_since_ms.values().min().map(|since_ms| self.now_ms - since_ms)
    }

    /// Updates the averages with one interval's load per slot, where `None` means not measured. `owners` holds each
    /// slot's shard. Returns the interval's weight in the averages.
    pub fn observe(
        &mut self,
        (view, owners): (&View, &[ShardId]),
        policy: &Policy,
        measured: &[Option<SlotLoad>],
        interval_ms: u64,
    ) -> f64 {
        let fresh = 1.0 - 0.5f64.powf(interval_ms.max(1) as f64 / policy.half_life_ms as f64);
        self.weight += fresh * (1.0 - self.weight);
        self.now_ms += interval_ms;
        let (weight, mut latest, mut usual) = (fresh / self.weight, 0.0, 0.0);
        for (average, load) in self.loads.iter_mut().zip(measured).filter_map(|(it, load)| Some((it, (*load)?))) {
            *average = *average * (1.0 - weight) + load * weight;
            (latest, usual) = (latest + load.leader, usual + average.leader);
        }
        let before = std::mem::take(&mut self.overloaded_since_ms);
        if latest >= BURST_OVER_FRACTION * usual {
            let layout = Layout::new(view, owners, (&self.loads, &self.sizes), policy);
            let since = |node| (node, before.get(&node).copied().unwrap_or(self.now_ms));
            self.overloaded_since_ms = layout.overloaded().map(since).collect();
        }
        weight
    }

    /// Returns whether [`Self::plan_due`] has any reason to act.
    pub(crate) fn is_due(&self, (view, owners): (&View, &[ShardId]), policy: &Policy) -> bool {
        self.overloaded_ms().is_some_and(|ms| ms >= LEADERS_AGE * policy.half_life_ms)
            || Layout::new(view, owners, (&self.loads, &self.sizes), policy).has_oversized_shard()
    }

    pub fn plan_due(&self, view: &View, owners: &[ShardId], policy: &Policy) -> Plan {
        let overloaded_for = |half_lives: u64| {
            let is_old = |since_ms: u64| self.now_ms - since_ms >= half_lives * policy.half_life_ms;
            self.overloaded_since_ms.iter().filter(|(_, since_ms)| is_old(**since_ms)).map(|(node, _)| *node).into_set()
        };
        let has_budget = self.now_ms >= self.next_budget_ms.max(DATA_AGE * policy.half_life_ms);
        let for_data = has_budget.then(|| overloaded_for(DATA_AGE));
        let layout = Layout::new(view, owners, (&self.loads, &self.sizes), policy);
        self.plan(view, layout, &overloaded_for(LEADERS_AGE), for_data.as_ref())
    }

    /// Plans for the current load, however briefly it has been observed.
    pub(crate) fn plan_now(&self, view: &View, owners: &[ShardId], policy: &Policy) -> Plan {
        let layout = Layout::new(view, owners, (&self.loads, &self.sizes), policy);
        let overloaded = layout.overloaded().into_set();
        self.plan(view, layout, &overloaded, Some(&overloaded))
    }

    /// Makes a plan. Leader changes are kept only if they relieve a node in `for_leaders`, and data moves for load only
    /// if they relieve one in `for_data`. If `for_data` is `None`, no data moves. A plan also relieves the other nodes
    /// above `AIM` where it can, so that none is left just below the threshold.
    fn plan(
        &self,
        view: &View,
        unchanged: Layout<'_>,
        for_leaders: &BTreeSet<NodeId>,
        for_data: Option<&BTreeSet<NodeId>>,
    ) -> Plan {
        let is_wanted = !for_leaders.is_empty() || (for_data.is_some() && unchanged.has_oversized_shard());
        if !is_wanted || !is_settled(view) {
            return unchanged.into_plan();
        }
        let is_free = |rests: &VecMap<ShardId, u64>, shard| rests.get(&shard).is_none_or(|ms| *ms <= self.now_ms);
        let slot_is_free = |slot: usize| self.slots_rest_until_ms[slot].max(self.pause_until_ms) <= self.now_ms;
        let mut layout = unchanged.clone();
        layout.exchange_leaders(&|shard| is_free(&self.leaders_rest_until_ms, shard));
        if !layout.relieves(for_leaders, &unchanged) {
            layout = unchanged;
        }
        let Some(for_data) = for_data else { return layout.into_plan() };
        // The leader exchanges may have been enough for some nodes.
        let for_data = layout.overloaded().filter(|node| for_data.contains(node)).into_set();
        let mut with_data = layout.clone();
        with_data.exchange_replicas(&|shard| is_free(&self.replicas_rest_until_ms, shard), &slot_is_free);
        with_data.migrate_for_load(&slot_is_free);
        if with_data.relieves(&for_data, &layout) {
            return with_data.into_plan();
        }
        layout.migrate_for_size(&slot_is_free);
        layout.into_plan()
    }

    /// Pauses all slot migrations if a migration of the last plan was withdrawn, that is, the ring assigns its slots to
    /// their source again. Other slots would fail in the same way.
    pub(crate) fn note_withdrawal(&mut self, owners: &[ShardId], policy: &Policy) {
        if self.migrating.iter().any(|(slot, source)| owners.get(usize::from(*slot)) == Some(source)) {
            self.migrating.clear();
            self.pause_until_ms = self.now_ms + DATA_COOLDOWN * policy.half_life_ms;
        }
    }

    /// Returns the remaining time of the pause after a withdrawal, if any.
    pub(crate) fn pause_left_ms(&self) -> Option<u64> {
        self.pause_until_ms.checked_sub(self.now_ms).filter(|left_ms| *left_ms > 0)
    }

    /// Records that a plan is being executed, and starts its cooldowns.
    pub fn note(&mut self, plan: &Plan, policy: &Policy) {
        let now_ms = self.now_ms;
        let after = |half_lives: u64| now_ms + half_lives * policy.half_life_ms;
        self.leaders_rest_until_ms.retain(|_, until_ms| *until_ms > now_ms);
        self.replicas_rest_until_ms.retain(|_, until_ms| *until_ms > now_ms);
        self.migrating.clear();
        for Decision { action, .. } in &plan.decisions {
            match action {
                Action::Lead { shard, .. } => {
                    self.leaders_rest_until_ms.insert(*shard, after(LEADERS_COOLDOWN));
                    continue;
                }
                Action::Move(planned) => {
                    self.replicas_rest_until_ms.insert(planned.shard, after(DATA_COOLDOWN));
                }
                Action::Migrate { source, slots, .. } => {
                    for slot in slots.iter().cloned().flatten() {
                        self.slots_rest_until_ms[usize::from(slot)] = after(DATA_COOLDOWN);
                        self.migrating.push((slot, *source));
                    }
                }
            }
            self.next_budget_ms = after(1);
        }
    }
}

/// Returns whether the other planners have no work that takes priority over balancing. Exchanges for size can take
/// hours in a large cluster, so they may run concurrently.
pub(crate) fn is_settled(view: &View) -> bool {
    plan_moves(view).iter().all(|planned| planned.reason == Reason::Size) && plan_leaders(view).is_empty()
}
