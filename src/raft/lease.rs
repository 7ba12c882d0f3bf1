//! The leader lease, and the gate that decides from local state whether a read is linearizable.
//!
//! # The lease
//! A voter that hears from a leader votes for no other node for the maximum election timeout (openraft calls this the
//! leader lease). So once a quorum has acknowledged a request, no other node can become leader until that timeout after
//! the request was *sent*. The lease ends 10% earlier to allow for clock drift.
//!
//! This holds only if:
//! - each acknowledgement is matched to the send time of its own request (`acknowledged`);
//! - a restarted voter, which has forgotten its promise, waits out that timeout before it votes (`votes`);
//! - a leadership transfer overrides only the promises made to the leader that requested it;
//! - the leader gives up its lease *before* it requests a transfer, and for the rest of the term, because the request
//!   may arrive arbitrarily late;
//! - a sole voter, whose lease never expires, starts to rely on the timed lease *before* it adds a second voter;
//! - the lease is measured on a clock that keeps running while the machine is suspended.
//!
//! The last condition fails if a host pauses a virtual machine together with its clocks. The guest cannot detect this,
//! so the manual documents the case. A read index does not depend on clocks.
//!
//! Every acknowledged append request counts towards the lease, including the coalesced heartbeats of an idle group
//! (`quiescence`). Under load, responses are evaluated in batches, about twelve times per lease period.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use super::Role;
use super::acknowledged::Acknowledged;
use super::clock::boottime_ns as now_ns;
use super::demand::Demand;
use super::hold::Hold;
use super::proposals::Proposals;
use super::quiescence::Quiescence;
use super::quorum::Quorum;
use super::types::{LogId, TypeConfig, Vote};
use crate::types::{LogIndex, NodeId};

/// The margin for clock drift is the maximum election timeout divided by this.
const DRIFT_MARGIN_DIVISOR: u32 = 10;
/// The maximum number of times per lease period that a valid lease is recomputed from acknowledgements.
const CHECKS_PER_LEASE: u32 = 12;
/// After this long without a lease, reads wait for the [proposals](Proposals) in flight. No write times out sooner.
const OUTAGE_MIN_NS: u64 = 1_000_000_000;

pub(super) fn lease_of(election_max: Duration) -> Duration {
    election_max - election_max / DRIFT_MARGIN_DIVISOR
}

/// This node's view of a group's leadership, as last published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub(crate) term: u64,
    pub(crate) leader: Option<NodeId>,
    pub role: Role,
    /// This node is the leader, has applied an entry of its term, and holds the lease.
    pub(crate) lease: bool,
}

impl Leadership {
    pub(super) const UNKNOWN: Leadership = Leadership { term: 0, leader: None, role: Role::Learner, lease: false };
}

/// Leadership and apply progress, which the group's handle can read without querying the raft core.
pub(super) struct Gate {
    /// The term in which this node is the leader, or 0.
    pub(super) leader_term: AtomicU64,
    pub(super) applied_term: AtomicU64,
    /// The index of the last applied entry plus 1, or 0 if there is none.
    pub(super) applied_next: AtomicU64,
    applied_id: Mutex<Option<LogId>>,
    /// 1 + the newest index passed to the state machine. Clients may see its effects before it counts as applied.
    given_next: AtomicU64,
    /// The newest entry passed to the state machine.
    pub(super) given_id: Mutex<Option<LogId>>,
    pub(super) hold: Hold,
    pub(super) proposals: Arc<Proposals>,
    /// This node is the only voter, so no other node can become leader and the lease never expires.
    pub(super) only_voter: AtomicBool,
    /// A change to a voter set that includes another node was requested. From then on, `only_voter` stays false, so
    /// even a sole voter depends on its lease.
    may_grow: AtomicBool,
    /// A bug injected by tests: this node behaves as if it were the only voter.
    ignores_lease: AtomicBool,
    pub(super) acknowledged: Acknowledged,
    pub(super) quorum: Quorum,
    pub(super) notices: Demand,
    /// When the lease of `leader_term` expires, on the clock of `now_ns`. Reset to 0 before the term changes.
    lease_end_ns: AtomicU64,
    /// Held while `leader_term` changes, and while the lease is extended from outside [`watch_leadership`].
    term_lock: Mutex<()>,
    is_lease_published: AtomicBool,
    /// Whether the group is idle, and the promise that this replica has made for coalesced heartbeats.
    pub(super) quiescence: Quiescence,
    /// The last term in which this node gave up its lease, or 0.
    given_up_term: AtomicU64,
    /// The vote of the newest known leader. openraft reports a leader only once that vote is on disk.
    heard_leader: watch::Sender<Option<Vote>>,
    /// A purge of the entries before this index has been requested.
    pub(super) purge_before: AtomicU64,
    pub(super) stopped: AtomicBool,
    /// This replica's state has diverged from the log.
    pub(super) unfit: AtomicBool,
    /// This replica has applied entries that its leader lacks.
    pub(super) contradicted: AtomicBool,
    /// Notified when the leadership state is re-evaluated, an entry of a new term is applied, or the group stops.
    pub(super) changed: Notify,
    /// Wakes `ticks` when the vote, the role or the membership changes, or the group stops.
    pub(super) server_changed: Notify,
    /// The lowest value of `applied_next` that a task is waiting for, or `u64::MAX` if there is none.
    wanted_next: AtomicU64,
    waiting: Mutex<BTreeMap<u64, Vec<oneshot::Sender<()>>>>,
}

impl Default for Gate {
    fn default() -> Self {
        Self {
            leader_term: AtomicU64::new(0),
            applied_term: AtomicU64::new(0),
            applied_next: AtomicU64::new(0),
            applied_id: Mutex::default(),
            given_next: AtomicU64::new(0),
            given_id: Mutex::default(),
            hold: Hold::default(),
            proposals: Arc::default(),
            only_voter: AtomicBool::new(false),
            may_grow: AtomicBool::new(false),
            ignores_lease: AtomicBool::new(false),
            acknowledged: Acknowledged::default(),
            quorum: Quorum::default(),
            notices: Demand::default(),
            lease_end_ns: AtomicU64::new(0),
            term_lock: Mutex::default(),
            is_lease_published: AtomicBool::new(false),
            quiescence: Quiescence::default(),
            given_up_term: AtomicU64::new(0),
            heard_leader: watch::Sender::new(None),
            purge_before: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
            unfit: AtomicBool::new(false),
            contradicted: AtomicBool::new(false),
            changed: Notify::new(),
            server_changed: Notify::new(),
            wanted_next: AtomicU64::new(u64::MAX),
            waiting: Mutex::default(),
        }
    }
}

impl Gate {
    pub(super) fn admits_reads(&self) -> bool {
        self.is_open() && self.proposals.are_settled()
    }

    /// Makes reads wait for the proposals in flight if the lease expired more than `OUTAGE_MIN_NS` ago. Must be called
    /// before each lease renewal and each read index.
    pub(super) fn hold_reads_after_outage(&self) {
        let end_ns = self.lease_end_ns.load(Acquire);
        if end_ns != 0 && now_ns().saturating_sub(end_ns) > OUTAGE_MIN_NS && !self.only_voter.load(Acquire) {
            self.proposals.hold_reads();
        }
    }

    /// Returns whether this node is the leader, has applied an entry of its term, and holds the lease.
    pub(super) fn is_open(&self) -> bool {
        let term = self.leader_term.load(Acquire);
        if term == 0 || self.applied_term.load(Acquire) != term {
            return false;
        }
        if self.only_voter.load(Acquire) {
            return true;
        }
        // The lease belongs to `term` if the term is unchanged after the lease was read: the lease is reset before the
        // term changes, and terms never repeat.
        let end = self.lease_end_ns.load(Acquire);
        now_ns() < end && self.given_up_term.load(SeqCst) != term && self.leader_term.load(Acquire) == term
    }

    /// Returns whether this node is the leader of `term` and has not given up its lease.
    pub(super) fn leads_in(&self, term: u64) -> bool {
        term != 0 && self.leader_term.load(Acquire) == term && self.given_up_term.load(SeqCst) != term
    }

    /// Extends the lease after all members have acknowledged a request. Wakes no task unless the lease had expired.
    pub(super) fn extend_lease(&self, term: u64, end_ns: u64) {
        let _same_term = self.term_lock.lock();
        if self.leader_term.load(Acquire) == term {
            self.hold_reads_after_outage();
            self.lease_end_ns.fetch_max(end_ns, Release);
        }
        if !self.is_lease_published.load(Acquire) {
            self.acknowledged.changed.notify_waiters();
        }
    }

    pub(super) fn last_applied(&self) -> Option<LogIndex> {
        self.applied_next.load(Acquire).checked_sub(1).map(LogIndex)
    }

    /// Records an applied entry. Returns whether its term differs from that of the previous entry.
    pub(super) fn note_applied_id(&self, id: LogId) -> bool {
        *self.applied_id.lock() = Some(id);
        self.note_applied(id.leader_id.term, id.index)
    }

    pub(super) fn applied_id(&self) -> Option<LogId> {
        *self.applied_id.lock()
    }

    pub(super) fn note_given(&self, id: LogId) {
        *self.given_id.lock() = Some(id);
        self.given_next.store(id.index + 1, SeqCst);
    }

    /// Returns the newest index whose effects a client may have seen.
    pub(super) fn last_given(&self) -> Option<LogIndex> {
        self.given_next.load(SeqCst).checked_sub(1).map(LogIndex)
    }

    /// Gives up the lease for the rest of `term`. Must be called before a leadership transfer.
    pub(super) fn give_up(&self, term: u64) {
        self.given_up_term.store(term, SeqCst);
    }

    /// Records a leader's vote, so that clients are routed to that leader even while the local disk stalls.
    pub(super) fn note_leader(&self, vote: Vote) {
        if vote.committed && *self.heard_leader.borrow() < Some(vote) {
            self.heard_leader.send_replace(Some(vote));
        }
    }

    /// Gives up the lease, if this node is still the leader. Called after granting a vote to another node.
    pub(super) fn give_up_current_lease(&self) {
        match self.leader_term.load(Acquire) {
            0 => {}
            term => self.give_up(term),
        }
    }

    /// Ends the sole voter's exemption from the lease. Must be called before voters are added: a leader that is paused
    /// right after the change, and resumes after another was elected, must not assume that it is still the only voter.
    pub(super) fn end_sole_voter_exemption(&self) {
        self.may_grow.store(true, SeqCst);
        self.only_voter.store(false, SeqCst);
    }

    fn set_only_voter(&self, is_only: bool) {
        let is_only = is_only && !self.may_grow.load(SeqCst) || self.ignores_lease.load(SeqCst);
        self.only_voter.store(is_only, SeqCst);
        // Check again, because `end_sole_voter_exemption` may have run between the load and the store.
        if is_only && self.may_grow.load(SeqCst) && !self.ignores_lease.load(SeqCst) {
            self.only_voter.store(false, SeqCst);
        }
    }

    pub(super) fn ignore_lease(&self) {
        self.ignores_lease.store(true, SeqCst);
        self.only_voter.store(true, SeqCst);
    }

    fn set_leader_term(&self, term: u64) {
        if self.leader_term.load(Acquire) != term {
            let _changing = self.term_lock.lock();
            self.lease_end_ns.store(0, Release);
            self.leader_term.store(term, Release);
            // Reads now wait for the next term's first entry, which decides the outcome of the proposals in flight.
            self.proposals.release_reads();
        }
    }

    fn note_applied(&self, term: u64, index: u64) -> bool {
        let next = index + 1;
        self.applied_next.store(next, SeqCst);
        if self.wanted_next.load(SeqCst) <= next {
            self.wake(next);
        }
        self.applied_term.swap(term, Release) != term
    }

    fn wake(&self, next: u64) {
        let mut waiting = self.waiting.lock();
        let later = waiting.split_off(&(next + 1));
        for sender in std::mem::replace(&mut *waiting, later).into_values().flatten() {
            // The waiter may have been cancelled.
            sender.send(()).ok();
        }
        self.wanted_next.store(waiting.first_key_value().map_or(u64::MAX, |(next, _)| *next), SeqCst);
    }

    /// Returns a receiver that completes when the entry is applied, or fails if the group stops first.
    pub(super) fn applied(&self, index: LogIndex) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let wanted = index.0 + 1;
        {
            let mut waiting = self.waiting.lock();
            waiting.entry(wanted).or_default().push(sender);
            let first = waiting.first_key_value().map_or(u64::MAX, |(next, _)| *next);
            self.wanted_next.store(first, SeqCst);
        }
        // With `SeqCst`, either the applying task sees `wanted_next`, or this load sees the applied index.
        let next = self.applied_next.load(SeqCst);
        if next >= wanted {
            self.wake(next);
        } else if self.stopped.load(SeqCst) {
            self.waiting.lock().clear();
        }
        receiver
    }

    pub(super) async fn wait_stopped(&self) {
        loop {
            let changed = self.changed.notified();
            if self.stopped.load(Acquire) {
                return;
            }
            changed.await;
        }
    }

    pub(super) fn lead_alone(&self, term: u64) {
        self.set_only_voter(true);
        self.set_leader_term(term);
    }

    pub(super) fn stop(&self, state: &watch::Sender<Leadership>) {
        self.set_leader_term(0);
        self.stopped.store(true, SeqCst);
        self.changed.notify_waiters();
        self.waiting.lock().clear();
        self.server_changed.notify_one();
        state.send_modify(|last| *last = Leadership { leader: None, role: Role::Stopped, lease: false, ..*last });
    }
}

/// Keeps the gate up to date until the core stops.
pub(super) async fn watch_leadership(
    mut server: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    gate: Arc<Gate>,
    lease: Duration,
    state: watch::Sender<Leadership>,
) {
    let (mut seen, mut heard_leader) = (server.borrow_watched().clone(), gate.heard_leader.subscribe());
    gate.server_changed.notify_one();
    loop {
        // Register before reading, so that no acknowledgement is missed.
        let answered = gate.acknowledged.changed.notified();
        tokio::pin!(answered);
        answered.as_mut().enable();
        let looked_ns = now_ns();
        let (mut now, own, voters) = {
            let metrics = server.borrow_watched();
            let role = Role::from_state(metrics.state);
            let (term, leader, role) = match heard_leader.borrow_and_update().filter(|heard| *heard > metrics.vote) {
                Some(Vote { leader_id, .. }) => {
                    let role = if matches!(role, Role::Leader | Role::Candidate) { Role::Follower } else { role };
                    (leader_id.term, Some(leader_id.node_id), role)
                }
                None => (metrics.vote.leader_id.term, metrics.current_leader, role),
            };
            let now = Leadership { term, leader: leader.map(NodeId), role, lease: false };
            (now, metrics.id, metrics.membership_config.membership().get_joint_config().clone())
        };
        let leads = now.role == Role::Leader;
        let is_alone = voters.iter().all(|side| side.iter().eq([&own])) && !voters.is_empty();
        gate.set_only_voter(is_alone);
        gate.set_leader_term(if leads { now.term } else { 0 });
        let lease = (leads && !gate.only_voter.load(Acquire)).then_some(lease);
        if let Some(lease) = lease {
            let is_voter = voters.iter().any(|side| side.contains(&own));
            let acknowledged = gate.acknowledged.by_quorum(now.term, own, &voters).filter(|_| is_voter);
            // Start the lease no later than `looked_ns`, when the voters were read. A sole voter's acknowledgement is
            // always current, but voters may have been added since that read.
            let end = acknowledged.map_or(0, |sent| sent.min(looked_ns) + lease.as_nanos() as u64);
            gate.hold_reads_after_outage();
            gate.lease_end_ns.store(end, Release);
        }
        now.lease = gate.is_open();
        gate.is_lease_published.store(now.lease, Release);
        state.send_if_modified(|last| std::mem::replace(last, now) != now);
        gate.changed.notify_waiters();
        let acknowledged = async {
            let Some(lease) = lease else { return std::future::pending().await };
            if now.lease || is_alone {
                tokio::time::sleep(lease / CHECKS_PER_LEASE).await;
            }
            if !is_alone {
                answered.await;
            }
        };
        let applied = async {
            // A new leader waits until the first entry of its term is applied, which notifies `gate.changed`.
            let changed = gate.changed.notified();
            if !leads || gate.applied_term.load(Acquire) == now.term {
                std::future::pending().await
            } else {
                changed.await
            }
        };
        let expired = async {
            if lease.is_none() || !now.lease {
                return std::future::pending().await;
            }
            while let left_ns @ 1.. = gate.lease_end_ns.load(Acquire).saturating_sub(now_ns()) {
                tokio::time::sleep(Duration::from_nanos(left_ns)).await;
            }
        };
        let goes_on = tokio::select! {
            runs = next_change(&mut server, &mut seen) => {
                gate.server_changed.notify_one();
                runs
            }
            _ = heard_leader.changed() => true,
            () = acknowledged => true,
            () = applied => true,
            () = expired => true,
        };
        if !goes_on {
            break;
        }
    }
    gate.stop(&state);
}

/// Waits until the vote, the role, the leader or the membership differs from `seen`. Returns false if the raft core has
/// stopped.
///
/// Ignores the time of the last leader contact, which changes a follower's metrics with every request.
async fn next_change(
    server: &mut WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    seen: &mut RaftServerMetrics<TypeConfig>,
) -> bool {
    while server.changed().await.is_ok() {
        let now = server.borrow_watched();
        seen.last_leader_contact = now.last_leader_contact;
        if *seen != *now {
            seen.clone_from(&now);
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leading(gate: &Gate, term: u64) {
        gate.set_leader_term(term);
        gate.note_applied(term, 10);
    }

    #[test]
    fn the_gate_is_open_while_the_lease_lasts_and_until_it_is_given_up() {
        let gate = Gate::default();
        leading(&gate, 3);
        assert!(!gate.is_open(), "no lease");
        gate.lease_end_ns.store(now_ns() + 1_000_000_000, Release);
        assert!(gate.is_open());
        gate.give_up_current_lease();
        assert!(!gate.is_open());
        // A new term starts without a lease, but the leader can acquire one again.
        leading(&gate, 5);
        assert!(!gate.is_open());
        gate.lease_end_ns.store(now_ns() + 1_000_000_000, Release);
        assert!(gate.is_open());
        gate.lease_end_ns.store(now_ns() - 1, Release);
        assert!(!gate.is_open());
        gate.only_voter.store(true, Release);
        assert!(gate.is_open());
        gate.note_applied(4, 11);
        assert!(!gate.is_open(), "nothing of its term was applied");
    }

    #[test]
    fn a_lease_is_extended_only_in_its_term() {
        let gate = Gate::default();
        leading(&gate, 5);
        gate.extend_lease(3, now_ns() + 60_000_000_000);
        assert!(!gate.is_open());
        gate.extend_lease(5, now_ns() + 60_000_000_000);
        assert!(gate.is_open());
    }

    #[test]
    fn an_only_voter_that_asks_for_more_goes_by_its_lease() {
        let gate = Gate::default();
        leading(&gate, 1);
        gate.set_only_voter(true);
        assert!(gate.is_open());
        gate.end_sole_voter_exemption();
        assert!(!gate.is_open());
        // The membership in the metrics may be briefly stale.
        gate.set_only_voter(true);
        assert!(!gate.is_open());
        gate.lease_end_ns.store(now_ns() + 1_000_000_000, Release);
        assert!(gate.is_open());
    }

    #[tokio::test]
    async fn who_waits_for_an_entry_is_woken_when_it_is_applied_or_never_will_be() {
        let gate = Gate::default();
        let (mut early, mut late) = (gate.applied(LogIndex(5)), gate.applied(LogIndex(9)));
        gate.note_applied(1, 4);
        assert!(early.try_recv().is_err());
        gate.note_applied(1, 6);
        assert_eq!(early.try_recv(), Ok(()));
        assert!(late.try_recv().is_err());
        assert_eq!(gate.applied(LogIndex(6)).await, Ok(()));
        gate.stop(&watch::Sender::new(Leadership::UNKNOWN));
        assert!(late.await.is_err());
        assert!(gate.applied(LogIndex(7)).await.is_err());
    }
}
