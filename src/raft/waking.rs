//! The methods of `Group` that query and end quiescence.

use super::group::Group;

impl Group {
    /// Returns whether this replica's raft timers are paused because the group is idle.
    pub(crate) fn is_quiescent(&self) -> bool {
        let vote = self.member().and_then(|member| member.votes.vote());
        vote.is_some_and(|vote| self.gate().quiescence.is_under(vote.leader_id))
    }

    /// Wakes a quiescent leader, so that it can accept a new entry.
    pub(super) async fn wake(&self) {
        let quiescence = &self.gate().quiescence;
        if let Some(member) = self.member().filter(|_| quiescence.is_stale()) {
            // A failed heartbeat round is ignored: without a quorum, openraft rejects the entry and reports why.
            Box::pin(quiescence.wake_for_entry(member.node.0, member.read_index_by_core())).await;
        }
    }
}
