//! Decides when a replica may stand for election.
//!
//! A replica that lost its log, or was restored from an older copy, may lack recent memberships. Its leader sends it
//! the log from the start, or an old snapshot, which may include a membership in which this replica was the only voter.
//! openraft elects a sole voter at once, without requesting votes, so `tally` cannot prevent a second leader.
//!
//! The replica therefore disables elections before openraft sees such a membership. It enables them again when it has a
//! later membership that requires other votes, or when it has caught up with a leader. An operator's acceptance of data
//! loss does not enable elections, because the current voters may be running and have every entry.
//!
//! The replica cannot simply wait until it has caught up. In a group of two voters it may have the longer log, so it
//! would never vote for the other, and no leader would be elected.
//!
//! A replica that lost only the unsynced tail of its log still has every membership that it acknowledged, because
//! memberships are always synced. If its last membership makes it the only voter, it really is the only voter.

use std::sync::Weak;
use std::time::Duration;

use super::election_timer::ElectionTimer;
use super::peers::Member;
use super::types::{Entry, EntryPayload, Membership, StoredMembership};

fn index_of(stored: &StoredMembership) -> u64 {
    stored.log_id().map_or(0, |id| id.index)
}

impl Member {
    pub(super) fn change_candidacy(&self, change: impl FnOnce(&mut ElectionTimer)) {
        let mut timer = self.election_timer.lock();
        let timer_ran = timer.runs();
        change(&mut timer);
        if timer.runs() != timer_ran {
            self.raft.runtime_config().elect(!timer_ran);
        }
    }

    /// Enables elections, unless the replica is in its quiet period after a restart (`votes`), or is the only voter of
    /// a membership that may be outdated.
    pub(super) fn allow_elections(&self) {
        self.change_candidacy(|it| {
            it.is_allowed |= self.votes.silence().is_none() && (it.alone_at.is_none() || !self.may_lack_memberships());
        });
    }

    /// Marks the log as trusted and enables elections. A sole voter has no peer to catch up with, and has promised its
    /// vote to no leader.
    pub(super) fn only_voter_trusts_itself(&self) -> std::io::Result<()> {
        self.votes.trust()?;
        self.change_candidacy(|it| it.is_allowed = true);
        Ok(())
    }

    /// Pauses the election timer while the replica is quiescent.
    pub(super) fn note_quiescence(&self, is_quiescent: bool) {
        self.change_candidacy(|it| it.is_quiescent = is_quiescent);
    }

    /// Returns whether the latest local membership may be older than one that this replica has acknowledged.
    pub(super) fn may_lack_memberships(&self) -> bool {
        self.votes.may_lack_memberships()
    }

    /// Like `note_membership`, for each membership in `entries`. Must be called before openraft receives the entries.
    pub(super) fn note_entries(&self, entries: &[Entry]) {
        for entry in entries {
            if let EntryPayload::Membership(membership) = &entry.payload {
                self.note_membership_at(entry.log_id.index, membership);
            }
        }
    }

    /// Disables elections if the membership may be outdated and has this replica as its only voter. Must be called
    /// before openraft can start an election with it.
    pub(super) fn note_membership(&self, stored: &StoredMembership) {
        self.note_membership_at(index_of(stored), stored.membership());
    }

    fn note_membership_at(&self, index: u64, membership: &Membership) {
        self.change_candidacy(|it| {
            if self.may_lack_memberships() && membership.voter_ids().eq([self.node.0]) {
                it.alone_at = it.alone_at.max(Some(index));
                it.is_allowed = false;
            }
        });
    }

    /// Enables elections again once a membership after `alone_at` has arrived. Exits when the replica is trusted.
    pub(super) async fn watch_candidacy(member: Weak<Self>, election_max: Duration) {
        loop {
            tokio::time::sleep(election_max).await;
            let Some(member) = member.upgrade().filter(|member| member.may_lack_memberships()) else { return };
            let index = member.raft.with_raft_state(|state| index_of(state.membership_state.effective()));
            let Ok(index) = index.await else { return };
            member.election_timer.lock().alone_at.take_if(|alone_at| index > *alone_at);
            member.allow_elections();
        }
    }
}
