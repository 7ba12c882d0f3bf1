use super::*;
use crate::types::rng::Rng;
use SplitCause::{LeaderCpu, Nodes, Room, Size, Writes};

const IDLE: Load =
    Load { machines: 3, shards_by_cores: 12, shards_by_size: 1, writes: 0.0, is_leader_saturated: false, cpu: 0.0 };

/// Returns the facts for a cluster with three replicas per shard.
fn cluster(nodes: usize, shards: usize, crossing: Option<f64>, fullness: f64) -> Facts {
    let held = (shards * 3).div_ceil(nodes).min(shards) as f64 / shards as f64;
    Facts {
        nodes,
        replicas: 3,
        shards,
        crossing,
        fullness,
        data_fullness: fullness,
        evicts: false,
        held,
        size: 0.0,
        load: Some(IDLE),
        now_ms: 0,
        half_life_ms: 1,
    }
}

fn choice_of(facts: &Facts) -> Choice {
    Choice { shards: facts.shards, nodes: facts.nodes, ..Choice::default() }
}

#[test]
fn a_change_of_nodes_or_a_lack_of_room_decides_at_once() {
    let (single, crossing) = (Some(0.0), Some(0.5));
    for (nodes, shards, traffic, fullness, expected) in [
        ((3, 4), 1, None, 0.1, (4, Some(Nodes), false)),
        ((3, 6), 1, single, 0.1, (6, Some(Nodes), false)),
        ((3, 4), 1, crossing, 0.5, (1, None, true)),
        ((3, 4), 1, crossing, 1.0, (4, Some(Room), false)),
        ((3, 6), 1, crossing, 1.0, (2, Some(Room), false)),
        ((6, 6), 1, crossing, 0.7, (2, Some(Room), false)),
        ((4, 5), 4, crossing, 1.0, (5, Some(Room), false)),
        ((4, 6), 4, crossing, 1.0, (4, None, true)),
        ((3, 3), 1, single, 1.0, (1, None, false)),
        ((6, 6), 1, None, 0.1, (1, None, false)),
        ((6, 5), 1, None, 0.1, (1, None, false)),
        ((6, 3), 6, single, 0.4, (1, None, false)),
        ((4, 3), 4, single, 0.8, (4, Some(Room), false)),
        ((6, 4), 6, single, 0.1, (4, Some(Nodes), false)),
        ((6, 4), 6, crossing, 0.1, (1, None, true)),
        ((6, 4), 6, crossing, 0.18, (4, Some(Room), false)),
        ((6, 4), 6, crossing, 0.4, (6, Some(Room), false)),
    ] {
        let before = cluster(nodes.0, shards, traffic, fullness);
        let choice = Facts { nodes: nodes.1, ..before }.decide_now(choice_of(&before));
        let is_spare = choice.withheld.is_some();
        assert_eq!((choice.shards, choice.cause, is_spare), expected, "{nodes:?}, {shards}, {traffic:?}, {fullness}");
    }
    let large = Facts { nodes: 3, size: 2.0, load: None, ..cluster(6, 12, None, 0.1) };
    assert_eq!(large.decide_now(Choice { nodes: 6, ..choice_of(&large) }).shards, 6, "a removal respects the size");
}

/// Returns the choice after the same facts have persisted for `half_lives`.
fn after(half_lives: u32, facts: Facts) -> Choice {
    let (mut sizer, before) = (Sizer::default(), choice_of(&facts));
    (1..half_lives).for_each(|_| assert_eq!(sizer.decide(&facts, before, 1.0), before));
    sizer.decide(&facts, before, 1.0)
}

#[test]
fn load_and_size_split_on_lasting_evidence_unless_requests_would_cross() {
    let saturated = Load { is_leader_saturated: true, cpu: 1.0, ..IDLE };
    for (shards, load, expected) in [
        (1, saturated, Some((3, LeaderCpu))),
        (3, Load { writes: 0.6, ..IDLE }, Some((6, Writes))),
        (3, Load { shards_by_size: 7, ..IDLE }, Some((9, Size))),
        (1, IDLE, None),
        (3, saturated, None),
        (1, Load { machines: 1, ..saturated }, None),
        (12, Load { writes: 0.6, ..IDLE }, None),
    ] {
        let size = load.shards_by_size as f64 - 0.5;
        let facts = |crossing| Facts { size, load: Some(load), ..cluster(3, shards, Some(crossing), 0.1) };
        let (simple, crossing) = (after(DATA_AGE as u32, facts(0.09)), after(DATA_AGE as u32, facts(0.11)));
        assert_eq!(simple.cause.map(|cause| (simple.shards, cause)).filter(|_| simple.shards != shards), expected);
        assert_eq!((crossing.shards, crossing.withheld.map(|it| (it.shards, it.cause))), (shards, expected));
    }
}

#[test]
fn memory_beside_the_data_splits_only_when_it_lasts() {
    let facts = Facts { data_fullness: 0.1, ..cluster(4, 1, Some(0.5), 0.7) };
    assert_eq!((facts.decide_now(choice_of(&facts)).shards, after(DATA_AGE as u32, facts).shards), (1, 4));
}

#[test]
fn shards_merge_below_half_of_every_threshold() {
    let merged = |facts: Facts| {
        let (mut sizer, mut choice) = (Sizer::default(), choice_of(&facts));
        (0..MERGE_AGE).for_each(|_| choice = sizer.decide(&facts, choice, 1.0));
        choice.shards
    };
    let three = |size, load| Facts { size, load: Some(load), ..cluster(3, 6, None, 0.9) };
    assert_eq!([0.5, 0.6, 1.6].map(|size| merged(three(size, IDLE))), [1, 3, 6]);
    assert_eq!([0.04, 0.05, 0.2].map(|writes| merged(three(0.0, Load { writes, ..IDLE }))), [1, 3, 6]);
    assert_eq!([0.4, 0.5].map(|cpu| merged(three(0.0, Load { cpu, ..IDLE }))), [1, 3]);
    assert_eq!([0.15, 0.16, 0.31].map(|fullness| merged(cluster(6, 6, Some(0.5), fullness))), [1, 2, 6]);
    assert_eq!([true, false].map(|evicts| merged(Facts { evicts, ..cluster(3, 6, None, 1.0) })), [1, 6]);
    assert_eq!([None, Some(0.1)].map(|crossing| merged(cluster(6, 6, crossing, 0.0))), [6, 6]);
}

/// Simulates four weeks of one-minute rounds, and returns the days on which the number of shards changes.
fn days_of_changes(nodes: usize, facts_at: impl Fn(usize, bool, &mut Rng) -> Facts) -> Vec<u32> {
    const DAY: u32 = 24 * 60;
    let (mut sizer, mut rng, mut changes) = (Sizer::default(), Rng::new(4), Vec::new());
    let mut choice = Choice { shards: 1, nodes, ..Choice::default() };
    for minute in 0..28 * DAY {
        let is_busy = (8 * 60..20 * 60).contains(&(minute % DAY)) && minute / DAY % 7 < 5;
        let facts = Facts { now_ms: minute.into(), ..facts_at(choice.shards, is_busy, &mut rng) };
        let urgent = facts.decide_now(choice);
        let next = if urgent == choice { sizer.decide(&facts, choice, 1.0) } else { urgent };
        changes.extend((next.shards != choice.shards).then_some(minute));
        choice = next;
    }
    changes.iter().map(|minute| minute / DAY).collect()
}

#[test]
fn a_daily_and_weekly_cycle_causes_no_flapping() {
    let noise = |rng: &mut Rng| 0.85 + rng.below(30) as f64 / 100.0;
    let writes = days_of_changes(3, |shards, is_busy, rng| {
        let writes = if is_busy { 0.8 } else { 0.05 } * noise(rng) / shards as f64;
        Facts { load: Some(Load { writes, ..IDLE }), ..cluster(3, shards, Some(0.0), 0.1) }
    });
    assert_eq!(writes, [0, 0, 1, 5, 7], "one merge for the first night, and one for the first weekend");

    let queues_by_day = days_of_changes(6, |shards, is_busy, rng| {
        cluster(6, shards, Some(if is_busy { 0.5 } else { 0.01 } * noise(rng)), 0.05)
    });
    assert_eq!(queues_by_day, [0, 0, 5, 7]);

    let idle_at_night = days_of_changes(6, |shards, is_busy, _| cluster(6, shards, is_busy.then_some(0.5), 0.05));
    assert_eq!(idle_at_night, [0; 0]);

    let data_by_day = days_of_changes(6, |shards, is_busy, rng| {
        let undivided = if is_busy { 0.8 } else { 0.2 } * noise(rng);
        cluster(6, shards, Some(0.5), undivided / shards.min(2) as f64)
    });
    assert_eq!(data_by_day, [0, 0, 1, 5, 7]);
}
