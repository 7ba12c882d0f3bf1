//! A replica whose files are an older copy.
//!
//! Such a replica may have forgotten votes, acknowledged entries and memberships. It is marked, and stays closed until the
//! caller has asked the other voters. Then it is either emptied (`rebuild`) or kept, if the others need its log to elect a
//! leader. A kept replica votes like one that lost the end of its log: its vote counts only when all voters agree (`tally`).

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

/// In a group's directory until the replica has been emptied or kept.
const MARKER: &str = "RESTORED";
/// Beside it if the copy is from a time when its node had no peers.
const WAS_ALONE: &str = "RESTORED-ALONE";

/// The end of a replica's log, ordered as raft orders logs in an election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct LogEnd {
    term: u64,
    leader: u64,
    index: u64,
}

/// The end of this node's log of a group, whether the group is open or not.
pub fn log_end(log: &Arc<SharedLog>, id: ShardId) -> LogEnd {
    let view = log.view(id);
    let end = view.last_leader().zip(view.last_index());
    end.map_or_else(LogEnd::default, |(by, index)| LogEnd { term: by.term, leader: by.node_id, index: index.0 })
}

/// Marks the replica in `dir` as restored. Blocking.
///
/// # Errors
/// When the directory cannot be written.
pub fn mark(dir: &Path) -> io::Result<()> {
    write_marker(dir, MARKER)
}

/// Notes that the replica in `dir` was the only one when it was copied. It may have elected itself since, so its log proves
/// nothing, however long it is. Must be called before [`mark`]. Blocking.
///
/// # Errors
/// When the directory cannot be written.
pub fn note_was_alone(dir: &Path) -> io::Result<()> {
    write_marker(dir, WAS_ALONE)
}

/// Whether [`note_was_alone`] applies to the replica in `dir`.
///
/// # Errors
/// When the directory cannot be read.
pub fn was_alone(dir: &Path) -> io::Result<bool> {
    dir.join(WAS_ALONE).try_exists()
}

/// Whether the replica in `dir` is marked. Emptying it removes the mark.
///
/// # Errors
/// When the directory cannot be read.
pub fn is_marked(dir: &Path) -> io::Result<bool> {
    dir.join(MARKER).try_exists()
}

/// Raises the replica's vote to the greatest that the other voters know, and notes that entries may be missing. The group must
/// not be open.
///
/// # Errors
/// When the log cannot be written.
pub async fn raise_vote(log: &Arc<SharedLog>, id: ShardId, promise: Promise) -> io::Result<()> {
    let group = log.group_when_free(id).await?;
    if !log.view(id).is_untrusted() {
        group.distrust().await?;
    }
    group.outlive(LeaderId { term: promise.term, node_id: promise.node }).await
}

/// Keeps a marked replica, so that it can be opened. `is_outdated` says that another replica has a longer log, which may
/// hold newer memberships.
///
/// # Errors
/// When the directory cannot be written.
pub async fn keep(dir: &Path, is_outdated: bool) -> io::Result<()> {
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
