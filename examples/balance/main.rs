//! Runs the balancer on simulated clusters of up to a thousand nodes, and prints the results as Markdown.
//!
//! `make bench-balance` runs it; the argument is the file for the drawing.

mod plot;
mod simulation;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use simulation::{Outcome, Scenario, simulate};

const MINUTES: u64 = 90;
/// The interval at which the coordinator gathers loads.
const STEP_MS: u64 = 10_000;
const PLANNING_MAX: Duration = Duration::from_secs(1);
const BUSIEST_MAX: f64 = 1.15;

const HEAD: &str = "\
# The balance at scale

`make bench-balance` prints this. `benches/balance/run.py` measures real nodes.

The planners are the server's, with the default settings. Each run lasts 90 simulated minutes. A node has 16 GiB, and
receives 128 MiB a second. There are four shards for each node, 1024 at most, with three replicas each. The loads of the
slots follow Zipf's law; the busiest has 0.6 of a node's mean load. The planner sees noisy samples of them.

- *Hot key*: one slot has more than twice the mean load. Its node is compared with that slot instead of the mean.
- *Drift*: in each minute, 1 % of the slots exchange their loads.
- *Churn*: a tenth of the nodes leaves in minute 18, and as many join in minute 36. Among 1,000 nodes, sizes are still being evened out
  at the end: that planner makes one exchange at a time.

*Busiest* is the true load of the busiest node over the mean: at the start, and the median of the last third. *Even* is the first
minute with 1.15 or less. *Moved* is a part of all data. *Least* is a lower bound of it. It assumes that the last loads are known from
the start, that all but hot slots can be divided, and that leaders and replicas are in their last places for free. With churn it is the data of the
nodes that leave and join. *Planning* is the CPU time of the longest round.

| nodes | load | busiest | even, minute | last action, minute | leaders | replicas | slots | ranges | moved, % | least, % | planning, ms |
|---|---|---|---|---|---|---|---|---|---|---|---|";

/// The median of the busiest node in the last third.
fn busiest_at_last(outcome: &Outcome) -> f64 {
    let mut last: Vec<f64> = outcome.points[outcome.points.len() * 2 / 3..].iter().map(|it| it.busiest).collect();
    last.sort_by(f64::total_cmp);
    last[last.len() / 2]
}

fn judge(scenario: Scenario, outcome: &Outcome, minutes: u64) -> anyhow::Result<()> {
    ensure!(outcome.planning_max <= PLANNING_MAX, "planning takes {:?}", outcome.planning_max);
    if scenario == Scenario::Drift {
        return Ok(());
    }
    let (busiest, last_minute) = (busiest_at_last(outcome), outcome.last_action_minute);
    ensure!(busiest <= BUSIEST_MAX, "the busiest node stays at {busiest:.2} of the mean");
    let is_still = last_minute <= minutes as f64 * 2.0 / 3.0;
    ensure!(is_still || scenario == Scenario::Churn, "something moves in minute {last_minute:.0}");
    ensure!(!outcome.has_moved_hottest_slot, "the hottest slot has moved");
    Ok(())
}

fn row(nodes: u64, scenario: Scenario, outcome: &Outcome) -> String {
    let Outcome { points, leaders, replicas, slots, ranges, last_action_minute, .. } = outcome;
    let even = points.iter().find(|point| point.busiest <= BUSIEST_MAX);
    format!(
        "| {nodes} | {} | {:.2} → {:.2} | {} | {last_action_minute:.0} | {leaders} | {replicas} | {slots} | {ranges} | {:.2} | \
         {:.2} | {:.0} |",
        scenario.name(),
        points[0].busiest,
        busiest_at_last(outcome),
        even.map_or_else(|| "never".to_owned(), |point| format!("{:.0}", point.minute)),
        points[points.len() - 1].moved * 100.0,
        outcome.least * 100.0,
        outcome.planning_max.as_secs_f64() * 1e3,
    )
}

fn main() -> anyhow::Result<()> {
    let file = std::env::args().nth(1).context("the argument is the file for the drawing")?;
    let run = |nodes| (nodes, Vec::from(Scenario::ALL.map(|scenario| simulate(nodes, scenario, MINUTES, STEP_MS))));
    let (rows, mut verdict) = ([10, 100, 1000].map(run), Ok(()));
    std::fs::write(&file, plot::draw(&rows)).with_context(|| format!("cannot write {file}"))?;
    println!("{HEAD}");
    for (nodes, outcomes) in &rows {
        for (scenario, outcome) in Scenario::ALL.into_iter().zip(outcomes) {
            println!("{}", row(*nodes, scenario, outcome));
            let judged = judge(scenario, outcome, MINUTES);
            verdict = verdict.and(judged.with_context(|| format!("{nodes} nodes, {}", scenario.name())));
        }
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_nodes_become_even_and_then_still() {
        for scenario in [Scenario::Steady, Scenario::HotKey, Scenario::Churn] {
            let outcome = simulate(10, scenario, 45, 60_000);
            assert!(outcome.points[0].busiest > BUSIEST_MAX, "{}", row(10, scenario, &outcome));
            judge(scenario, &outcome, 45).with_context(|| row(10, scenario, &outcome)).unwrap();
        }
    }
}
