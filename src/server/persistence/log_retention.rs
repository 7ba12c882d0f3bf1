//! Decides how much of the log to retain. All shards share one log, whose segments are deleted oldest first.

use std::sync::Arc;
use std::time::Duration;

use crate::cluster::metadata::Metadata;
use crate::raft::Group;
use crate::server::Server;
use crate::settings::Setting;
use crate::settings::descriptors::Descriptors;
use crate::shard::Shard;

/// The log kept for an absent voter is at most the shard's size divided by this. A voter further behind gets a
/// snapshot.
const ABSENCE_FRACTION: u64 = 4;
/// Segments kept for absent voters are open files, and may use at most the file descriptor limit divided by this.
const DESCRIPTOR_FRACTION: u64 = 8;

/// After any shard's snapshot, snapshots the metadata and trims the logs of all shards. A Raft group that rarely writes
/// would otherwise prevent the deletion of shared segments.
pub(in crate::server) async fn follow_snapshots(server: Arc<Server>, alone: Option<Arc<Metadata>>) {
    let newest = |server: &Server| server.sum(|shard| shard.group().snapshot_index().unwrap_or(0));
    let mut seen = newest(&server);
    let mut interval = tokio::time::interval(Duration::from_secs(1));
    loop {
        interval.tick().await;
        server.log.set_tail_bytes(own_log_bytes(&server));
        let absence_max_bytes = if server.cluster.is_some() { limit_log_for_absent(&server) } else { 0 };
        let now = newest(&server);
        let is_held = any_group(&server, |it| it.sends_copies() || it.is_held_for_archive() || it.is_held_for_absent());
        if now == seen && !is_held {
            continue;
        }
        let metadata = alone.as_ref().or_else(|| server.cluster.as_ref()?.metadata());
        if now != seen
            && let Some(metadata) = metadata
            && let Err(error) = metadata.snapshot().await
        {
            tracing::warn!(%error, "metadata snapshot failed");
        }
        seen = now;
        for shard in server.replicas() {
            // A stopped shard is reported elsewhere.
            drop(shard.group().trim_log().await);
        }
        let absence_bytes = if any_group(&server, Group::is_held_for_absent) { absence_max_bytes } else { 0 };
        // Force no snapshot while the log is kept for a replica that receives one: the shared log could not shrink.
        if !any_group(&server, Group::holds_log)
            && let Some(shard) = straggler(&server, absence_bytes)
            && let Err(error) = shard.snapshot().await
        {
            tracing::warn!(shard = shard.id().0, %error, "snapshot failed; the log is kept");
        }
    }
}

fn any_group(server: &Server, test: fn(&Group) -> bool) -> bool {
    server.replicas().iter().any(|shard| test(shard.group()))
}

/// Sets how much log each group keeps for absent voters, and returns the limit for the whole node.
fn limit_log_for_absent(server: &Server) -> u64 {
    let own_max_bytes = |shard: &Shard| {
        let usage = shard.usage_about();
        (usage.hash_bytes + usage.lsm_bytes + usage.btree_bytes + usage.compression_saved_bytes) / ABSENCE_FRACTION
    };
    let shards = Vec::from_iter(server.replicas().into_iter().map(|shard| (own_max_bytes(&shard), shard)));
    let segments_max = Descriptors::of(&server.settings).limit / DESCRIPTOR_FRACTION;
    let segments_bytes = segments_max.saturating_mul(server.settings.unsigned(Setting::LogSegmentBytes));
    let shared_max_bytes = shards.iter().map(|(bytes, _)| bytes).sum::<u64>().min(segments_bytes);
    for (bytes, shard) in shards {
        shard.group().limit_log_for_absent(bytes, shared_max_bytes);
    }
    shared_max_bytes
}

/// Returns the total log size that the shards may accumulate between their snapshots.
fn own_log_bytes(server: &Server) -> u64 {
    let own = server.settings.unsigned(Setting::SnapshotLogBytes);
    server.sum(|shard| own.max(shard.stats.snapshot_bytes()))
}

/// Returns the shard that has gone longest without a snapshot, if several share the log and it has outgrown its bound.
/// The bound covers the shards' own limits and, in a cluster, the entries kept for lagging or absent replicas.
fn straggler(server: &Server, absence_bytes: u64) -> Option<Arc<Shard>> {
    let replicas = server.replicas();
    let tails = if server.cluster.is_some() { 2 } else { 1 };
    // A snapshot cannot free entries that have yet to be archived.
    let unarchived_bytes = server.sum(|shard| shard.group().unarchived_bytes());
    let bound = tails * own_log_bytes(server) + 2 * server.log.stats().current_bytes + unarchived_bytes + absence_bytes;
    if replicas.len() == 1 || server.log.stats().bytes <= bound {
        return None;
    }
    replicas
        .into_iter()
        .filter(|shard| !shard.snapshots.is_running() && shard.status().snapshot_index < shard.status().applied)
        .min_by_key(|shard| shard.stats.snapshot_last())
}
