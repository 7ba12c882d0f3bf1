//! Recovery of a replica whose files were restored from an older copy.
//!
//! Such a replica may have lost votes, acknowledged entries and memberships. It is marked, and stays closed until the
//! caller has queried the other voters. It is then either emptied (`rebuild`), or kept if it is the only replica or
//! the others need its log to elect a leader. Among other voters, a kept replica votes like one that lost the tail of
//! its log (`tally`).

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::blocking::blocking;
use super::log::SharedLog;
use super::rebuild::Promise;
use super::snapshot::sync_dir;
use super::types::LeaderId;
use super::votes::{note_outdated, write_marker};
use crate::codec::{Decode, Encode};
use crate::types::ShardId;

/// A marker file that exists in a restored group's directory until the replica is emptied or kept.
const MARKER: &str = "RESTORED";
/// An additional marker file for a copy that was taken while the node had no peers.
const WAS_ALONE: &str = "RESTORED-ALONE";

/// The end of a replica's log, ordered as raft orders logs in an election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct LogEnd {
    term: u64,
    leader: u64,
    index: u64,
}

/// Returns the end of this node's log for a group, whether or not the group is open.
pub(crate) fn log_end(log: &Arc<SharedLog>, id: ShardId) -> LogEnd {
    let view = log.view(id);
    let end = view.last_leader().zip(view.last_index());
    end.map_or_else(LogEnd::default, |(by, index)| LogEnd { term: by.term, leader: by.node_id, index: index.0 })
}

/// Blocking.
pub(crate) fn mark(dir: &Path) -> io::Result<()> {
    write_marker(dir, MARKER)
}

/// Records that the replica in `dir` had no peers when it was copied. It may have elected itself since, so a longer log
/// does not prove that it is more current. Must be called before [`mark`]. Blocking.
pub(crate) fn note_was_alone(dir: &Path) -> io::Result<()> {
    write_marker(dir, WAS_ALONE)
}

pub(crate) fn was_alone(dir: &Path) -> io::Result<bool> {
    dir.join(WAS_ALONE).try_exists()
}

/// Returns whether the replica is marked as restored. `keep` removes the mark, and so does emptying the replica.
pub(crate) fn is_marked(dir: &Path) -> io::Result<bool> {
    dir.join(MARKER).try_exists()
}

/// Raises the replica's vote to at least `promise`, normally the highest vote of the other voters, and marks its log as
/// untrusted. The group must not be open.
pub(crate) async fn raise_vote(log: &Arc<SharedLog>, id: ShardId, promise: Promise) -> io::Result<()> {
    let group = log.group_when_free(id).await?;
    if !log.view(id).is_untrusted() {
        group.distrust().await?;
    }
    group.outlive(LeaderId { term: promise.term, node_id: promise.node }).await
}

/// Removes the mark, so that the replica can be opened with its data. `is_outdated` means that another replica has a
/// longer log, which may contain newer memberships.
pub(crate) async fn keep(dir: &Path, is_outdated: bool) -> io::Result<()> {
    let dir = dir.to_owned();
    let unmark = move || {
        if is_outdated {
            note_outdated(&dir)?;
        }
        if was_alone(&dir)? {
            fs::remove_file(dir.join(WAS_ALONE))?;
        }
        fs::remove_file(dir.join(MARKER))?;
        sync_dir(&dir)
    };
    blocking(unmark).await?
}
