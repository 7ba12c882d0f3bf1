//! The voters whose confirmations a leader counts, and the choice among them. `confirmations` has the protocol.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use super::types::{EntryPayload, LogId, Membership};
use super::wire::Append;
use crate::types::NodeId;

/// A replica's statement to a leader: its stored vote is for that leader in `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Confirmation {
    pub(crate) node: NodeId,
    pub(crate) term: u64,
}

/// One set of voters, or two in a joint configuration. None before the first membership.
#[derive(Clone, Default)]
pub(super) struct Voters(Arc<[BTreeSet<u64>]>);

fn has_majority(side: &BTreeSet<u64>, nodes: &[u64]) -> bool {
    side.iter().filter(|voter| nodes.contains(voter)).count() * 2 > side.len()
}

impl Voters {
    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        self.0.iter().flatten().copied()
    }

    pub(super) fn is_quorum(&self, nodes: &[u64]) -> bool {
        !self.0.is_empty() && self.0.iter().all(|side| has_majority(side, nodes))
    }

    /// Returns the first of `candidates` that are needed for a quorum with `own`, or `None` if all are too few.
    pub(super) fn complete_quorum(&self, own: u64, candidates: impl IntoIterator<Item = u64>) -> Option<Vec<u64>> {
        let mut nodes = vec![own];
        for node in candidates {
            let is_needed = self.0.iter().any(|side| side.contains(&node) && !has_majority(side, &nodes));
            if is_needed && !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        self.is_quorum(&nodes).then(|| nodes.split_off(1))
    }
}

/// A replica's applied voters, and how far its followers may be ahead of its state machine.
#[derive(Default)]
pub(super) struct Quorum {
    voters: Mutex<Voters>,
    /// The newest entry that was sent as a membership, or announced as committed, before it was applied here.
    exposed: Mutex<Option<LogId>>,
}

impl Quorum {
    /// Must be called before the membership's entry counts as applied.
    pub(super) fn note_applied(&self, membership: &Membership) {
        *self.voters.lock() = Voters(membership.get_joint_config().as_slice().into());
    }

    /// Must be called before `request` is sent.
    pub(super) fn note_request(&self, request: &Append, applied: Option<LogId>) {
        let membership = request.entries.iter().rfind(|entry| matches!(entry.payload, EntryPayload::Membership(_)));
        let newest = request.leader_commit.max(membership.map(|entry| entry.log_id));
        if newest > applied {
            let mut exposed = self.exposed.lock();
            *exposed = newest.max(*exposed);
        }
    }

    /// Returns the voters, unless a follower may have a membership or a commit after `applied`.
    pub(super) fn voters_at(&self, applied: LogId) -> Option<Voters> {
        let is_current = *self.exposed.lock() <= Some(applied);
        is_current.then(|| self.voters.lock().clone())
    }
}

#[cfg(test)]
mod tests {
    use super::super::types::{Entry, LeaderId, PeerNode, Vote};
    use super::*;

    fn voters(sides: &[&[u64]]) -> Voters {
        Voters(sides.iter().map(|side| side.iter().copied().collect()).collect())
    }

    #[test]
    fn a_quorum_is_a_majority_of_each_side() {
        let three = voters(&[&[1, 2, 3]]);
        assert!(three.is_quorum(&[1, 3]) && !three.is_quorum(&[1, 1]) && !three.is_quorum(&[1, 4]));
        assert!(voters(&[&[1]]).is_quorum(&[1]) && !voters(&[]).is_quorum(&[1]));
        assert!(!voters(&[&[1, 2, 3, 4]]).is_quorum(&[1, 2]));
        let joint = voters(&[&[1, 2, 3], &[1, 3, 4]]);
        assert!(joint.is_quorum(&[1, 3]) && joint.is_quorum(&[1, 2, 4]) && !joint.is_quorum(&[1, 2]));
    }

    #[test]
    fn only_voters_that_a_side_needs_are_chosen() {
        assert_eq!(voters(&[&[1, 2, 3]]).complete_quorum(1, [9, 1, 3, 2]), Some(vec![3]));
        assert_eq!(voters(&[&[1, 2, 3, 4, 5]]).complete_quorum(1, [5, 5, 2, 3]), Some(vec![5, 2]));
        assert_eq!(voters(&[&[1, 2, 3, 4, 5]]).complete_quorum(1, [5]), None);
        assert_eq!(voters(&[&[1, 2, 3], &[1, 4, 5]]).complete_quorum(1, [2, 3, 5, 4]), Some(vec![2, 5]));
    }

    #[test]
    fn the_voters_are_unknown_while_a_follower_may_be_ahead() {
        let id = |term, index| LogId { leader_id: LeaderId { term, node_id: 1 }, index };
        let membership =
            Membership::new(vec![[1].into()], std::collections::BTreeMap::from([(1, PeerNode::default())]));
        let quorum = Quorum::default();
        let send = |payload, commit| {
            let vote = Vote { leader_id: id(1, 0).leader_id, committed: true };
            let entries = vec![Entry { log_id: id(1, 9), payload }];
            let request = Append { vote, prev_log_id: None, entries, leader_commit: Some(id(1, commit)) };
            quorum.note_request(&request, Some(id(1, 5)));
        };
        let are_known = |term, index| quorum.voters_at(id(term, index)).is_some();
        send(EntryPayload::Blank, 5);
        assert!(are_known(1, 5));
        send(EntryPayload::Blank, 6);
        assert!(!are_known(1, 5) && are_known(1, 6));
        send(EntryPayload::Membership(membership.expect("valid")), 5);
        send(EntryPayload::Blank, 7);
        assert!(!are_known(1, 8) && are_known(1, 9));
        assert!(are_known(2, 8), "a later term has replaced the entry");
    }
}
