//! Recovery of a replica whose files or log are corrupt or missing: it is reset to empty, and its leader refills it.
//!
//! # Lost entries
//! The log drops the group's entries but keeps its vote. The voter is untrusted until it has caught up with a leader
//! (`votes`). Its data is discarded permanently, so the caller must first check that the group can do without it.
//! Usually that means that another node leads: a leader elected by the other voters has every committed entry.
//!
//! # Lost votes
//! If the log itself was deleted, the votes are lost too. The replica may have voted for a candidate, and could now
//! acknowledge entries from an older leader, which that candidate lacks. Abstaining from elections does not prevent
//! this.
//!
//! However, a candidate persists its own vote before it requests others, so every promise that this replica made is
//! known to another node. Once *every* other voter has reported its vote, the highest of these is at least as high as
//! any lost vote, and the replica adopts it. Until then a voter's group stays closed, unless an operator accepts
//! data loss.
//!
//! A voter that has also lost its votes has nothing to report. If the whole majority that elected some leader has lost
//! its votes, those voters are all untrusted, so the next election needs an operator anyway (`tally`).

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::storage::{RaftLogReader, RaftLogStorage};

use super::blocking::blocking;
use super::log::SharedLog;
use super::snapshot::sync_dir;
use super::types::{LeaderId, Vote};
use super::votes::{note_forgotten, write_marker};
use crate::codec::{Decode, Encode};
use crate::disk::own_files;
use crate::fail_point::FailPoint;
use crate::types::ShardId;

/// A marker file that exists in a group's directory while the replica is being emptied.
const MARKER: &str = "REBUILD";
/// The extension of a group's directory while it is being deleted.
const REMOVED: &str = "removed";

/// The prefix of a group's files that describe the server rather than the data, and survive emptying the replica.
pub(crate) const LASTING: &str = "lasting-";

/// How many terms to skip in order to overtake unreachable voters. They cannot have held this many elections since they
/// were last heard from.
pub(crate) const UNHEARD_TERMS: u64 = 1 << 20;

/// The candidate or leader that a voter backs. The voter rejects requests whose `(term, node)` is lower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Promise {
    pub term: u64,
    pub node: u64,
}

/// Resets a replica to empty. Its group must not be open. After a crash during this call, [`is_half_empty`] reports
/// whether [`finish_emptying`] must complete it.
pub(crate) async fn empty_replica(log: &Arc<SharedLog>, id: ShardId, dir: &Path) -> io::Result<()> {
    let path = dir.to_owned();
    blocking(move || write_marker(&path, MARKER)).await??;
    finish_emptying(log, id, dir).await
}

/// Returns whether an interrupted [`empty_replica`] has already discarded data, so that the group cannot be opened.
///
/// If the log still has the group's entries, nothing was lost yet. The marker is then removed and the reset is
/// cancelled, because the conditions that justified it may no longer hold.
pub(crate) async fn is_half_empty(log: &Arc<SharedLog>, id: ShardId, dir: &Path) -> io::Result<bool> {
    let (dir, is_blank) = (dir.to_owned(), log.view(id).is_blank());
    let look = move || {
        let marker = dir.join(MARKER);
        if is_blank || !marker.try_exists()? {
            return marker.try_exists();
        }
        fs::remove_file(marker)?;
        sync_dir(&dir)?;
        Ok(false)
    };
    blocking(look).await?
}

pub(crate) async fn finish_emptying(log: &Arc<SharedLog>, id: ShardId, dir: &Path) -> io::Result<()> {
    // Reset the log first, so that the voter is untrusted whatever happens to its files.
    log.group_when_free(id).await?.begin_anew().await?;
    let dir = dir.to_owned();
    let empty = move || {
        own_files::remove(&dir, |name| own_files::is_own(name) && name != MARKER && !name.starts_with(LASTING))?;
        sync_dir(&dir)?;
        fs::remove_file(dir.join(MARKER))?;
        sync_dir(&dir)
    };
    blocking(empty).await?
}

/// Deletes a replica that is no longer a member of its group. The log keeps its vote. The group must not be open. After
/// a crash during this call, [`finish_removal`] completes it.
pub(crate) async fn remove_replica(log: &Arc<SharedLog>, id: ShardId, dir: &Path) -> io::Result<()> {
    finish_removal(log, id, dir).await?;
    let path = dir.to_owned();
    let put_aside = move || {
        fs::create_dir_all(&path)?;
        fs::rename(&path, path.with_extension(REMOVED))?;
        path.parent().map_or(Ok(()), sync_dir)
    };
    blocking(put_aside).await??;
    FailPoint::ReplicaHalfDeleted.reach();
    finish_removal(log, id, dir).await
}

/// Completes [`remove_replica`]. A no-op if no removal has started.
pub(crate) async fn finish_removal(log: &Arc<SharedLog>, id: ShardId, dir: &Path) -> io::Result<()> {
    let aside = dir.with_extension(REMOVED);
    if !aside.try_exists()? {
        return Ok(());
    }
    log.group_when_free(id).await?.begin_anew().await?;
    let delete = move || {
        own_files::remove(&aside, own_files::is_own)?;
        if fs::remove_dir(&aside).is_err() {
            let name = aside.file_stem().unwrap_or_default().display();
            let mut places = (1..).map(|number| aside.with_file_name(format!("left-in-{name}-{number}")));
            let place = places.find(|path| path.symlink_metadata().is_err()).expect("the numbers do not end");
            fs::rename(&aside, &place)?;
            tracing::warn!("a deleted replica's folder had unknown files; they are in {}", place.display());
        }
        // If the directory reappeared after a power loss, this function would reset the log of a later replica.
        aside.parent().map_or(Ok(()), sync_dir)
    };
    blocking(delete).await?
}

/// Returns whether the log has this node's vote in a group. If not, the node has never voted or has lost its votes.
pub(crate) fn is_known(log: &Arc<SharedLog>, id: ShardId) -> bool {
    log.view(id).vote().is_some()
}

/// Returns this node's promise in a group, whether or not the group is open, or term 0 if there is none. If the vote
/// was lost, returns the leader of the last entry, which is known to have been elected.
pub fn promise(log: &Arc<SharedLog>, id: ShardId) -> Promise {
    let view = log.view(id);
    let promised = view.vote().map(|vote| vote.leader_id).max(view.last_leader());
    promised.map_or_else(Promise::default, |LeaderId { term, node_id }| Promise { term, node: node_id })
}

/// Raises the vote to at least `promise`, and marks the log as possibly lacking any entry. For a replica that has lost
/// its votes, was deleted, or is the new target of a move. The group must not be open.
///
/// Remaining entries are kept: they are valid regardless of the votes, and may be the only copies.
pub async fn adopt_promise(log: &Arc<SharedLog>, id: ShardId, dir: &Path, promise: Promise) -> io::Result<()> {
    let dir = dir.to_owned();
    blocking(move || note_forgotten(&dir)).await??;
    let mut group = log.group_when_free(id).await?;
    let last = group.get_log_state().await?.last_log_id.map(|last| last.leader_id);
    // Mark the log as untrusted before saving the vote, so that a crash in between leaves the vote unknown.
    match last {
        Some(_) => group.distrust().await?,
        None => group.begin_anew().await?,
    }
    let known = group.read_vote().await?.map(|vote| vote.leader_id);
    let leader_id = LeaderId { term: promise.term, node_id: promise.node };
    let leader_id = [last, known].into_iter().flatten().fold(leader_id, Ord::max);
    group.save_vote(&Vote { leader_id, committed: false }).await
}
