//! The tasks that compare histories with peers and save them while the node runs.

use std::sync::Weak;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::exchange;
use super::verifier::Stop;
use crate::cluster::metadata::METADATA_GROUP;
use crate::cluster::node::ClusterNode;
use crate::ordered::VecMap;
use crate::raft::restored;
use crate::runtime;
use crate::types::NodeId;

/// How often a node compares histories with each peer, and advances its own history position if its log has grown.
const ROUND: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_millis(250);
/// The number of initial comparisons with a peer that are only `RETRY` apart. Meeting a peer advances this directory's
/// position, and the peer should learn the new position soon.
const QUICK_ROUNDS: u64 = 4;

/// Returns whether this node keeps a history. An empty node does not, until it has metadata or has met a member.
fn is_enabled(node: &ClusterNode) -> bool {
    node.state().is_some() || node.verifier.has_histories()
}

/// Runs one task for each peer, so that a silent peer delays no other.
pub(super) async fn compare_forever(weak: Weak<ClusterNode>) {
    let mut tasks: VecMap<NodeId, JoinHandle<()>> = VecMap::new();
    while let Some(node) = weak.upgrade() {
        tasks.retain(|_, task| !task.is_finished());
        if is_enabled(&node) {
            for peer in node.bus.known_nodes() {
                tasks.entry(peer).or_insert_with(|| runtime::spawn(compare_with(Weak::clone(&weak), peer)));
            }
        }
        drop(node);
        tokio::time::sleep(RETRY).await;
    }
}

async fn compare_with(weak: Weak<ClusterNode>, peer: NodeId) {
    let mut answers = 0_u64;
    while let Some(node) = weak.upgrade().filter(|node| node.bus.address(peer).is_some()) {
        let has_answered = exchange::compare(&node, peer).await;
        answers += u64::from(has_answered);
        drop(node);
        tokio::time::sleep(if has_answered && answers >= QUICK_ROUNDS { ROUND } else { RETRY }).await;
    }
}

/// Advances this directory's position while its log grows, so that a volume or machine snapshot of the running node
/// falls behind the position that peers have seen. The file is written only if a position has changed.
pub(super) async fn save_forever(weak: Weak<ClusterNode>) {
    let (mut saved_progress, mut has_failed) = (0, false);
    while let Some(node) = weak.upgrade().filter(|node| !node.is_ending()) {
        if is_enabled(&node) {
            let progress = log_progress(&node);
            match save(&node, progress != saved_progress).await {
                Ok(()) => (saved_progress, has_failed) = (progress, false),
                Err(_) if has_failed => {}
                Err(error) => {
                    has_failed = true;
                    tracing::warn!(%error, "cannot write the file 'history'; a restore may go unnoticed until it is written");
                }
            }
        }
        restart_if_metadata_diverged(&node).await;
        drop(tokio::time::timeout(ROUND, node.verifier.urgent.notified()).await);
    }
}

/// Returns a number that changes whenever any group's log grows.
fn log_progress(node: &ClusterNode) -> u64 {
    let groups: Vec<_> = node.shards.all().iter().map(|shard| shard.id()).chain([METADATA_GROUP]).collect();
    groups.into_iter().filter_map(|group| node.log.view(group).last_index()).map(|index| index.0).sum()
}

/// Saves the history if it has changed. `advances` requests a new position.
pub(super) async fn save(node: &ClusterNode, advances: bool) -> std::io::Result<()> {
    let Some(record) = node.verifier.next_record(node.process, advances) else { return Ok(()) };
    let dir = node.factory.dir.clone();
    let saved = runtime::run_blocking(move || record.save(&dir).map(|()| record.own)).await;
    let saved = saved.map_err(std::io::Error::other).and_then(|saved| saved);
    node.verifier.note_saved(saved.as_ref().ok().cloned());
    saved.map(drop)
}

/// Restarts the process if its metadata has diverged from the leader's. That happens when the voters were restored from
/// older copies. The metadata replica must then be rebuilt, and cannot be closed while the process runs. An intact
/// voter never discards its metadata.
async fn restart_if_metadata_diverged(node: &ClusterNode) {
    let Some(status) = node.metadata().map(|metadata| metadata.group().status()) else { return };
    let was_restored = status.untrusted && !node.verifier.is_trusted();
    if status.contradicted && is_enabled(node) && (was_restored || !status.voters.contains(&node.number)) {
        let dir = node.factory.dir_of_group(METADATA_GROUP);
        if let Ok(Ok(())) = runtime::run_blocking(move || restored::mark(&dir)).await {
            exchange::stop(node, Stop::RolledBack);
        }
    }
}
