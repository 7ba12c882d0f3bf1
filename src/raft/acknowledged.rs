//! Tracks which of the leader's requests each voter has acknowledged. The lease is computed from this record.
//!
//! openraft's own record is not usable for the lease: its clock stops while the machine is suspended, and it does not
//! see coalesced heartbeats. The sending side records each acknowledgement with the send time of its request.
//!
//! A response counts whether the follower accepted the entries or reported a conflict. In both cases the follower has
//! heard from this leader, no earlier than the send time, and votes for no other node for one election timeout.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::clock::boottime_ns;

/// How long a follower's shortest round trip is remembered. The shortest includes the least queueing and sync time.
const ROUND_TRIP_LASTS_NS: u64 = 2_000_000_000;

#[derive(Default)]
pub(super) struct Acknowledged {
    account: Mutex<AckTimes>,
    round_trip_ns: AtomicU64,
    pub(super) changed: Notify,
}

#[derive(Default)]
struct AckTimes {
    /// The term in which the requests were sent.
    term: u64,
    /// For each voter and learner, the send time (`boottime_ns`) of the latest request that it has acknowledged.
    sent: Vec<(u64, u64)>,
    /// The shortest recent round trip of each follower, in ascending order.
    round_trips: Vec<RoundTrip>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RoundTrip {
    took_ns: u64,
    ended_ns: u64,
    node: u64,
}

impl AckTimes {
    /// Records a round trip, and returns the median of the followers' shortest round trips. Returns `None` if the new
    /// one is not shorter than its follower's recent one.
    fn note_round_trip(&mut self, new: RoundTrip) -> Option<u64> {
        let is_recent = |it: &RoundTrip| new.ended_ns.saturating_sub(it.ended_ns) < ROUND_TRIP_LASTS_NS;
        if self.round_trips.iter().any(|it| it.node == new.node && it.took_ns <= new.took_ns && is_recent(it)) {
            return None;
        }
        self.round_trips.retain(|it| it.node != new.node && is_recent(it));
        self.round_trips.insert(self.round_trips.partition_point(|it| *it < new), new);
        Some(self.round_trips[(self.round_trips.len() - 1) / 2].took_ns)
    }
}

impl Acknowledged {
    /// Records that `node` has acknowledged a request which this node sent at `sent_ns` as the leader of `term`.
    pub(super) fn record_ack(&self, term: u64, node: u64, sent_ns: u64) {
        self.record_ack_without_notify(term, node, sent_ns);
        self.changed.notify_waiters();
    }

    /// Like `record_ack`, but does not notify [`Self::changed`].
    pub(super) fn record_ack_without_notify(&self, term: u64, node: u64, sent_ns: u64) {
        let mut account = self.account.lock();
        if term < account.term {
            return;
        }
        if term > account.term {
            *account = AckTimes { term, ..AckTimes::default() };
        }
        let ended_ns = boottime_ns();
        if let Some(took_ns) =
            account.note_round_trip(RoundTrip { took_ns: ended_ns.saturating_sub(sent_ns), ended_ns, node })
        {
            self.round_trip_ns.store(took_ns, Relaxed);
        }
        match account.sent.iter_mut().find(|(known, _)| *known == node) {
            Some((_, last)) => *last = sent_ns.max(*last),
            None => account.sent.push((node, sent_ns)),
        }
    }

    /// Returns about how long it takes to reach a quorum and back, on idle links.
    pub(super) fn round_trip(&self) -> Duration {
        Duration::from_nanos(self.round_trip_ns.load(Relaxed))
    }

    /// Returns a follower's position by round trip, 0 for the nearest. One that has not responded recently is last.
    pub(super) fn rank(&self, node: u64) -> usize {
        self.account.lock().round_trips.iter().position(|it| it.node == node).unwrap_or(usize::MAX)
    }

    /// Returns the send time of the latest request that `node` has acknowledged.
    pub(super) fn by(&self, node: u64) -> Option<u64> {
        self.account.lock().sent.iter().find(|(known, _)| *known == node).map(|(_, sent)| *sent)
    }

    /// Returns the latest time T such that each voter of some quorum has acknowledged a request sent at or after T.
    /// Returns `None` if no quorum has responded in `term`.
    ///
    /// A joint configuration needs a quorum of both the old and the new voters. If `own` is a voter, it counts as
    /// having acknowledged just now.
    pub(super) fn by_quorum(&self, term: u64, own: u64, voters: &[BTreeSet<u64>]) -> Option<u64> {
        let now = boottime_ns();
        let account = self.account.lock();
        let sent = |voter: &u64| match account.sent.iter().find(|(node, _)| node == voter) {
            _ if *voter == own => now,
            Some((_, sent)) if account.term == term => *sent,
            _ => 0,
        };
        let by_quorum_of = |voters: &BTreeSet<u64>| {
            let mut all: Vec<u64> = voters.iter().map(sent).collect();
            all.sort_unstable_by(|one, other| other.cmp(one));
            all.get(voters.len() / 2).copied().unwrap_or(0)
        };
        voters.iter().map(by_quorum_of).min().filter(|sent| *sent != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    #[test]
    fn a_quorum_has_acknowledged_what_its_slowest_member_has() {
        let account = Acknowledged::default();
        let five = [voters(&[1, 2, 3, 4, 5])];
        assert_eq!(account.by_quorum(7, 1, &five), None);
        account.record_ack(7, 2, 100);
        assert_eq!(account.by_quorum(7, 1, &five), None, "two of five");
        account.record_ack(7, 3, 200);
        assert_eq!(account.by_quorum(7, 1, &five), Some(100));
        account.record_ack(7, 4, 300);
        assert_eq!(account.by_quorum(7, 1, &five), Some(200));
        account.record_ack(7, 4, 150);
        assert_eq!(account.by_quorum(7, 1, &five), Some(200), "an answer that came late takes nothing back");
        assert_eq!(account.by_quorum(7, 9, &[voters(&[2, 3, 4])]), Some(200), "a leader without a vote does not count");
        // Acknowledgements count only in their own term.
        assert_eq!(account.by_quorum(8, 1, &five), None);
        account.record_ack(8, 2, 400);
        account.record_ack(7, 3, 500);
        assert_eq!((account.by_quorum(7, 1, &five), account.by_quorum(8, 1, &five)), (None, None));
    }

    #[test]
    fn the_round_trip_is_the_shortest_recent_one_to_the_nearer_followers() {
        let mut account = AckTimes::default();
        let mut note = |node, took_ns, ended_ns| account.note_round_trip(RoundTrip { took_ns, ended_ns, node });
        assert_eq!(
            [note(2, 50, 0), note(2, 90, 1), note(3, 10, 2), note(4, 70, 3)],
            [Some(50), None, Some(10), Some(50)]
        );
        assert_eq!(note(4, 80, 3 + ROUND_TRIP_LASTS_NS), Some(80), "the others have stopped responding");
    }

    #[test]
    fn while_voters_change_both_sides_are_asked() {
        let account = Acknowledged::default();
        let both = [voters(&[1, 2, 3]), voters(&[1, 4, 5])];
        account.record_ack(1, 2, 100);
        account.record_ack(1, 3, 110);
        assert_eq!(account.by_quorum(1, 1, &both), None);
        account.record_ack(1, 5, 50);
        assert_eq!(account.by_quorum(1, 1, &both), Some(50));
    }

    #[test]
    fn an_only_voter_has_its_own_word() {
        let before = boottime_ns();
        assert!(Acknowledged::default().by_quorum(1, 1, &[voters(&[1])]) >= Some(before));
        assert_eq!(Acknowledged::default().by_quorum(1, 1, &[]), None);
    }
}
