//! Tracks which of the leader's requests each voter has acknowledged. The lease is computed from this record.
//!
//! openraft's own record is not usable for the lease: its clock stops while the machine is suspended, and it does not
//! see coalesced heartbeats. The sending side records each response with the send time of the matching request.
//!
//! A response counts whether the follower accepted the entries or reported a conflict. In both cases the follower has
//! heard from this leader, no earlier than the send time, and votes for no other node for one election timeout.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::clock::boottime_ns;

#[derive(Default)]
pub(super) struct Acknowledged {
    account: Mutex<Account>,
    /// Notified when an acknowledgement is recorded.
    pub(super) changed: Notify,
}

#[derive(Default)]
struct Account {
    /// The term in which the requests were sent.
    term: u64,
    /// For each voter, the send time (`boottime_ns`) of the latest request that it has acknowledged.
    sent: Vec<(u64, u64)>,
}

impl Acknowledged {
    /// Records that `node` has acknowledged a request which this node sent at `sent_ns` as the leader of `term`.
    pub(super) fn book(&self, term: u64, node: u64, sent_ns: u64) {
        self.book_silently(term, node, sent_ns);
        self.changed.notify_waiters();
    }

    /// Like `book`, but does not notify [`Self::changed`].
    pub(super) fn book_silently(&self, term: u64, node: u64, sent_ns: u64) {
        let mut account = self.account.lock();
        if term < account.term {
            return;
        }
        if term > account.term {
            *account = Account { term, sent: Vec::new() };
        }
        match account.sent.iter_mut().find(|(known, _)| *known == node) {
            Some((_, last)) => *last = sent_ns.max(*last),
            None => account.sent.push((node, sent_ns)),
        }
    }

    /// Returns the send time of the latest request that `node` has acknowledged.
    pub(super) fn by(&self, node: u64) -> Option<u64> {
        self.account.lock().sent.iter().find(|(known, _)| *known == node).map(|(_, sent)| *sent)
    }

    /// Returns the latest time at or after which requests were sent that a quorum has acknowledged, or `None` if no
    /// quorum has responded in `term`.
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
        account.book(7, 2, 100);
        assert_eq!(account.by_quorum(7, 1, &five), None, "two of five");
        account.book(7, 3, 200);
        assert_eq!(account.by_quorum(7, 1, &five), Some(100));
        account.book(7, 4, 300);
        assert_eq!(account.by_quorum(7, 1, &five), Some(200));
        account.book(7, 4, 150);
        assert_eq!(account.by_quorum(7, 1, &five), Some(200), "an answer that came late takes nothing back");
        assert_eq!(account.by_quorum(7, 9, &[voters(&[2, 3, 4])]), Some(200), "a leader without a vote does not count");
        // Acknowledgements count only in their own term.
        assert_eq!(account.by_quorum(8, 1, &five), None);
        account.book(8, 2, 400);
        account.book(7, 3, 500);
        assert_eq!((account.by_quorum(7, 1, &five), account.by_quorum(8, 1, &five)), (None, None));
    }

    #[test]
    fn while_voters_change_both_sides_are_asked() {
        let account = Acknowledged::default();
        let both = [voters(&[1, 2, 3]), voters(&[1, 4, 5])];
        account.book(1, 2, 100);
        account.book(1, 3, 110);
        assert_eq!(account.by_quorum(1, 1, &both), None);
        account.book(1, 5, 50);
        assert_eq!(account.by_quorum(1, 1, &both), Some(50));
    }

    #[test]
    fn an_only_voter_has_its_own_word() {
        let before = boottime_ns();
        assert!(Acknowledged::default().by_quorum(1, 1, &[voters(&[1])]) >= Some(before));
        assert_eq!(Acknowledged::default().by_quorum(1, 1, &[]), None);
    }
}
