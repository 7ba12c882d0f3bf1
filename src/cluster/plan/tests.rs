//! Planner tests. Most apply plans to a view, and check the result.

use std::collections::BTreeSet;

use super::*;
use crate::cluster::metadata::records::{Move, Reason};
use crate::raft::Members;
use crate::types::{NodeId, ShardId};

mod capacity;

fn add_node(view: &mut View, number: u64, zones: u64) {
    let zone = number.checked_rem(zones).map(|zone| zone.to_string()).unwrap_or_default();
    view.nodes.insert(NodeId(number), NodeView { zone, takes_replicas: true, may_lead: true, ..NodeView::default() });
}

fn evacuate(view: &mut View, number: u64, reason: Reason) {
    let node = view.nodes.get_mut(&NodeId(number)).unwrap();
    (node.takes_replicas, node.may_lead, node.evacuated) = (false, false, Some(reason));
}

fn cluster(nodes: u64, shards: u32, zones: u64) -> View {
    let shards = (1..=shards).map(|id| (ShardId(id), ShardView { healthy: 3, ..ShardView::default() })).collect();
    let mut view = View { shards, replication_factor: 3, ..View::default() };
    (0..nodes).for_each(|number| add_node(&mut view, number, zones));
    settle(&mut view, usize::MAX);
    view
}

/// Executes up to `at_a_time` moves of each plan, until a plan is empty. Returns the executed moves.
fn settle(view: &mut View, at_a_time: usize) -> Vec<Move> {
    let mut done = Vec::new();
    for _ in 0..1000 {
        let (moves, leaders) = (plan_moves(view), plan_leaders(view));
        if moves.is_empty() && leaders.is_empty() {
            return done;
        }
        for (shard, leader) in leaders {
            view.shards.get_mut(&shard).unwrap().replicas.sort_by_key(|node| *node != leader);
        }
        for planned in moves.into_iter().take(at_a_time) {
            let replicas = &mut view.shards.get_mut(&planned.shard).unwrap().replicas;
            assert!(planned.from.is_none_or(|from| replicas.contains(&from)), "{planned:?}");
            assert!(planned.to.is_none_or(|to| !replicas.contains(&to)), "{planned:?}");
            *replicas = planned.applied_to(replicas);
            done.push(planned);
        }
    }
    panic!("the planner does not come to rest");
}

fn held(view: &View, number: u64) -> usize {
    view.shards.values().filter(|shard| shard.replicas.contains(&NodeId(number))).count()
}

/// Sums `of` over all shards for each node that accepts replicas, and returns the largest sum minus the smallest.
fn spread(view: &View, of: impl Fn(&ShardView, NodeId) -> u64) -> u64 {
    let takers = view.nodes.iter().filter(|(_, node)| node.takes_replicas);
    let sums: Vec<u64> = takers.map(|(id, _)| view.shards.values().map(|shard| of(shard, *id)).sum()).collect();
    sums.iter().max().unwrap() - sums.iter().min().unwrap()
}

fn assert_even(view: &View) {
    assert!(spread(view, |shard, node| shard.replicas.contains(&node).into()) <= 1, "replicas");
    assert!(spread(view, |shard, node| (shard.replicas[0] == node).into()) <= 1, "leaders");
}

#[test]
fn a_new_node_gets_its_share_and_nothing_else_moves() {
    for shards in [1, 8, 9, 50] {
        let mut view = cluster(1, shards, 0);
        for number in 1..10 {
            add_node(&mut view, number, 0);
            assert_eq!(settle(&mut view, 2).len(), held(&view, number), "{shards} shards, node {number}");
            assert!(view.shards.values().all(|shard| shard.replicas.len() == view.nodes.len().min(3)));
            assert_even(&view);
        }
    }
}

#[test]
fn a_leaver_costs_its_own_replicas() {
    for (nodes, shards) in [(4, 8), (5, 8), (9, 8), (7, 50)] {
        for leaver in 0..nodes {
            let mut view = cluster(nodes, shards, 0);
            let share = held(&view, leaver);
            evacuate(&mut view, leaver, Reason::Leaving);
            // A node that is short of replicas and already holds the leaving node's shards needs extra moves.
            let at_most = |node| {
                let is_of_either = |id: &NodeId| [node, leaver].contains(&id.0);
                view.shards.values().filter(|shard| shard.replicas.iter().any(is_of_either)).count()
            };
            let least = shards as usize * 3 / (nodes as usize - 1);
            let short: usize =
                (0..nodes).filter(|node| *node != leaver).map(|it| least.saturating_sub(at_most(it))).sum();
            assert_eq!(settle(&mut view, 2).len(), share + short, "{nodes} nodes without {leaver}");
            assert_eq!(held(&view, leaver), 0);
            assert_even(&view);
        }
    }
}

#[test]
fn a_replica_without_another_place_stays_unless_its_node_leaves() {
    let mut view = cluster(3, 8, 0);
    evacuate(&mut view, 0, Reason::Lost);
    assert_eq!(plan_moves(&view), []);
    evacuate(&mut view, 0, Reason::Leaving);
    assert_eq!(settle(&mut view, 2).iter().filter(|planned| planned.to.is_none()).count(), 8);
}

#[test]
fn the_shard_with_the_fewest_healthy_replicas_comes_first() {
    let mut view = cluster(5, 20, 0);
    evacuate(&mut view, 0, Reason::Lost);
    let last = plan_moves(&view).last().unwrap().shard;
    view.shards.get_mut(&last).unwrap().healthy = 2;
    assert_eq!(plan_moves(&view)[0].shard, last);
}

#[test]
fn a_successor_gets_everything_and_is_waited_for() {
    let mut view = cluster(5, 20, 0);
    evacuate(&mut view, 0, Reason::Leaving);
    view.nodes.get_mut(&NodeId(0)).unwrap().successor = Some(NodeId(9));
    view.nodes.insert(NodeId(9), NodeView::default());
    assert_eq!(plan_moves(&view), []);
    let mut later = view.clone();
    later.nodes.get_mut(&NodeId(0)).unwrap().is_lost = true;
    assert_eq!(plan_moves(&later).len(), 12, "a repair does not wait for it");
    add_node(&mut view, 9, 0);
    assert_eq!((settle(&mut view, 2).len(), held(&view, 9)), (12, 12));
}

#[test]
fn zones_count_more_than_equal_shares() {
    let zones_of = |view: &View, nodes: &[NodeId]| {
        nodes.iter().map(|node| view.nodes[node].zone.clone()).collect::<BTreeSet<_>>().len()
    };
    let mut view = cluster(7, 21, 0);
    (0..7).for_each(|number| add_node(&mut view, number, 3));
    settle(&mut view, 2);
    evacuate(&mut view, 1, Reason::Lost);
    settle(&mut view, 2);
    assert!(view.shards.values().all(|shard| zones_of(&view, &shard.replicas) == 3));
    assert_eq!([0, 3, 6, 4].map(|number| held(&view, number)), [7, 7, 7, 21]);
    let voters = plan_voters(&view, &[0, 1, 2, 3, 6].map(NodeId).into());
    assert!(voters.len() == 5 && zones_of(&view, &voters) == 3 && !voters.contains(&NodeId(1)), "{voters:?}");
    assert_eq!(
        plan_voters(&view, &voters.iter().copied().collect()).iter().filter(|id| voters.contains(id)).count(),
        5
    );
}

#[test]
fn no_zone_gets_half_of_the_voters_if_fewer_voters_avoid_that() {
    for (zones, count) in [("aabc", 3), ("aaabc", 3), ("aabbc", 5), ("aabb", 4), ("aaaaaa", 5), ("abcd", 4)] {
        let mut view = cluster(zones.len() as u64, 1, 0);
        view.nodes.values_mut().zip(zones.chars()).for_each(|(node, zone)| node.zone = zone.into());
        assert_eq!(plan_voters(&view, &view.nodes.keys().copied().collect()).len(), count, "{zones}");
    }
}

#[test]
fn a_lost_voter_of_three_stays_until_there_is_another() {
    let mut view = cluster(3, 1, 0);
    let now = [0, 1, 2].map(NodeId).into();
    evacuate(&mut view, 0, Reason::Lost);
    assert_eq!(plan_voters(&view, &now), [1, 2, 0].map(NodeId));
    add_node(&mut view, 3, 0);
    assert_eq!(plan_voters(&view, &now), [1, 2, 3].map(NodeId));
}

#[test]
fn sizes_are_evened_out_where_they_differ_much() {
    let mut view = cluster(6, 12, 0);
    let weigh = |view: &mut View, bytes| {
        for shard in view.shards.values_mut() {
            shard.bytes = if shard.replicas.contains(&NodeId(0)) { bytes } else { 0 };
        }
    };
    weigh(&mut view, 50 << 20);
    assert!(plan_moves(&view).is_empty() && plan_leaders(&view).is_empty(), "small differences move nothing");
    weigh(&mut view, 1 << 30);
    settle(&mut view, 2);
    assert_eq!(spread(&view, |shard, node| if shard.replicas.contains(&node) { shard.bytes } else { 0 }), 0);
    assert_even(&view);
}

/// Returns the subset of five nodes that the bits select.
fn subset(bits: u32) -> BTreeSet<NodeId> {
    (0..5).filter(|bit| bits >> bit & 1 == 1).map(NodeId).collect()
}

#[test]
fn from_every_state_of_five_nodes_the_steps_are_safe_and_end() {
    let all = || (0..32).flat_map(|one| (0..32).map(move |other| (one, other)));
    // Node 0 leads.
    for (voters, learners) in all().filter(|(voters, learners)| voters & 1 == 1 && voters & learners == 0) {
        for (wanted, healthy) in all().filter(|(wanted, healthy)| *wanted != 0 && healthy & 1 == 1) {
            let members = Members { voters: subset(voters), learners: subset(learners), ..Members::default() };
            walk(members, &subset(wanted), &subset(healthy));
        }
    }
}

fn walk(mut now: Members, wanted: &BTreeSet<NodeId>, healthy: &BTreeSet<NodeId>) {
    let well = |voters: &BTreeSet<NodeId>| voters.intersection(healthy).count();
    if well(&now.voters) * 2 <= now.voters.len() {
        return;
    }
    let (mut leader, list) = (NodeId(0), Vec::from_iter(wanted.iter().copied()));
    for _ in 0..20 {
        match next_step(leader, &now, (&list, &BTreeSet::new()), healthy) {
            Step::AddLearner(node) => assert!(now.learners.insert(node)),
            Step::RemoveLearner(node) => assert!(now.learners.remove(&node)),
            Step::HandOver(node) => {
                assert!(now.voters.contains(&node) && healthy.contains(&node));
                leader = node;
            }
            Step::ChangeVoters(next) => {
                assert!(next.contains(&leader) && well(&next) * 2 > next.len());
                assert!(next.difference(&now.voters).all(|new| healthy.contains(new) && now.learners.contains(new)));
                assert!(well(&next) >= well(&now.voters) || (wanted.is_subset(&now.voters) && *wanted != now.voters));
                now.learners = &(&now.learners | &now.voters) - &next;
                now.voters = next;
            }
            Step::Wait => return assert!(!wanted.is_subset(healthy), "{now:?} waits for {wanted:?}"),
            Step::Done => return assert!(now.voters == *wanted && now.learners.is_empty()),
        }
    }
    panic!("{now:?} does not come to {wanted:?}");
}

#[test]
fn a_joint_change_is_finished_by_a_voter_that_stays() {
    let now = Members { voters: subset(0b1110), learners: subset(1), is_joint: true, ..Members::default() };
    let step = |leader| next_step(NodeId(leader), &now, (&[NodeId(0)], &BTreeSet::new()), &subset(0b1101));
    assert_eq!((step(0), step(2)), (Step::HandOver(NodeId(2)), Step::ChangeVoters(subset(0b1110))));
}
