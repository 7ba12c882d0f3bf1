//! Recovery of a replica whose files or log are damaged or missing: it is reset to empty, and its leader refills it.
//!
//! # Lost entries
//! The log forgets the group's entries and keeps its vote, and the replica does not vote until a leader has caught it up
//! (`votes`). Its data is discarded permanently, so the caller must have checked that another node leads the group: a leader
//! elected by the others has every committed entry.
//!
//! # Lost votes
//! When the log itself was deleted, the votes are gone too. The replica may have voted for a candidate, and would now
//! confirm entries of an older leader, which that candidate lacks. That it does not vote is not enough against this. But
//! a candidate writes its own vote down before it asks for others, so whatever this replica has promised to whomever, the
//! other knows. Once *every* other voter has told its vote, the greatest of them is at least as great as any that is
//! forgotten, and the replica holds to that one. Until then it takes no part at all: its group is not open.
//!
//! Another voter that has forgotten its votes too has nothing to tell. If so many have that none is left of the majority that
//! elected some leader, its successor cannot be elected either without an operator (`tally`).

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

/// In a group's directory while it is being emptied.
const MARKER: &str = "REBUILD";
/// The ending of a group's directory while it is being deleted.
const REMOVED: &str = "removed";

/// Files in a group's directory whose names begin so tell of the server and not of the data: they stay when it is emptied.
pub const LASTING: &str = "lasting-";

/// More terms than nodes that cannot be asked may have begun since the others heard of them.
pub const UNHEARD_TERMS: u64 = 1 << 20;

/// For whom a voter has voted, or whom it follows: it confirms nothing of what is smaller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Promise {
    /// The term.
    pub term: u64,
    /// The candidate, or the leader.
    pub node: u64,
}

/// Makes a replica an empty one. Its group must not be open. After a crash in between, [`is_half_empty`] says whether
/// [`finish_emptying`] has to do the rest.
///
/// # Errors
/// When the log or the directory cannot be written.
pub async fn empty_replica(log: &Arc<SharedLog>, id: ShardId, dir: &Path) -> io::Result<()> {
    let path = dir.to_owned();
    blocking(move || write_marker(&path, MARKER)).await??;
    finish_emptying(log, id, dir).await
}

/// Whether emptying a replica has gone so far that it cannot be opened any more; its group refuses to. As long as the log has the group's entries nothing was given up: then the decision is forgotten, because what
/// it rested on may be so no more.
///
/// # Errors
/// When the directory cannot be read or written.
pub async fn is_half_empty(log: &Arc<SharedLog>, id: ShardId, dir: &Path) -> io::Result<bool> {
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

/// Does the rest of [`empty_replica`].
///
/// # Errors
/// When the log or the directory cannot be written.
pub async fn finish_emptying(log: &Arc<SharedLog>, id: ShardId, dir: &Path) -> io::Result<()> {
    // From here on the replica does not vote, whatever becomes of its files.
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

/// Deletes a replica that is no member of its group any more. The log keeps its vote. Its group must not be open. After a
/// crash in between, [`finish_removal`] does the rest.
///
/// # Errors
/// When the log or the directory cannot be written.
pub async fn remove_replica(log: &Arc<SharedLog>, id: ShardId, dir: &Path) -> io::Result<()> {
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

/// Does the rest of [`remove_replica`], if that has begun.
///
/// # Errors
/// When the log or the directory cannot be written.
pub async fn finish_removal(log: &Arc<SharedLog>, id: ShardId, dir: &Path) -> io::Result<()> {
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
        // If it reappeared after a power loss, a later replica would lose its log.
        aside.parent().map_or(Ok(()), sync_dir)
    };
    blocking(delete).await?
}

/// Whether the log knows this node's vote in a group. If not, and the node had one, its votes are forgotten.
pub fn is_known(log: &Arc<SharedLog>, id: ShardId) -> bool {
    log.view(id).vote().is_some()
}

/// What this node has promised in a group, whether the group is open or not; term 0 if nothing. Where its vote is forgotten, it is
/// whom the last entry is from: that leader was elected.
pub fn promise(log: &Arc<SharedLog>, id: ShardId) -> Promise {
    let view = log.view(id);
    let promised = view.vote().map(|vote| vote.leader_id).max(view.last_leader());
    promised.map_or_else(Promise::default, |LeaderId { term, node_id }| Promise { term, node: node_id })
}

/// Holds to the greatest promise that all other voters know of, in a group whose votes are forgotten here. Entries that the log
/// still has are kept: they are sound whatever was voted, and perhaps nobody else has them. The group must not be open.
///
/// # Errors
/// When the log cannot be written.
pub async fn adopt_promise(log: &Arc<SharedLog>, id: ShardId, dir: &Path, promise: Promise) -> io::Result<()> {
    let dir = dir.to_owned();
    blocking(move || note_forgotten(&dir)).await??;
    let mut group = log.group_when_free(id).await?;
    let last = group.get_log_state().await?.last_log_id.map(|last| last.leader_id);
    // First of all: without a vote it counts as unknown still.
    match last {
        Some(_) => group.distrust().await?,
        None => group.begin_anew().await?,
    }
    let known = group.read_vote().await?.map(|vote| vote.leader_id);
    let leader_id = LeaderId { term: promise.term, node_id: promise.node };
    let leader_id = [last, known].into_iter().flatten().fold(leader_id, Ord::max);
    group.save_vote(&Vote { leader_id, committed: false }).await
}
