//! What each voter has acknowledged of what this node sent as a leader: what leases rest on.
//!
//! openraft's own record cannot carry the lease: its clock stops while the machine sleeps, and it does not see coalesced
//! heartbeats. Every answer is booked on the request that it belongs to, by the side of the bus that sent it.
//!
//! An answer counts whether the follower took the entries or found that they do not fit: in both cases it has heard
//! this leader, and votes for nobody else for a while. It had heard it at the earliest when the request was sent.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::clock::boottime_ns;

/// The account of a group.
#[derive(Default)]
pub(super) struct Acknowledged {
    account: Mutex<Account>,
    /// Something was booked.
    pub(super) changed: Notify,
}

#[derive(Default)]
struct Account {
    /// The term of the leader whose requests these are.
    term: u64,
    /// By voter, when the latest request was sent that it has answered, on the clock of `boottime_ns`.
    sent: Vec<(u64, u64)>,
}

impl Acknowledged {
    /// A node has answered a request that was sent at an instant, in a term in which this node leads.
    pub(super) fn book(&self, term: u64, node: u64, sent_ns: u64) {
        self.book_silently(term, node, sent_ns);
        self.changed.notify_waiters();
    }

    /// The same, without waking those who wait for [`Self::changed`].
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

    /// When the latest request was sent that a node has answered.
    pub(super) fn by(&self, node: u64) -> Option<u64> {
        self.account.lock().sent.iter().find(|(known, _)| *known == node).map(|(_, sent)| *sent)
    }

    /// The latest instant for which it holds that a quorum has acknowledged something that was sent then or later.
    /// While the voters change, that is a quorum of those before and one of those after. `own` acknowledges
    /// everything immediately, if it is a voter. `None`: there was no such instant in this term.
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
        // What was answered in one term says nothing about another.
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
