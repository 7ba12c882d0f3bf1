//! What a group's handle knows of leadership without asking anybody: the gate of reads, and the lease.
//!
//! # The lease
//! A voter that hears a leader votes for nobody else for one longest election timeout (openraft calls
//! that the leader's lease). So when a quorum has acknowledged something that the leader *sent* at an instant,
//! no other node can lead before that instant plus the timeout. The lease ends a tenth earlier, which is for
//! clocks that do not run at the same rate.
//!
//! That is true only if
//! - an acknowledgement is one of the very request whose instant counts (`acknowledged`);
//! - a voter that restarts, and has forgotten what it heard, keeps quiet for as long (`votes`);
//! - a leadership transfer overrides only the promises to the leader that asked for it;
//! - the leader stops to trust its lease *before* it asks another to take over, and for the rest of the term,
//!   because the request may arrive at any time later;
//! - an only voter, whose lease never ends, stops to be one *before* it asks for a second;
//! - the clock does not stop with the machine: instants are taken from, and the lease is measured on, the clock that
//!   goes on while the machine sleeps.
//!
//! The last does not hold for a virtual machine whose host holds it and its clocks with it. Nothing inside can tell, so the manual names
//! this case; a read index does not rest on a clock.
//!
//! Every answer to an append request counts, heartbeats and entries alike. Under load there are thousands a second;
//! they are looked at a dozen times in a lease. The coalesced heartbeats of an idle group count too (`quiescence`).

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
use super::types::{LogId, TypeConfig, Vote};
use crate::types::{LogIndex, NodeId};

/// Part of the longest election timeout that is left for clocks that run at different rates.
const DRIFT_MARGIN_DIVISOR: u32 = 10;
/// Looks at what was acknowledged in one lease, at most.
const LOOKS_PER_LEASE: u32 = 12;
/// After so long without a lease, reads wait for the [proposals](Proposals) in flight. No client is given up on sooner.
const OUTAGE_MIN_NS: u64 = 1_000_000_000;

/// How long after an acknowledged instant a leader may trust that it leads.
pub(super) fn lease_of(election_max: Duration) -> Duration {
    election_max - election_max / DRIFT_MARGIN_DIVISOR
}

/// What a node is in a group, as of the last change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// The current term.
    pub term: u64,
    /// Who leads, if known.
    pub leader: Option<NodeId>,
    /// What this node is.
    pub role: Role,
    /// This node leads, has applied an entry of its term, and holds the lease.
    pub lease: bool,
}

impl Leadership {
    pub(super) const UNKNOWN: Leadership = Leadership { term: 0, leader: None, role: Role::Learner, lease: false };
}

/// What the group's handle reads without asking anybody.
pub(super) struct Gate {
    /// The term this node leads, or 0.
    pub(super) leader_term: AtomicU64,
    /// The term of the last applied entry.
    pub(super) applied_term: AtomicU64,
    /// The index of the last applied entry, plus 1; 0 when there is none.
    pub(super) applied_next: AtomicU64,
    /// The last applied entry.
    applied_id: Mutex<Option<LogId>>,
    /// The index of the newest entry that the machine was given, plus 1: clients may have been told of its effects, although
    /// it does not count as applied yet.
    given_next: AtomicU64,
    /// That entry.
    pub(super) given_id: Mutex<Option<LogId>>,
    /// Whether the next entry has to wait.
    pub(super) hold: Hold,
    pub(super) proposals: Arc<Proposals>,
    /// This node is the only voter, so that no other can lead: its lease never ends.
    pub(super) only_voter: AtomicBool,
    /// More voters were asked for: from then on even a sole voter depends on its lease.
    may_grow: AtomicBool,
    /// A defect that tests plant: this node behaves as if it were the only voter.
    ignores_lease: AtomicBool,
    /// What the voters have acknowledged.
    pub(super) acknowledged: Acknowledged,
    /// The commits that followers wait for.
    pub(super) notices: Demand,
    /// When the lease of `leader_term` ends, on the clock of `now_ns`. Set to 0 before the term changes.
    lease_end_ns: AtomicU64,
    /// Held while `leader_term` changes, and while the lease is extended from outside of [`watch_leadership`].
    term_lock: Mutex<()>,
    /// [`Leadership::lease`] as it was last published.
    is_lease_published: AtomicBool,
    /// Whether the group is idle, and what this replica has promised meanwhile.
    pub(super) quiescence: Quiescence,
    /// The term in which this node has asked another to lead, or 0.
    given_up_term: AtomicU64,
    /// The vote of the newest leader that has called. openraft reports a leader only once that vote is on disk.
    heard_leader: watch::Sender<Option<Vote>>,
    /// The entries before this index are to be purged.
    pub(super) purge_before: AtomicU64,
    /// The raft core has ended.
    pub(super) stopped: AtomicBool,
    /// This replica's state is not what the log leads to.
    pub(super) unfit: AtomicBool,
    /// This replica has applied what its leader does not have.
    pub(super) contradicted: AtomicBool,
    /// Something of the above, other than the index and the lease, has changed.
    pub(super) changed: Notify,
    /// Wakes `ticks` when the vote, the role or the members have changed, or the group has ended.
    pub(super) server_changed: Notify,
    /// The lowest value of `applied_next` that a task waits for; `u64::MAX` if there is none.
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
    /// See `Group::read_gate`.
    pub(super) fn admits_reads(&self) -> bool {
        self.is_open() && self.proposals.are_settled()
    }

    /// Must precede each renewal of the lease, and each read index.
    pub(super) fn hold_reads_after_outage(&self) {
        let end_ns = self.lease_end_ns.load(Acquire);
        if end_ns != 0 && now_ns().saturating_sub(end_ns) > OUTAGE_MIN_NS && !self.only_voter.load(Acquire) {
            self.proposals.hold_reads();
        }
    }

    /// Whether this node leads, has applied an entry of its term, and holds the lease.
    pub(super) fn is_open(&self) -> bool {
        let term = self.leader_term.load(Acquire);
        if term == 0 || self.applied_term.load(Acquire) != term {
            return false;
        }
        if self.only_voter.load(Acquire) {
            return true;
        }
        // The lease is of this term if the term is still the same after it was read: it is zero
        // while the term changes, and terms do not come back.
        let end = self.lease_end_ns.load(Acquire);
        now_ns() < end && self.given_up_term.load(SeqCst) != term && self.leader_term.load(Acquire) == term
    }

    /// Whether this node leads in a term, and has not offered leadership to another.
    pub(super) fn leads_in(&self, term: u64) -> bool {
        term != 0 && self.leader_term.load(Acquire) == term && self.given_up_term.load(SeqCst) != term
    }

    /// Extends the lease by what all members have acknowledged. This wakes no task unless the lease had lapsed.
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

    /// The last applied entry.
    pub(super) fn last_applied(&self) -> Option<LogIndex> {
        self.applied_next.load(Acquire).checked_sub(1).map(LogIndex)
    }

    /// Notes an applied entry. Returns whether its term is new.
    pub(super) fn note_applied_id(&self, id: LogId) -> bool {
        *self.applied_id.lock() = Some(id);
        self.note_applied(id.leader_id.term, id.index)
    }

    /// The last applied entry with its leader.
    pub(super) fn applied_id(&self) -> Option<LogId> {
        *self.applied_id.lock()
    }

    /// The machine is about to apply an entry.
    pub(super) fn note_given(&self, id: LogId) {
        *self.given_id.lock() = Some(id);
        self.given_next.store(id.index + 1, SeqCst);
    }

    /// The newest entry whose effects a client may have been told of.
    pub(super) fn last_given(&self) -> Option<LogIndex> {
        self.given_next.load(SeqCst).checked_sub(1).map(LogIndex)
    }

    /// Leadership is about to be offered to another node: no read of this term trusts the lease any more.
    pub(super) fn give_up(&self, term: u64) {
        self.given_up_term.store(term, SeqCst);
    }

    /// Notes the vote of a leader's request. Clients can then be sent to that leader even while the disk here hangs.
    pub(super) fn note_leader(&self, vote: Vote) {
        if vote.committed && *self.heard_leader.borrow() < Some(vote) {
            self.heard_leader.send_replace(Some(vote));
        }
    }

    /// This node has voted for another: should it lead still, no read trusts its lease any more.
    pub(super) fn give_way(&self) {
        match self.leader_term.load(Acquire) {
            0 => {}
            term => self.give_up(term),
        }
    }

    /// More voters are about to be asked for. A leader that is stopped right after they are there, and wakes up when
    /// another leads, must not take itself for the only voter still.
    pub(super) fn give_up_being_alone(&self) {
        self.may_grow.store(true, SeqCst);
        self.only_voter.store(false, SeqCst);
    }

    /// Notes whether this node is the only voter.
    fn set_only_voter(&self, is_only: bool) {
        let is_only = is_only && !self.may_grow.load(SeqCst) || self.ignores_lease.load(SeqCst);
        self.only_voter.store(is_only, SeqCst);
        // More voters may have been requested in the meantime.
        if is_only && self.may_grow.load(SeqCst) && !self.ignores_lease.load(SeqCst) {
            self.only_voter.store(false, SeqCst);
        }
    }

    /// Plants a defect: the gate is open for any node that believes it is the leader.
    pub(super) fn ignore_lease(&self) {
        self.ignores_lease.store(true, SeqCst);
        self.only_voter.store(true, SeqCst);
    }

    /// A term in which this node leads has begun, or ended (0).
    fn set_leader_term(&self, term: u64) {
        if self.leader_term.load(Acquire) != term {
            let _changing = self.term_lock.lock();
            self.lease_end_ns.store(0, Release);
            self.leader_term.store(term, Release);
            // The first entry of the next term settles them.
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
            // Who waited may have given up.
            sender.send(()).ok();
        }
        self.wanted_next.store(waiting.first_key_value().map_or(u64::MAX, |(next, _)| *next), SeqCst);
    }

    /// Yields when the entry is applied, an error when the group ends first.
    pub(super) fn applied(&self, index: LogIndex) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let wanted = index.0 + 1;
        {
            let mut waiting = self.waiting.lock();
            waiting.entry(wanted).or_default().push(sender);
            let first = waiting.first_key_value().map_or(u64::MAX, |(next, _)| *next);
            self.wanted_next.store(first, SeqCst);
        }
        // The applying task has either seen what is wanted, or is seen here.
        let next = self.applied_next.load(SeqCst);
        if next >= wanted {
            self.wake(next);
        } else if self.stopped.load(SeqCst) {
            self.waiting.lock().clear();
        }
        receiver
    }

    /// Waits until the raft core has ended.
    pub(super) async fn wait_stopped(&self) {
        loop {
            let changed = self.changed.notified();
            if self.stopped.load(Acquire) {
                return;
            }
            changed.await;
        }
    }

    /// This node leads a group that has no other member.
    pub(super) fn lead_alone(&self, term: u64) {
        self.set_only_voter(true);
        self.set_leader_term(term);
    }

    /// Tells everybody that the group has ended.
    pub(super) fn stop(&self, state: &watch::Sender<Leadership>) {
        self.set_leader_term(0);
        self.stopped.store(true, SeqCst);
        self.changed.notify_waiters();
        self.waiting.lock().clear();
        self.server_changed.notify_one();
        state.send_modify(|last| *last = Leadership { leader: None, role: Role::Stopped, lease: false, ..*last });
    }
}

/// Keeps the gate up to date until the core ends.
pub(super) async fn watch_leadership(
    mut server: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    gate: Arc<Gate>,
    lease: Duration,
    state: watch::Sender<Leadership>,
) {
    let (mut seen, mut heard_leader) = (server.borrow_watched().clone(), gate.heard_leader.subscribe());
    gate.server_changed.notify_one();
    loop {
        // From here on no answer is missed.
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
            // An only voter acknowledges itself at any time, and may have more voters since it looked.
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
                tokio::time::sleep(lease / LOOKS_PER_LEASE).await;
            }
            if !is_alone {
                answered.await;
            }
        };
        let applied = async {
            // Leads without having applied an entry of the term: the task that applies one reports it.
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

/// Waits until the vote, the role, the leader or the members differ from `seen`. Returns false when the raft core has ended.
///
/// A follower's metrics also change with every request of its leader, because they include the time of the last contact.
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
        gate.give_way();
        assert!(!gate.is_open());
        // Another term of the same leader begins without a lease, and with the right to one.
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
        gate.give_up_being_alone();
        assert!(!gate.is_open());
        // What is known of the members may be old for a moment.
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
