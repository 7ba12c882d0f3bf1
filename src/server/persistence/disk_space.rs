//! Monitors free disk space, and compacts the node's files when it runs out.
//!
//! Deleting a key frees no space by itself: the log, the last snapshot and the files of a disk engine still contain it.
//! So a node that is low on disk uses its [reserve](crate::disk::Reserve) to shrink the engine files, take snapshots
//! and purge the log. It repeats this round until ordinary writes fit again. An LSM compaction takes longer than a
//! round, so the LSM tree keeps the space borrowed from the reserve for as long as it is compacting.
//!
//! A node with enough space also takes snapshots and purges the log when it is nearly idle and those files are much
//! larger than its data, because the writes that would replace them may never come.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock;
use crate::cluster::metadata::Metadata;
use crate::cluster::{Choice, SnapshotCost, SnapshotRound};
use crate::disk::Purpose;
use crate::runtime::{self, block_in_place};
use crate::server::Server;
use crate::shard::{Shard, disk_demand, reclaim_deleted};

/// How often free space is measured while it is ample. Otherwise `REFRESH` applies.
const SLOW_REFRESH: Duration = Duration::from_secs(1);
const REFRESH: Duration = Duration::from_millis(100);
/// The pause between two rounds of freeing space is at least this, and `PAUSE_FACTOR` times the last one's duration.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_FACTOR: u32 = 4;
/// The minimum pause if no entry was applied since the last round, or an engine is still reclaiming space.
const RETRY: Duration = Duration::from_secs(5);
/// How often the engines are asked to release dead space.
const DEAD_SPACE_PERIOD: Duration = Duration::from_secs(2);
/// The log and the snapshots count as outdated from this multiple of the data size, plus `OUTDATED_MIN_BYTES`.
const OUTDATED_FACTOR: u64 = 4;
const OUTDATED_MIN_BYTES: u64 = 16 << 20;
/// A node is nearly idle if it appends at most one entry per `IDLE_BYTES_PER_ENTRY` of log and snapshots in this time.
const IDLE_PERIOD: Duration = Duration::from_secs(10);
const IDLE_BYTES_PER_ENTRY: u64 = 256 << 10;
/// The pause after a round that left the log and the snapshots outdated.
const FUTILE_PAUSE: Duration = Duration::from_secs(300);
/// How long to wait for the log to delete purged segments.
const PURGE_DELAY: Duration = Duration::from_millis(500);

/// Runs for the life of the process. `alone` is the metadata of a standalone server.
pub(in crate::server) async fn watch(server: Arc<Server>, alone: Option<Arc<Metadata>>) {
    runtime::spawn(release_dead_space(Arc::clone(&server)));
    runtime::spawn(release_outdated(Arc::clone(&server), alone.clone()));
    let reserve = server.log.reserve();
    let mut last: Option<(Instant, Duration, u64)> = None;
    loop {
        tokio::time::sleep(if reserve.is_ample() { SLOW_REFRESH } else { REFRESH }).await;
        block_in_place(|| server.check_files());
        if server.refuses_for_lost_files() {
            continue;
        }
        let is_full = || reserve.is_low() || server.replicas().iter().any(|shard| shard.space.is_full());
        let was_full = is_full();
        let is_reclaiming = block_in_place(|| refresh_reserve(&server));
        let applied = server.sum(|shard| shard.applied_index().0);
        // Back off while an engine is reclaiming space: each round flushes a few more deletions, and their small LSM
        // compactions would delay the compactions that free the most space.
        let is_due = last.is_none_or(|(ended, pause, seen)| {
            ended.elapsed() >= if applied == seen || is_reclaiming { pause.max(RETRY) } else { pause }
        });
        if was_full && is_due && is_full() {
            let begun = clock::instant();
            compact(&server, alone.as_ref()).await;
            last = Some((clock::instant(), PAUSE.max(begun.elapsed() * PAUSE_FACTOR), applied));
        }
    }
}

/// Updates the reserve from the engines' needs. Returns whether an engine is rewriting its files to free space.
fn refresh_reserve(server: &Server) -> bool {
    let reserve = server.log.reserve();
    if reserve.is_tight() {
        server.log.drop_spares();
    }
    let demands = Vec::from_iter(server.replicas().iter().map(|shard| disk_demand(shard)));
    reserve.set_lsm_bytes(demands.iter().map(|it| it.file_bytes).sum());
    reserve.set_compaction_bytes(demands.iter().map(|it| (!it.is_failing).then_some(it.free_bytes)).sum());
    reserve.refresh();
    demands.iter().any(|it| it.is_reclaiming)
}

async fn release_dead_space(server: Arc<Server>) {
    loop {
        tokio::time::sleep(DEAD_SPACE_PERIOD).await;
        let (shards, has_room) = (server.replicas(), !server.log.is_disk_full());
        let release = move || {
            shards.iter().for_each(|shard| reclaim_deleted(shard));
            shards.iter().filter(|_| has_room).for_each(|shard| shard.release_dead_space());
        };
        // A panic has already been logged, and must not end this task.
        drop(runtime::run_blocking(release).await);
    }
}

/// Returns the size of the log and the snapshots, if it far exceeds the data size and there is room for new snapshots.
fn outdated_bytes(server: &Server) -> Option<u64> {
    let (log, preallocated_bytes) = (server.log.stats(), block_in_place(|| server.log.preallocated_bytes()));
    let held_bytes =
        log.bytes + log.spare_bytes + preallocated_bytes + server.sum(|shard| shard.stats.snapshot_bytes());
    let excess_bytes = held_bytes.checked_sub(OUTDATED_MIN_BYTES)?;
    let data_bytes = block_in_place(|| server.sum(Shard::data_bytes));
    let fits = 2 * data_bytes <= server.log.reserve().free_bytes() && !server.log.is_disk_full();
    // A memtable retains deleted and overwritten values, so it is left out of the data size.
    let unwritten_bytes = block_in_place(|| server.sum(|shard| shard.replica().unwritten_bytes()));
    (fits && excess_bytes >= OUTDATED_FACTOR * data_bytes.saturating_sub(unwritten_bytes)).then_some(held_bytes)
}

async fn release_outdated(server: Arc<Server>, alone: Option<Arc<Metadata>>) {
    loop {
        let appends = server.log.stats().appends;
        tokio::time::sleep(IDLE_PERIOD).await;
        let (entries, shards) = (server.log.stats().appends.saturating_sub(appends), server.replicas());
        let is_due = outdated_bytes(&server).is_some_and(|bytes| entries <= bytes / IDLE_BYTES_PER_ENTRY);
        if !is_due || shards.iter().any(|shard| shard.group().sends_copies() || shard.snapshots.is_running()) {
            continue;
        }
        // Drop the spare files first. Otherwise the log's new segment would reuse one, at its full size.
        block_in_place(|| server.log.drop_spares());
        let (round, costs) = (round_of(&server, alone.as_ref()), block_in_place(|| snapshot_costs(&shards)));
        round.run(costs, Choice::Fitting, &|| u64::MAX).await;
        tokio::time::sleep(PURGE_DELAY).await;
        block_in_place(|| server.log.drop_spares());
        if outdated_bytes(&server).is_some() {
            tokio::time::sleep(FUTILE_PAUSE).await;
        }
    }
}

fn round_of<'a>(server: &'a Server, alone: Option<&'a Arc<Metadata>>) -> SnapshotRound<'a> {
    let metadata = alone.or_else(|| server.cluster.as_ref()?.metadata());
    SnapshotRound { log: &server.log, shards: server.replicas(), metadata }
}

/// Returns the shards that have applied entries since their last snapshot, each with the cost of a new one. Blocking.
fn snapshot_costs(shards: &[Arc<Shard>]) -> Vec<(Arc<Shard>, SnapshotCost)> {
    let with_cost = |shard: &Arc<Shard>| {
        let footprint = shard.footprint();
        let new_bytes = footprint.snapshot_bytes + footprint.unwritten_bytes;
        (Arc::clone(shard), SnapshotCost::new(new_bytes, shard.stats.snapshot_bytes()))
    };
    shards.iter().filter(|it| it.status().snapshot_index < it.status().applied).map(with_cost).collect()
}

async fn compact(server: &Server, alone: Option<&Arc<Metadata>>) {
    let (round, reserve) = (round_of(server, alone), server.log.reserve());
    let are_empty = block_in_place(|| round.shards.iter().all(|shard| shard.footprint().is_empty));
    // Use the last of the reserve only if all shards are empty, and not while the log is stalled and would consume it.
    let is_sure = || are_empty && server.log.is_stalled().is_none();
    let room_bytes = || reserve.lend(if is_sure() { Purpose::Recovery } else { Purpose::Compaction });
    let costs = block_in_place(|| {
        round.shards.iter().for_each(|shard| shard.shrink_files(room_bytes()));
        reserve.set_reusable(round.shards.iter().map(|shard| shard.footprint().reusable_bytes).sum());
        snapshot_costs(&round.shards)
    });
    round.run(costs, Choice::Gainful, &room_bytes).await;
    block_in_place(|| refresh_reserve(server));
}
