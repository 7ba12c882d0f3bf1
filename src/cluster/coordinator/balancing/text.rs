//! Formats loads and balancing plans for operators.

use crate::cluster::coordinator::progress::describe_move;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::plan::balance::{
    Action, DATA_AGE, Decision, LEADERS_AGE, OVERLOAD, Plan, Policy, SlotLoad, SlotSize, Why,
};
use crate::cluster::plan::evidence::Evidence;
use crate::ordered::{ColdSort, VecMap};
use crate::shard::Claim;
use crate::types::human::{self, table};
use crate::types::{NodeId, ShardId, Slot};

/// The most slot ranges listed for one decision.
const RANGES_MAX: usize = 4;
const SLOTS_MAX: usize = 5;

#[derive(Clone, Copy, Default)]
struct Sums {
    slots: u64,
    keys: u64,
    bytes: u64,
    load: SlotLoad,
}

impl Sums {
    fn and(self, other: Self) -> Self {
        let (slots, keys, bytes) = (self.slots + other.slots, self.keys + other.keys, self.bytes + other.bytes);
        Self { slots, keys, bytes, load: self.load + other.load }
    }

    fn row(self, name: String, detail: String) -> [String; 6] {
        let Self { keys, bytes, load, .. } = self;
        [name, detail, keys.to_string(), human::bytes(bytes), format!("{:.0}", load.operations), percent(load.leader)]
    }
}

fn percent(part: f64) -> String {
    format!("{:.1} %", part * 100.0)
}

fn over_mean(plan: &Plan, node: NodeId, when: usize) -> f64 {
    plan.loads.get(&node).filter(|_| plan.mean > 0.0).map_or(1.0, |loads| loads[when] / plan.mean)
}

pub(super) fn decision(state: &ClusterState, plan: &Plan, Decision { action, why, bytes }: &Decision) -> String {
    let what = match action {
        Action::Lead { shard, to } => format!("shard {}: {} becomes its leader", shard.0, state.address(*to)),
        Action::Move(planned) => format!("{}, {}", describe_move(state, planned), human::bytes(*bytes)),
        Action::Migrate { source, target, slots } => {
            let named = slots.iter().take(RANGES_MAX).map(|range| match range.len() {
                1 => range.start().to_string(),
                _ => format!("{}-{}", range.start(), range.end()),
            });
            let named: Vec<String> = named.chain((slots.len() > RANGES_MAX).then(|| "…".to_owned())).collect();
            let (count, bytes) = (slots.iter().map(|range| range.len()).sum::<usize>(), human::bytes(*bytes));
            format!("shard {}: {count} of its slots ({}) go to shard {}, {bytes}", source.0, named.join(", "), target.0)
        }
    };
    match why {
        Why::Load(node) => {
            format!(
                "{what}; this relieves {}, which has {:.2} times the mean load",
                state.address(*node),
                over_mean(plan, *node, 0)
            )
        }
        Why::Size => format!("{what}; it has much more data than the others"),
    }
}

/// Formats tables of the nodes, shards and busiest slots, followed by the hot keys and the decisions.
pub(super) fn describe(state: &ClusterState, evidence: &Evidence, plan: &Plan, policy: &Policy) -> String {
    let of_slot = |((slot, claim), (load, size)): ((Slot, Claim), (&SlotLoad, &SlotSize))| {
        (slot.0, claim.owner, Sums { slots: 1, keys: size.keys, bytes: size.bytes, load: *load })
    };
    let figures = evidence.balancer.loads().iter().zip(&evidence.balancer.sizes);
    let mut slots: Vec<_> = state.owners.iter().zip(figures).map(of_slot).collect();
    let mut shards = VecMap::<ShardId, Sums>::new();
    for &(_, owner, sums) in &slots {
        shards.entry(owner).and_modify(|all| *all = all.and(sums)).or_insert(sums);
    }
    let node_row = |(&node, loads): (&NodeId, &[f64; 2])| {
        let sum = |all: Sums, shard: ShardId| all.and(shards.get(&shard).copied().unwrap_or_default());
        let held = state.held_by(node).fold(Sums::default(), sum);
        let led = state.held_by(node).filter(|shard| state.shards[shard].replicas.first() == Some(&node));
        [
            state.address(node),
            held.keys.to_string(),
            human::bytes(held.bytes),
            format!("{:.0}", led.fold(Sums::default(), sum).load.operations),
            evidence.cpu(node).map_or_else(|| "-".to_owned(), percent),
            percent(loads[0]),
            format!("{:.2}", over_mean(plan, node, 0)),
            format!("{:.2}", over_mean(plan, node, 1)),
        ]
    };
    let mut nodes: Vec<_> = plan.loads.iter().map(node_row).collect();
    nodes.cold_sort();
    slots.cold_sort_by(|(.., one), (.., other)| other.load.leader.total_cmp(&one.load.leader));
    let busiest =
        slots.iter().take(SLOTS_MAX).map(|(slot, owner, sums)| sums.row(slot.to_string(), owner.0.to_string()));
    let shard_rows = shards.iter().map(|(id, sums)| sums.row(id.0.to_string(), sums.slots.to_string()));
    let mut lines = vec![
        table(["NODE", "KEYS", "SIZE", "COMMANDS/S", "CPU", "LOAD", "LOAD/MEAN", "AFTERWARDS"], nodes.into_iter()),
        table(["SHARD", "SLOTS", "KEYS", "SIZE", "COMMANDS/S", "LOAD"], shard_rows),
        table(["SLOT", "SHARD", "KEYS", "SIZE", "COMMANDS/S", "LOAD"], busiest),
    ];
    let keys = evidence.busy_keys(&state.view(), |slot| state.owners.of(slot), policy);
    lines.extend(keys.iter().filter(|key| key.is_hot).map(|key| {
        format!("hot key \"{}\" in slot {}: {} of all load", key.key.escape_ascii(), key.slot, percent(key.share))
    }));
    lines.extend(plan.decisions.iter().map(|one| decision(state, plan, one)));
    lines.extend(evidence.balancer.pause_left_ms().map(|left_ms| {
        format!("A migration was withdrawn: no slots migrate for another {}.", human::duration(left_ms as f64 / 1e3))
    }));
    let ([before, after], bytes) = (plan.busiest(), plan.decisions.iter().map(|it| it.bytes).sum());
    lines.push(match evidence.balancer.overloaded_ms() {
        _ if !plan.decisions.is_empty() => {
            format!(
                "The busiest node goes from {before:.2} to {after:.2} times the mean load; {} will be copied.",
                human::bytes(bytes)
            )
        }
        Some(_) => format!(
            "The busiest node has {before:.2} times the mean load. No move that is allowed now would relieve it."
        ),
        None if state.client_node.is_some() => {
            "The leaders are on the node or site at which most requests enter: there is nothing to do.".to_owned()
        }
        None if before * plan.mean <= policy.load_min => {
            "No node has more load than cluster-balance-min-load: there is nothing to do.".to_owned()
        }
        None if before > OVERLOAD => {
            format!("The busiest node has {before:.2} times the mean load. Nearly all of it comes from one slot.")
        }
        None => format!(
            "The busiest node has {before:.2} times the mean load. No node is overloaded: there is nothing to do."
        ),
    });
    lines.join("\n") + "\n"
}

/// Returns the last line of a dry run, which says what the cluster will do automatically.
pub(super) fn outlook(evidence: &Evidence, plan: &Plan, policy: &Policy, mode: &str, obstacle: Option<&str>) -> String {
    let time = |ms: u64| human::duration(ms as f64 / 1e3);
    let outlook = match (obstacle, evidence.balancer.overloaded_ms()) {
        (Some(why), _) => format!(" Balancing has to wait: {why}."),
        _ if plan.decisions.is_empty() => String::new(),
        _ if mode != "auto" => " Run 'kvorum cluster balance' to execute this plan.".to_owned(),
        (None, None) => " The cluster executes this plan automatically if the imbalance persists.".to_owned(),
        (None, Some(so_far_ms)) => format!(
            " The overload has lasted {}; the cluster automatically transfers leaders after {}, and moves \
             data after {}.",
            time(so_far_ms),
            time(LEADERS_AGE * policy.half_life_ms),
            time(DATA_AGE * policy.half_life_ms)
        ),
    };
    format!("Nothing was changed.{outlook}\n")
}
