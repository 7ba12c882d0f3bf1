//! When a replica may stand for election.
//!
//! A replica of [`Standing::Unknown`] may have forgotten memberships. Its leader gives it the log from the beginning,
//! or an old snapshot. On the way it may pass a membership in which it was the only voter. openraft elects an only
//! voter at once and asks nobody, so `tally` cannot prevent this second leader.
//!
//! So the replica switches its elections off before openraft sees such a membership. It switches them on again when
//! - it has a later membership: from then on it needs the votes of others;
//! - it has caught up with a leader; or
//! - an operator accepts a loss, and no leader is heard. An operator accepts losses for all groups of a node, and some
//!   of these may have a leader.
//!
//! The replica cannot simply wait until it has caught up. Of two voters it may have the longer log, and then it does
//! not vote for the other.
//!
//! A replica of [`Standing::Cut`] has every membership that it has confirmed, because the log syncs them. If it is the
//! only voter of its last one, it is alone.

use std::sync::Weak;
use std::time::Duration;

use openraft::Instant as _;

use super::peers::Member;
use super::tally::Standing;
use super::types::{Entry, EntryPayload, Membership, StoredMembership};

/// Longest election timeouts without a leader before an accepted loss counts. A leader dials again within this time.
const SILENCE_TIMEOUTS: u32 = 4;

fn index_of(stored: &StoredMembership) -> u64 {
    stored.log_id().map_or(0, |id| id.index)
}

impl Member {
    /// Switches elections on, unless something speaks against it.
    pub(super) fn allow_elections(&self) {
        let alone_at = self.alone_at.lock();
        if self.votes.silence().is_none() && (alone_at.is_none() || !self.may_lack_memberships()) {
            self.raft.runtime_config().elect(true);
        }
    }

    /// The last membership here may be older than one that this replica has confirmed.
    pub(super) fn may_lack_memberships(&self) -> bool {
        self.votes.standing() == Standing::Unknown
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
        let mut alone_at = self.alone_at.lock();
        if self.may_lack_memberships() && membership.voter_ids().eq([self.node.0]) {
            *alone_at = (*alone_at).max(Some(index));
            self.raft.runtime_config().elect(false);
        }
    }

    /// Switches elections on again after a later membership or an accepted loss. Ends when the replica is trusted.
    pub(super) async fn watch_candidacy(member: Weak<Self>, election_max: Duration) {
        loop {
            tokio::time::sleep(election_max).await;
            let Some(member) = member.upgrade().filter(|member| member.may_lack_memberships()) else { return };
            let state = member.raft.with_raft_state(move |state| {
                let is_heard =
                    state.vote_last_modified().is_some_and(|at| at.elapsed() < election_max * SILENCE_TIMEOUTS);
                (index_of(state.membership_state.effective()), is_heard)
            });
            let Ok((index, is_heard)) = state.await else { return };
            let is_accepted = member.votes.accepts_loss() && !is_heard;
            member.alone_at.lock().take_if(|alone_at| index > *alone_at || is_accepted);
            member.allow_elections();
        }
    }
}
