//! What the users of a group see of `quiescence`.

use super::group::Group;

impl Group {
    /// Whether raft's clock is paused here because the group is idle.
    pub fn is_quiescent(&self) -> bool {
        let vote = self.member().and_then(|member| member.votes.vote());
        vote.is_some_and(|vote| self.gate().quiescence.is_under(vote.leader_id))
    }

    /// Makes a leader that has quiesced ready for a new entry.
    pub(super) async fn wake(&self) {
        let quiescence = &self.gate().quiescence;
        if let Some(member) = self.member().filter(|_| quiescence.is_stale()) {
            // If no quorum answers, openraft refuses the entry and says why.
            Box::pin(quiescence.wake_for_entry(member.node.0, member.reads.of_leader(member))).await;
        }
    }
}
