//! When a replica may stand for election.
//!
//! A replica that lost its log, or was restored from an older copy, may have forgotten memberships. Its leader gives it the log from the beginning,
//! or an old snapshot. On the way it may pass a membership in which it was the only voter. openraft elects an only
//! voter immediately and asks nobody, so `tally` cannot prevent this second leader.
//!
//! So the replica switches its elections off before openraft sees such a membership. It switches them on again when
//! it has a later membership, in which it needs the votes of others, or has caught up with a leader. An operator who accepts
//! a loss does not switch them on: the real voters may be there and have everything.
//!
//! The replica cannot simply wait until it has caught up. Of two voters it may have the longer log, and then it does
//! not vote for the other.
//!
//! A replica that only lost the unsynced end of its log has every membership that it has confirmed, because the log syncs them. If it is the
//! only voter of its last one, it is alone.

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

    /// Switches elections on, unless something speaks against it.
    pub(super) fn allow_elections(&self) {
        self.change_candidacy(|it| {
            it.is_allowed |= self.votes.silence().is_none() && (it.alone_at.is_none() || !self.may_lack_memberships());
        });
    }

    /// Trusts the log and switches elections on: an only voter has nobody to catch up with, and has promised nothing.
    pub(super) fn only_voter_trusts_itself(&self) -> std::io::Result<()> {
        self.votes.trust()?;
        self.change_candidacy(|it| it.is_allowed = true);
        Ok(())
    }

    /// Pauses the election timer while the replica is quiescent.
    pub(super) fn note_quiescence(&self, is_quiescent: bool) {
        self.change_candidacy(|it| it.is_quiescent = is_quiescent);
    }

    /// The last membership here may be older than one that this replica has confirmed.
    pub(super) fn may_lack_memberships(&self) -> bool {
        self.votes.may_lack_memberships()
    }

    /// Looks at entries before openraft gets them.
    pub(super) fn note_entries(&self, entries: &[Entry]) {
        for entry in entries {
            if let EntryPayload::Membership(membership) = &entry.payload {
                self.note_membership_at(entry.log_id.index, membership);
            }
        }
    }

    /// Looks at a membership before openraft can hold an election with it.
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

    /// Switches elections on again after a later membership. Ends when the replica is trusted.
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
