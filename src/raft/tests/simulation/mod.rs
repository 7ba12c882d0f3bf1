//! Deterministic simulation of the raft layer.
//!
//! Three or five nodes, each with a real bus, log and group, run in one thread on turmoil's simulated network and
//! clock. Clients on every node propose and read. Meanwhile nodes crash, with or without losing unsynced writes, and
//! the network delays, holds, drops and partitions messages. Then all faults end. The nodes must converge, and the
//! clients' history must be linearizable (`history`).
//!
//! In a second kind of run, the group starts with one voter, and replicas are added and removed (`members`).
//! `KVORUM_SIMULATION_MEMBERS=changing` selects it for `one_simulation`.
//!
//! For two in five seeds, clients write in bursts, so that faults hit a quiescent group. For one in four seeds with
//! fixed members, round trips take up to 250 ms for the whole run. After the faults end, those nodes must keep one
//! leader and its lease.
//!
//! Reads use the lease, a read index, or a read index with the confirmation of a node that forwards them. When a node's
//! links fail, its lease clock may freeze (`frozen`). Some seeds also depose such leaders on purpose
//! (`faults::deposal`). One in six seeds stays at the last release's feature level.
//!
//! The seed determines the faults, the network, the election timeouts and the order in which tasks wake (`chance`). So
//! a failed run can be reproduced:
//!
//! ```text
//! KVORUM_SIMULATIONS=500 KVORUM_SIMULATION_SEED=1000 \
//!     scripts/cargo-tests test --release --lib seeded_faults     # or: make simulate
//! KVORUM_SIMULATION_SEED=1017 RUST_LOG=debug \
//!     scripts/cargo-tests test --release --lib one_simulation -- --ignored --nocapture
//! ```
//!
//! Unlike in a server, blocking work runs inline and the log has no threads, because OS threads are not deterministic.

mod chance;
mod disk;
mod faults;
mod frozen;
mod history;
mod members;
mod node;
mod runtime;
mod world;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::FsyncPolicy;
use crate::level::Level;
use faults::Faults;
pub(in crate::raft) use frozen::lease_clock;
pub(in crate::raft) use runtime::{SeededRng, seeded_rng};
use world::World;

/// How long faults are injected.
const STORM: Duration = Duration::from_secs(20);
/// How long the nodes may take to converge after the faults end.
const RECOVERY: Duration = Duration::from_secs(60);
/// With high latency, the time allowed for an election after the last fault, and how long its leader must then last.
const CALM: Duration = Duration::from_secs(5);
const SIMULATIONS: u64 = 8;
const CHANGING_SIMULATIONS: u64 = 3;
/// The nodes' lists are compared every this many steps. A step is one millisecond.
const COMPARED_EVERY: u64 = 50;

thread_local! {
    static OUTSIDE: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Returns the simulated time, or `None` if this thread is not running a simulation.
pub(in crate::raft) fn elapsed() -> Option<Duration> {
    turmoil::sim_elapsed().or_else(|| OUTSIDE.get())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Members {
    Fixed,
    Changing,
}

impl Members {
    fn name(self) -> &'static str {
        match self {
            Self::Fixed => "fixed",
            Self::Changing => "changing",
        }
    }
}

/// A deliberately injected bug that the simulation must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Defect {
    None,
    ReadsWithoutLease,
    ReadsWithoutConfirmation,
    AcknowledgesBeforeCommit,
    TrustsNewcomers,
}

impl Defect {
    const ALL: [Self; 5] = [
        Self::None,
        Self::ReadsWithoutLease,
        Self::ReadsWithoutConfirmation,
        Self::AcknowledgesBeforeCommit,
        Self::TrustsNewcomers,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::ReadsWithoutLease => "reads-without-lease",
            Self::ReadsWithoutConfirmation => "reads-without-confirmation",
            Self::AcknowledgesBeforeCommit => "acknowledges-before-commit",
            Self::TrustsNewcomers => "trusts-newcomers",
        }
    }
}

struct Summary {
    acknowledged: usize,
    reads: usize,
    crashes: u64,
    wipes: u64,
    quiescent_faults: u64,
    trace: u64,
}

fn has_lulls(seed: u64) -> bool {
    matches!(seed % 5, 0 | 2)
}

/// Deposals displace other faults, so only some runs have them.
fn has_deposals(seed: u64, members: Members) -> bool {
    seed % (if members == Members::Changing { 2 } else { 8 }) == 1
}

/// Returns the minimum one-way message latency for a run.
fn distance(seed: u64, members: Members) -> Duration {
    let is_distant = members == Members::Fixed && seed % 4 == 2;
    if is_distant { Duration::from_millis(50 + 25 * (seed % 7) / 2) - faults::USUAL_LATENCY } else { Duration::ZERO }
}

fn run(seed: u64, members: Members, defect: Defect) -> Result<Summary, String> {
    let nodes = if members == Members::Changing || seed.is_multiple_of(4) { 5 } else { 3 };
    let (mut builder, distance) = (turmoil::Builder::new(), distance(seed, members));
    builder
        .simulation_duration(STORM + 2 * RECOVERY)
        .min_message_latency(distance)
        .max_message_latency(distance + faults::USUAL_LATENCY)
        .tcp_capacity(1 << 20)
        .rng_seed(seed);
    let mut sim = builder.build();
    let policy = if seed.is_multiple_of(3) { FsyncPolicy::EverySec } else { FsyncPolicy::Always };
    let world = Arc::new(World { has_lulls: has_lulls(seed), ..World::new(nodes, policy, members, defect) });
    for id in 1..=nodes {
        let world = Arc::clone(&world);
        sim.host(world::name(id), move || node::live(Arc::clone(&world), id));
    }
    let mut faults = Faults::new(nodes, distance, has_deposals(seed, members));
    let mut steps = 0;
    let mut step = |sim: &mut turmoil::Sim<'_>| {
        sim.step().map_err(|error| error.to_string())?;
        OUTSIDE.set(Some(sim.elapsed()));
        steps += 1;
        if matches!(defect, Defect::None | Defect::TrustsNewcomers) {
            world.check_gates()?;
        }
        if steps % COMPARED_EVERY == 0 { world.check_lists() } else { Ok(()) }
    };
    while sim.elapsed() < STORM {
        step(&mut sim)?;
        faults.step_faults(&mut sim, &world);
    }
    faults.end(&mut sim);
    if !distance.is_zero() && defect == Defect::None {
        let (mut leaders, mut leaderless_ms, mut steps) = (BTreeSet::new(), 0, 0);
        while sim.elapsed() < STORM + 2 * CALM {
            step(&mut sim)?;
            if sim.elapsed() > STORM + CALM {
                let term = world.leading_group().map(|group| group.leadership().borrow().term);
                leaders.extend(term);
                (leaderless_ms, steps) = (leaderless_ms + u32::from(term.is_none()), steps + 1);
            }
        }
        if leaders.len() != 1 || leaderless_ms > steps / 10 {
            return Err(format!(
                "distant nodes had leaders in the terms {leaders:?}, and no lease for {leaderless_ms} ms"
            ));
        }
    }
    world.stop_writing();
    let deadline = sim.elapsed() + RECOVERY;
    let list = loop {
        step(&mut sim)?;
        if let Some(list) = world.agreed() {
            break list;
        }
        if sim.elapsed() > deadline {
            return Err(format!("the nodes do not come to agree: {:?}", world.describe()));
        }
    };
    let history = world.history.lock();
    history.check(&list)?;
    let (acknowledged, reads) = history.counts();
    let wipes = world.wipes.load(Ordering::Relaxed);
    let Faults { crashes, quiescent_faults, .. } = faults;
    Ok(Summary { acknowledged, reads, crashes, wipes, quiescent_faults, trace: history.trace() })
}

/// Runs a simulation in a child process, because tokio's seeding uses a counter that all threads share. Returns the
/// summary, or the output of a failed run.
fn simulate(seed: u64, members: Members, defect: Defect) -> Result<String, String> {
    let program = std::env::current_exe().expect("this is a program");
    let name = concat!(module_path!(), "::one_simulation");
    let (_, name) = name.split_once("::").expect("a crate and modules");
    let mut command = Command::new(program);
    command.args(["--exact", name, "--ignored", "--nocapture"]);
    command.env("KVORUM_SIMULATION_SEED", seed.to_string()).env("KVORUM_SIMULATION_DEFECT", defect.name());
    command.env("KVORUM_SIMULATION_MEMBERS", members.name());
    let done = command.output().expect("it can be run again");
    let (out, errors) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    let summary = out.lines().find(|line| line.starts_with("seed ")).map(str::to_owned);
    if done.status.success() { summary.ok_or_else(|| out.into_owned()) } else { Err(format!("{out}\n{errors}")) }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

#[test]
#[ignore = "the tests below run it in processes of its own"]
fn one_simulation() {
    if std::env::var_os("RUST_LOG").is_some() {
        tracing_subscriber::fmt::init();
    }
    let seed = number("KVORUM_SIMULATION_SEED").expect("KVORUM_SIMULATION_SEED is set");
    let defect = std::env::var("KVORUM_SIMULATION_DEFECT").unwrap_or_default();
    let defect = Defect::ALL.into_iter().find(|known| known.name() == defect).unwrap_or(Defect::None);
    let is_changing = std::env::var("KVORUM_SIMULATION_MEMBERS").is_ok_and(|name| name == Members::Changing.name());
    let members = if is_changing { Members::Changing } else { Members::Fixed };
    if seed % 6 != 5 {
        Level::OF_BUILD.enforce();
    }
    // Use a new thread, whose thread-local random state is not initialised yet.
    let thread = std::thread::spawn(move || {
        chance::seed(seed);
        OUTSIDE.set(Some(Duration::ZERO));
        run(seed, members, defect)
    });
    match thread.join().expect("it does not panic") {
        Ok(Summary { acknowledged, reads, crashes, wipes, quiescent_faults, trace }) => {
            let faults = format!("{crashes} crashes, {wipes} wipes, {quiescent_faults} faults while quiescent");
            println!("\nseed {seed}: {acknowledged} writes, {reads} reads, {faults}, trace {trace:016x}");
            let least = if distance(seed, members).is_zero() { 100 } else { 10 };
            // A planted defect may itself stop the progress.
            assert!(defect != Defect::None || acknowledged.min(reads) > least, "hardly anything was asked");
        }
        Err(problem) => panic!("{problem}"),
    }
}

#[test]
fn seeded_faults_lose_nothing_and_reads_miss_nothing() {
    simulate_seeds(Members::Fixed, SIMULATIONS);
}

#[test]
fn seeded_faults_lose_nothing_while_replicas_come_and_go() {
    simulate_seeds(Members::Changing, CHANGING_SIMULATIONS);
}

fn simulate_seeds(members: Members, count: u64) {
    let first = number("KVORUM_SIMULATION_SEED").unwrap_or(1);
    let count = number("KVORUM_SIMULATIONS").unwrap_or(count);
    let mut failed = BTreeMap::new();
    let mut has_quiesced = false;
    for seed in first..first + count {
        match simulate(seed, members, Defect::None) {
            Ok(summary) => {
                has_quiesced |= !summary.contains(" 0 faults while quiescent");
                println!("{summary}");
            }
            Err(problem) => {
                println!("seed {seed}: FAILED: {problem}");
                failed.insert(seed, problem);
            }
        }
    }
    assert!(failed.is_empty(), "{} of {count} simulations failed: seeds {:?}", failed.len(), failed.keys());
    // While members change, a group is rarely idle for long enough.
    let must_quiesce = members == Members::Fixed && (first..first + count).any(has_lulls);
    assert!(has_quiesced || !must_quiesce, "no fault has met a quiescent group");
}

#[test]
fn a_seed_gives_the_same_run_again() {
    for (seed, members) in [(4, Members::Fixed), (3, Members::Changing)] {
        let run = || simulate(seed, members, Defect::None).expect("nothing is wrong");
        assert_eq!(run(), run());
    }
}

/// Returns the first seed that detects a defect, and the failure message.
fn simulations_until_found(members: Members, defect: Defect) -> (u64, String) {
    for seed in 1..=20 {
        if let Err(problem) = simulate(seed, members, defect) {
            return (seed, problem);
        }
    }
    panic!("{defect:?} is not found");
}

#[test]
fn reads_without_a_lease_are_found() {
    let (seed, problem) = simulations_until_found(Members::Fixed, Defect::ReadsWithoutLease);
    println!("found by seed {seed}: {problem}");
    assert!(problem.contains("is stale"), "{problem}");
}

#[test]
fn reads_without_a_confirmation_are_found() {
    let (seed, problem) = simulations_until_found(Members::Fixed, Defect::ReadsWithoutConfirmation);
    println!("found by seed {seed}: {problem}");
    assert!(problem.contains("is stale") && !problem.contains("\"lease\""), "{problem}");
}

#[test]
fn reads_without_a_confirmation_are_found_while_replicas_come_and_go() {
    let seeds = (1..=20).filter(|seed| has_deposals(*seed, Members::Changing) && !has_lulls(*seed));
    let mut problems =
        seeds.filter_map(|seed| simulate(seed, Members::Changing, Defect::ReadsWithoutConfirmation).err());
    let problem = problems.next().expect("a seed finds the defect");
    assert!(problem.contains("is stale") && !problem.contains("\"lease\""), "{problem}");
}

#[test]
fn trusting_newcomers_is_found() {
    // Some runs report diverged entries instead, because the real leader had no lease when the second was elected.
    let mut problems = (1..=20).filter_map(|seed| simulate(seed, Members::Changing, Defect::TrustsNewcomers).err());
    assert!(problems.any(|problem| problem.contains("two leaders")));
}

#[test]
fn acknowledging_before_the_commit_is_found() {
    let (seed, problem) = simulations_until_found(Members::Fixed, Defect::AcknowledgesBeforeCommit);
    println!("found by seed {seed}: {problem}");
    assert!(problem.contains("is lost") || problem.contains("is stale"), "{problem}");
}
