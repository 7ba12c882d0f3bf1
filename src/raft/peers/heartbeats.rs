//! Coalesced heartbeats: one message per peer lists all idle groups that this node leads and that the peer replicates.
//! `quiescence` describes the effect on a replica.
//!
//! Every message repeats the full list, so a lost message or a restart needs no recovery.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Acquire;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, MissedTickBehavior};

use super::{Member, Registry};
use crate::bus::{Answer, Bus, Class, Incoming, services};
use crate::codec::{self, Decode, Encode};
use crate::raft::clock::boottime_ns;
use crate::raft::lease::{Gate, lease_of};
use crate::raft::options::Timing;
use crate::raft::screen::Screen;
use crate::raft::types::{LeaderId, LogId, Vote};
use crate::runtime::join_all;
use crate::types::NodeId;

/// A group is idle after this many maximum election timeouts without a new entry.
const IDLE_TIMEOUTS: u32 = 2;

/// States that the sender leads `group` in `term`, and that its log ends with the committed entry `index` of that term.
/// A request is a list of these, and the response has an accepted flag for each.
#[derive(Clone, Copy, Encode, Decode)]
struct Heartbeat {
    group: u32,
    term: u64,
    index: u64,
}

struct Idle {
    gate: Arc<Gate>,
    last: LogId,
    election_max: Duration,
    /// The number of followers that have not accepted in this round.
    missing: usize,
}

impl Member {
    pub(in crate::raft) fn election_max(&self) -> Duration {
        Duration::from_millis(self.raft.config().election_timeout_max)
    }

    /// Returns the last entry and the followers, if this replica leads an idle group whose members all have that entry.
    /// Returns `None` without followers, and in a joint configuration.
    fn idle(&self, now: Instant) -> Option<(LogId, Vec<u64>)> {
        let last = self.gate.applied_id().filter(|id| id.leader_id.node_id == self.node.0)?;
        if !self.gate.leads_in(last.leader_id.term)
            || self.gate.quiescence.idle_for(last, now) < self.election_max() * IDLE_TIMEOUTS
        {
            return None;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (matched, membership) = (metrics.replication.as_ref()?, metrics.membership_config.membership());
        let followers: Vec<u64> =
            membership.nodes().map(|(node, _)| *node).filter(|node| *node != self.node.0).collect();
        let is_settled = metrics.last_log_index == Some(last.index)
            && followers.iter().all(|node| matched.get(node) == Some(&Some(last)))
            && matches!(&membership.get_joint_config()[..], [voters] if voters.contains(&self.node.0));
        (is_settled && !followers.is_empty()).then_some((last, followers))
    }

    /// Accepts a heartbeat only if an ordinary heartbeat would carry no new information in either direction.
    fn accepts(&self, from: NodeId, heartbeat: Heartbeat, now: Instant) -> bool {
        let leader_id = LeaderId { term: heartbeat.term, node_id: from.0 };
        self.gate.quiescence.follow(leader_id, now + self.election_max(), || {
            self.votes.vote() == Some(Vote { leader_id, committed: true })
                && self.gate.applied_id() == Some(LogId { leader_id, index: heartbeat.index })
                && !self.votes.is_in_doubt()
                && !self.gate.stopped.load(Acquire)
                && !self.gate.contradicted.load(Acquire)
        })
    }
}

pub(super) fn answer(registry: &Registry, incoming: &Incoming) -> Answer {
    let heartbeats: Vec<Heartbeat> = codec::decode(&incoming.payload).map_err(|error| error.to_string())?;
    let now = Instant::now();
    let accepts =
        |it: Heartbeat| registry.member(it.group).is_some_and(|member| member.accepts(incoming.node, it, now));
    let accepted: Vec<bool> = heartbeats.into_iter().map(accepts).collect();
    codec::encode(&accepted).map(Into::into).map_err(|error| error.to_string())
}

pub(super) async fn send_forever(registry: Weak<Registry>) {
    let period = Duration::from_millis(Timing::default().heartbeat_ms);
    let mut rounds = tokio::time::interval(period);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        let Some(members) = registry.upgrade().map(|registry| registry.members()) else { return };
        if let Some(round) = Round::of(members, period) {
            round.run(period).await;
        }
    }
}

/// One round of coalesced heartbeats to all peers. It holds no `Member`, so it keeps no group alive.
struct Round {
    bus: Arc<Bus>,
    groups: Vec<Idle>,
    /// For each peer, its heartbeats and the positions of their groups in `groups`.
    peers: BTreeMap<u64, (Vec<Heartbeat>, Vec<usize>)>,
}

impl Round {
    /// Collects the heartbeats of the idle groups, and wakes the leaders that are no longer idle.
    fn of(members: Vec<Arc<Member>>, period: Duration) -> Option<Self> {
        let mut round = Self { bus: Arc::clone(&members.first()?.bus), groups: Vec::new(), peers: BTreeMap::new() };
        let now = Instant::now();
        for member in members {
            let is_often_enough = period <= Duration::from_millis(member.raft.config().heartbeat_interval);
            let Some((last, followers)) = member.idle(now).filter(|_| is_often_enough) else {
                member.gate.quiescence.wake_leader(member.node.0);
                continue;
            };
            for follower in &followers {
                let (heartbeats, places) = round.peers.entry(*follower).or_default();
                heartbeats.push(Heartbeat { group: member.id.0, term: last.leader_id.term, index: last.index });
                places.push(round.groups.len());
            }
            let (gate, election_max) = (Arc::clone(&member.gate), member.election_max());
            round.groups.push(Idle { gate, last, election_max, missing: followers.len() });
        }
        Some(round)
    }

    async fn run(mut self, timeout: Duration) {
        let (sent, sent_ns) = (Instant::now(), boottime_ns());
        let calls =
            self.peers.iter().map(|(peer, (heartbeats, _))| call(&self.bus, NodeId(*peer), heartbeats, timeout));
        let answers = join_all(calls).await;
        for ((peer, (_, places)), accepted) in self.peers.iter().zip(answers) {
            for (place, _) in places.iter().zip(accepted.unwrap_or_default()).filter(|(_, accepted)| *accepted) {
                let group = &mut self.groups[*place];
                group.gate.acknowledged.record_ack_without_notify(group.last.leader_id.term, *peer, sent_ns);
                group.missing -= 1;
            }
        }
        for Idle { gate, last, election_max, missing } in self.groups {
            if missing == 0 && gate.quiescence.lead(last, sent + election_max) {
                gate.extend_lease(last.leader_id.term, sent_ns + lease_of(election_max).as_nanos() as u64);
            } else {
                gate.quiescence.wake_leader(last.leader_id.node_id);
                gate.acknowledged.changed.notify_waiters();
            }
        }
    }
}

/// Sends the heartbeats to a peer. Returns which were accepted, or `None` if the call fails.
async fn call(bus: &Bus, peer: NodeId, heartbeats: &[Heartbeat], timeout: Duration) -> Option<Vec<bool>> {
    Screen::of(bus).check(peer).ok()?;
    let request = codec::encode(&heartbeats).ok()?;
    let answer = bus.call(&peer.into(), Class::Raft, services::COALESCED_HEARTBEAT, 0, request, timeout).await;
    codec::decode(&answer.ok()?).ok()
}
