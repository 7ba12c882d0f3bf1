//! Tests of reads that followers confirm by their votes. A lease that never ends stands for a frozen clock.

use futures_util::FutureExt;

use super::*;
use crate::level::Level;
use crate::own_process::ran_in_own_process;

/// Returns the confirmation that `node` would send to `leader` with a read.
async fn confirmation(cluster: &Cluster, node: u64, leader: u64) -> Option<Confirmation> {
    let term = cluster.group(node).confirming(NodeId(leader), std::future::ready).await??;
    Some(Confirmation { node: NodeId(node), term })
}

/// Returns whether a leader gives a read index without any message.
fn suffices(leader: &Group, confirmation: Option<Confirmation>) -> bool {
    leader.read_index(confirmation).now_or_never().is_some_and(|index| index.is_ok())
}

/// Starts three voters and the learner 4, which all have applied an entry. Returns the leader and its two followers.
async fn three_and_a_learner() -> (Cluster, u64, [u64; 2]) {
    let cluster = Cluster::empty(4, USUAL).await;
    let members = (1..=3).map(|node| (NodeId(node), format!("node-{node}:1"))).collect();
    cluster.group(1).initialize(&members).await.expect("initializes");
    let leader = cluster.leader().await;
    cluster.group(leader).plant_reads_without_lease();
    cluster.group(leader).add_learner(NodeId(4), "node-4:1", LONG).await.expect("added");
    propose(cluster.group(leader), 1).await.expect("applied");
    cluster.agree_on(&[1]).await;
    let followers = cluster.followers(leader);
    (cluster, leader, [followers[0], followers[1]])
}

#[tokio::test]
async fn only_a_voter_of_the_same_term_confirms_and_only_from_level_9() {
    if ran_in_own_process() {
        return;
    }
    let (cluster, leader, [follower, other]) = three_and_a_learner().await;
    let group = cluster.group(leader);
    assert_eq!(confirmation(&cluster, follower, leader).await, None);
    Level::VOTE_CONFIRMATIONS.enforce();
    let given = confirmation(&cluster, follower, leader).await.expect("it follows");
    assert!(suffices(group, Some(given)));
    assert!(!suffices(group, None));
    assert!(!suffices(group, Some(Confirmation { term: given.term - 1, ..given })));
    assert!(!suffices(group, Some(Confirmation { node: NodeId(leader), ..given })));
    assert!(!suffices(group, Some(Confirmation { node: NodeId(4), ..given })), "a learner");
    assert!(!suffices(cluster.group(other), Some(given)), "no leader");
    assert_eq!(confirmation(&cluster, follower, other).await, None);

    Screen::of(&cluster.nodes[&follower].bus).close();
    assert_eq!(confirmation(&cluster, follower, leader).await, None);
    Screen::of(&cluster.nodes[&leader].bus).close();
    assert!(!suffices(group, Some(given)));
    cluster.group(other).shutdown().await;
    assert_eq!(confirmation(&cluster, other, leader).await, None);
}

#[tokio::test]
async fn the_old_voters_do_not_confirm_once_a_membership_was_sent() {
    if ran_in_own_process() {
        return;
    }
    Level::VOTE_CONFIRMATIONS.enforce();
    let (cluster, leader, [follower, other]) = three_and_a_learner().await;
    let (group, given) = (Arc::clone(cluster.group(leader)), confirmation(&cluster, follower, leader).await);
    assert!(suffices(&group, given));
    // Only the learner's responses are held, so the old voters keep the leader, and the change cannot commit.
    cluster.hold(leader, 4, false, true);
    let change = tokio::spawn(async move { group.change_voters(&[leader, 4].map(NodeId).into(), true).await });
    eventually("the change has arrived", || cluster.group(other).is_changing()).await;
    assert!(!suffices(cluster.group(leader), given));
    cluster.hold(leader, 4, false, false);
    if change.await.expect("it runs").is_ok() {
        assert!(!suffices(cluster.group(leader), given), "it is a learner now");
        assert!(suffices(cluster.group(leader), given.map(|it| Confirmation { node: NodeId(4), ..it })));
    }
}

#[tokio::test]
async fn a_replaced_leader_is_not_confirmed_and_its_late_response_is_discarded() {
    if ran_in_own_process() {
        return;
    }
    Level::VOTE_CONFIRMATIONS.enforce();
    let cluster = Cluster::three().await;
    let old = cluster.leader().await;
    let follower = cluster.followers(old)[0];
    cluster.group(old).plant_reads_without_lease();
    propose(cluster.group(old), 1).await.expect("applied");
    cluster.agree_on(&[1]).await;
    let replace = async |term: Option<u64>| {
        assert!(term.is_some());
        cluster.around(old, Wire::Cut);
        cluster.leader_other_than(old).await;
    };
    assert_eq!(cluster.group(follower).confirming(NodeId(old), replace).await, None);
    assert_eq!(confirmation(&cluster, follower, old).await, None);
    assert!(cluster.group(old).read_gate());
    assert_eq!(cluster.group(old).read_index(None).await, Err(ReadError::NoQuorum));
}

#[tokio::test]
async fn reads_go_on_whichever_follower_is_silent() {
    if ran_in_own_process() {
        return;
    }
    Level::VOTE_CONFIRMATIONS.enforce();
    let cluster = Cluster::three().await;
    let leader = cluster.leader().await;
    let (group, member) = (cluster.group(leader), cluster.group(leader).member().expect("it has a bus"));
    for silent in cluster.followers(leader) {
        cluster.hold(leader, silent, false, true);
        group.read_index(None).await.expect("confirmed");
        let without_core = async {
            while member.ask_followers().await.is_none() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(LONG, without_core).await.expect("the other follower is asked");
        cluster.hold(leader, silent, false, false);
    }
}

#[tokio::test]
async fn a_follower_is_not_blamed_while_the_leaders_thread_is_held_up() {
    if ran_in_own_process() {
        return;
    }
    Level::VOTE_CONFIRMATIONS.enforce();
    let cluster = Cluster::three().await;
    let member = cluster.group(cluster.leader().await).member().expect("it has a bus");
    let hold_up = || async { std::thread::sleep(Duration::from_millis(50)) };
    // Any attempt may fail on a busy machine, but without a grace period all do.
    let confirmed = async {
        while tokio::join!(biased; member.ask_followers(), hold_up()).0.is_none() {
            member.reads.paused_until.lock().clear();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(LONG, confirmed).await.expect("the response counts");
}
