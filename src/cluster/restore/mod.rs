//! Detects a data directory that was restored, rolled back or cloned, before it can harm the other replicas.
//!
//! Raft assumes that a node never loses its state. An older copy of a directory breaks that assumption: its votes can
//! elect a leader that lacks acknowledged writes, and a copy from when it was the only voter elects itself.
//!
//! | evidence | detects |
//! |---|---|
//! | the file `history` is not the one that the node wrote | any file-level copy, even while all peers are down |
//! | a peer has seen a position that the history lacks | volume and machine snapshots, of stopped or running nodes |
//! | a peer reaches another process of the same node | a clone that runs beside its original |
//! | `kvorum repair --restored` | restores that only the operator knows about |
//!
//! A *position* is a counter that rises as a directory is used, and each restore starts a new *era* of positions.
//! `history` stores the positions of this directory and of its peers. Nodes compare them through `exchange`, at startup
//! and then periodically (`tasks`), and `verifier` holds the verdict. `recover` rebuilds or keeps each restored
//! replica.
//!
//! A node that once started without its volume may have been replaced. `exchange` then makes it rejoin as a new node.
//!
//! # Invariants
//! - Raft communicates with a peer only after the two have compared histories ([`Screen`]), unless the directory had no
//!   valid history at startup.
//! - A position is on disk before it is sent to a peer.
//! - Every replica is marked as restored before the history begins a new era.

mod error;
mod exchange;
mod history;
mod recover;
mod tasks;
pub(super) mod verifier;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::time::Instant;

pub(super) use error::{NoSource, StillNeeded};
pub(super) use recover::{RecoverError, recover_if_restored};
pub(crate) use verifier::Stop;

use crate::cluster::metadata::METADATA_GROUP;
use crate::cluster::node::ClusterNode;
use crate::raft::{Screen, rebuild, restored};
use crate::runtime::{block_in_place, join_all, spawn_on};
use crate::types::ShardId;
use crate::{clock, datadir};
use history::{Found, Record};
use verifier::Evidence;

/// How long a node that knows no peers waits for one to connect. Peers redial at least once a second.
const ALONE_WAIT: Duration = Duration::from_secs(2);
/// Replaces `ALONE_WAIT` if the directory is marked as restored, or its history is copied or damaged.
const ALONE_WAIT_OF_COPY: Duration = Duration::from_secs(5);
const ALONE_POLL: Duration = Duration::from_millis(20);

/// Checks a cluster member's directory before any replica is opened. Returns whether the metadata must be recovered.
pub(super) async fn check_at_start(node: &Arc<ClusterNode>) -> anyhow::Result<bool> {
    let dir = &node.factory.dir;
    let found = Record::load(dir).with_context(|| format!("cannot read {}", dir.join(datadir::HISTORY).display()))?;
    let (record, evidence) = match found {
        Found::Nothing => (Record::default(), None),
        Found::Original(record) => (record, None),
        Found::Copy(record) => (record, Some(Evidence::Copied)),
        Found::Damaged => (Record::default(), Some(Evidence::Damaged)),
    };
    let evidence = if datadir::is_restored(dir)? { Some(Evidence::Marked) } else { evidence };
    let wait = if evidence.is_some() { ALONE_WAIT_OF_COPY } else { ALONE_WAIT };
    let mut groups = node.factory.stored()?;
    groups.push(METADATA_GROUP);
    groups.retain(|group| rebuild::promise(&node.log, *group).term > 0 || !node.log.view(*group).is_blank());
    if record.own.position().is_some() {
        Screen::of(&node.bus).close();
    }
    let is_alone = node.bus.known_nodes().is_empty();
    node.verifier.begin(record, evidence);
    exchange::serve(node);
    let deadline = Instant::now() + wait;
    // The first peer to connect may have no record of this node, so only evidence of a restore ends the wait early.
    let is_decided = || !node.bus.known_nodes().is_empty() && node.verifier.has_evidence();
    while is_alone && !groups.is_empty() && !is_decided() && Instant::now() < deadline {
        tokio::time::sleep(ALONE_POLL).await;
    }
    join_all(node.bus.known_nodes().into_iter().map(|peer| exchange::compare(node, peer))).await;
    if let Some(stop) = node.must_stop() {
        return Err(stop.into());
    }
    if node.bus.known_nodes().is_empty()
        && let Some(evidence) = node.verifier.tolerate_copy()
    {
        tracing::warn!(
            "the data directory may be a restored copy ({evidence}); using it as is, because no other node has \
             connected"
        );
    }
    // A node without any log is not trusted: it gets its votes and data from its peers (`controller/recovery.rs`).
    let evidence = node.verifier.conclude(u64::try_from(clock::now().0).unwrap_or(0), !groups.is_empty());
    if let Some(evidence) = evidence {
        block_in_place(|| mark_replicas(node, &groups, &evidence))?;
    }
    if node.verifier.has_histories() {
        // A full disk must not prevent the start. The background task retries the save, and logs the error.
        drop(tasks::save(node, false).await);
    }
    Ok(restored::is_marked(&node.factory.dir_of_group(METADATA_GROUP))?)
}

fn mark_replicas(node: &ClusterNode, groups: &[ShardId], evidence: &Evidence) -> anyhow::Result<()> {
    if !groups.is_empty() {
        tracing::warn!("the data directory is a restored copy ({evidence}): its replicas wait for the other nodes");
    }
    let was_alone = node.peers.saved().len() == 1;
    for dir in groups.iter().map(|group| node.factory.dir_of_group(*group)) {
        let noted = if was_alone { restored::note_was_alone(&dir) } else { Ok(()) };
        noted
            .and_then(|()| restored::mark(&dir))
            .with_context(|| format!("cannot mark {} as restored", dir.display()))?;
    }
    Ok(datadir::note_restored(&node.factory.dir, false)?)
}

pub(super) fn serve(node: &Arc<ClusterNode>) {
    exchange::serve(node);
    spawn_on(node.bus.runtime(), tasks::compare_forever(Arc::downgrade(node)));
    spawn_on(node.bus.runtime(), tasks::save_forever(Arc::downgrade(node)));
}

impl ClusterNode {
    /// Restarts the process with the identity that was written to its directory.
    pub(in crate::cluster) fn restart_as_adopted(&self) {
        exchange::stop(self, Stop::Adopted);
    }

    pub(crate) fn must_stop(&self) -> Option<Stop> {
        self.verifier.stop_reason()
    }
}
