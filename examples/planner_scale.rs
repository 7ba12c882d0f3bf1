//! Runs the planner on simulated clusters of up to a thousand nodes, and prints the results as Markdown.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use kvorum::cluster::metadata::records::{Move, NodeRecord, Reason};
use kvorum::cluster::metadata::state::lay_out;
use kvorum::cluster::plan::{NodeView, View, plan_leaders, plan_moves};
use kvorum::types::NodeId;

const ROUNDS: usize = 5;
const PLANNING_MAX: Duration = Duration::from_secs(1);
/// The lowest number of a node.
const FIRST: u64 = 2;

fn add(view: &mut View, number: u64) {
    let node = NodeView { zone: (number % 3).to_string(), takes_replicas: true, may_lead: true, ..NodeView::default() };
    view.nodes.insert(NodeId(number), node);
}

fn lose(view: &mut View, number: u64) {
    view.nodes.entry(NodeId(number)).and_modify(|node| {
        (node.takes_replicas, node.may_lead, node.evacuated) = (false, false, Some(Reason::Lost));
    });
}

/// Plans moves and leaders, and carries both out.
fn carry_out(view: &mut View) -> Vec<Move> {
    let moves = plan_moves(view);
    for planned in &moves {
        view.shards.entry(planned.shard).and_modify(|shard| shard.replicas = planned.applied_to(&shard.replicas));
    }
    for (id, leader) in plan_leaders(view) {
        view.shards.entry(id).and_modify(|shard| shard.replicas.sort_by_key(|node| *node != leader));
    }
    moves
}

fn measure(event: &str, before: &View, change: impl FnOnce(&mut View)) -> anyhow::Result<()> {
    let mut changed = before.clone();
    change(&mut changed);
    let round = |_| {
        let (mut view, begun) = (changed.clone(), Instant::now());
        let moves = carry_out(&mut view);
        (begun.elapsed(), moves, view)
    };
    let mut rounds: Vec<_> = (0..ROUNDS).map(round).collect();
    rounds.sort_by_key(|(took, ..)| *took);
    let (took, moves, after) = &rounds[ROUNDS / 2];
    let replicas = |view: &View| view.shards.values().flat_map(|shard| shard.replicas.clone()).collect::<Vec<_>>();
    let lost = replicas(before).into_iter().filter(|node| after.nodes[node].evacuated.is_some()).count();
    let gained = replicas(after).into_iter().filter(|node| !before.nodes.contains_key(node)).count();
    let receivers: BTreeSet<_> = moves.iter().map(|planned| planned.to).collect();
    let (nodes, ms) = (before.nodes.len(), took.as_secs_f64() * 1e3);
    println!("| {nodes} | {event} | {ms:.1} | {} | {} | {} |", moves.len(), lost + gained, receivers.len());
    anyhow::ensure!(*took <= PLANNING_MAX, "planning takes longer than {PLANNING_MAX:?}");
    anyhow::ensure!(plan_moves(after).is_empty(), "replicas still move after the plan");
    Ok(())
}

fn main() -> anyhow::Result<()> {
    println!("# The planner at scale\n");
    println!("`make bench-planner` prints this. Each cluster has 1024 shards of three replicas, in three zones.");
    println!("Times are medians of {ROUNDS} rounds. *Needed* counts the replicas of the lost or the new nodes.\n");
    println!("| nodes | event | planning, ms | moves | needed | receiving nodes |\n|---|---|---|---|---|---|");
    for count in [10, 100, 1000] {
        let (numbers, end) = (FIRST..FIRST + count, FIRST + count);
        let record = |number| NodeRecord { name: format!("{number:016x}"), host: String::new(), port: 0, bus_port: 0 };
        let mut view = lay_out(1, numbers.clone().map(record).collect(), 1024, 3)?.view();
        numbers.clone().for_each(|number| add(&mut view, number));
        while !carry_out(&mut view).is_empty() {}
        measure("nothing", &view, |_| {})?;
        measure("a node is lost", &view, |view| lose(view, FIRST))?;
        measure("a zone is lost", &view, |view| numbers.skip(1).step_by(3).for_each(|number| lose(view, number)))?;
        measure("a node joins", &view, |view| add(view, end))?;
        measure("as many again join", &view, |view| (end..end + count).for_each(|number| add(view, number)))?;
    }
    Ok(())
}
