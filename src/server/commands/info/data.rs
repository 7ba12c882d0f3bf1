//! The INFO sections about the data and its log: persistence, replication, shards, cluster, raft and engines.

use std::sync::atomic::Ordering::Relaxed;

use super::Writer;
use crate::clock;
use crate::server::Server;
use crate::server::commands::replication::connected_followers;
use crate::server::dispatch::all_shards::KeyCount;
use crate::server::import::status::{Phase, Status};
use crate::server::persistence::save::progress;
use crate::settings::Setting;
use crate::shard::disk_demand;
use crate::types::ReadPolicy;

/// The `aof_*` fields describe the raft log, and a snapshot counts as an AOF rewrite.
pub(super) fn persistence(out: &mut Writer, server: &Server) {
    let router = server.router();
    let now = clock::now();
    let snapshot_running = u8::from(server.snapshot_running());
    let seconds = |ms: Option<i64>| ms.map_or(-1, |ms| ms / 1000);
    let saves = &server.saves;
    let saving_seconds = match saves.began_ms.load(Relaxed) {
        0 => -1,
        began_ms => (now.0 - began_ms).max(0) / 1000,
    };
    let took_ms = saves.took_ms.load(Relaxed);
    let current_seconds = seconds(router.shards().filter_map(|shard| shard.stats.snapshot_running_ms(now)).max());
    let last_seconds = seconds(router.shards().filter_map(|shard| shard.stats.snapshot_took_ms()).max());
    let snapshots = server.sum(|shard| shard.stats.snapshots.load(Relaxed));
    let snapshots_ok = router.shards().all(|shard| shard.stats.snapshot_ok());
    let status = |ok: bool| if ok { "ok" } else { "err" };
    out.title("Persistence");
    let is_loading = saves.is_loading.load(Relaxed);
    out.field("loading", u8::from(is_loading || server.restore_record().is_some() || server.is_loading_import()));
    if is_loading {
        progress::info_fields().into_iter().for_each(|(name, value)| out.field(name, value));
    }
    out.zeros(&["async_loading", "current_cow_peak", "current_cow_size", "current_cow_size_age"]);
    out.field("current_fork_perc", "0.00");
    out.zeros(&["current_save_keys_processed", "current_save_keys_total"]);
    out.field("rdb_changes_since_last_save", server.unsaved_changes());
    out.field("rdb_bgsave_in_progress", u8::from(saving_seconds >= 0));
    out.field("rdb_last_save_time", (saves.last_ms.load(Relaxed) + clock::step().0) / 1000);
    out.field("rdb_last_bgsave_status", status(!saves.failed.load(Relaxed)));
    out.field("rdb_last_bgsave_time_sec", if took_ms < 0 { -1 } else { took_ms / 1000 });
    out.field("rdb_current_bgsave_time_sec", saving_seconds);
    out.field("rdb_last_save_file", saves.last_name.lock());
    out.field("rdb_last_save_slots", saves.last_slots.load(Relaxed));
    out.field("rdb_saves", saves.count.load(Relaxed));
    out.field("rdb_last_cow_size", 0);
    out.field("rdb_last_load_keys_expired", saves.expired_keys.load(Relaxed));
    out.field("rdb_last_load_keys_loaded", saves.loaded_keys.load(Relaxed));
    let on_disk = server.settings.bool(Setting::Appendonly);
    out.field("aof_enabled", u8::from(on_disk));
    out.field("aof_rewrite_in_progress", snapshot_running);
    out.field("aof_rewrite_scheduled", 0);
    out.field("aof_last_rewrite_time_sec", last_seconds);
    out.field("aof_current_rewrite_time_sec", current_seconds);
    out.field("aof_last_bgrewrite_status", status(snapshots_ok));
    out.field("aof_rewrites", snapshots);
    out.zeros(&["aof_rewrites_consecutive_failures"]);
    let writable = !server.log.is_disk_full() && server.log.failure().is_none();
    out.field("aof_last_write_status", status(writable));
    out.zeros(&["aof_last_cow_size", "module_fork_in_progress", "module_fork_last_cow_size"]);
    if on_disk {
        let log = server.log.stats();
        out.field("aof_current_size", log.bytes);
        out.field("aof_base_size", server.sum(|shard| shard.stats.snapshot_bytes()));
        out.field("aof_pending_rewrite", 0);
        out.field("aof_buffer_length", server.waiting_bytes());
        out.field("aof_pending_bio_fsync", 0);
        out.field("aof_delayed_fsync", log.delayed_fsyncs);
    }
}

/// Lists Redis replicas first, then the followers that ROLE lists.
pub(super) fn replication(out: &mut Writer, server: &Server) {
    let offset = server.applied_total();
    out.title("Replication");
    match (server.import_status(), server.cut_off_for()) {
        (Some(status), _) => import(out, &status),
        // A node that reaches no leader or is fenced poses as a replica, so that load balancers stop choosing it.
        (None, Some(time)) => {
            out.field("role", "slave");
            out.field("master_host", "?");
            out.field("master_port", 0);
            // `time` is zero for a fenced node. That node has all its keys, so report `up` to let tools copy from it.
            out.field("master_link_status", if time.is_zero() { "up" } else { "down" });
            if !time.is_zero() {
                out.field("master_link_down_since_seconds", time.as_secs());
            }
        }
        (None, None) => out.field("role", "master"),
    }
    let mut replicas: Vec<_> = server
        .clients
        .all()
        .iter()
        .filter_map(|client| {
            let replica = client.replica.get()?;
            Some((client.peer.ip().to_string(), replica.describe(replica.lacks_definitions(server), clock::now().0)?))
        })
        .collect();
    for (node, lag) in connected_followers(server, out.is_tls) {
        replicas
            .push((node.host, format!("port={},state=online,offset={},lag=0", node.port, offset.saturating_sub(lag))));
    }
    out.field("connected_slaves", replicas.len());
    for (number, (ip, progress)) in replicas.iter().enumerate() {
        out.field(format_args!("slave{number}"), format_args!("ip={ip},{progress}"));
    }
    out.field("master_failover_state", "no-failover");
    out.field("master_replid", &server.run_id);
    out.field("master_replid2", "0".repeat(server.run_id.len()));
    out.field("master_repl_offset", offset);
    out.field("second_repl_offset", -1);
    out.field("repl_backlog_active", 0);
    out.field("repl_backlog_size", server.settings.int(Setting::ReplBacklogSize));
    out.zeros(&["repl_backlog_first_byte_offset", "repl_backlog_histlen"]);
}

/// Describes a live import: first with the fields of a Redis replica, then with kvorum's own.
fn import(out: &mut Writer, status: &Status) {
    out.field("role", "slave");
    out.field("master_host", &status.host);
    out.field("master_port", status.port);
    out.field("master_link_status", if status.is_link_up() { "up" } else { "down" });
    out.field("master_sync_in_progress", u8::from(status.phase == Phase::Copying));
    out.field("slave_repl_offset", status.offset);
    // The source's Sentinel must neither promote this server nor offer it to clients.
    out.field("slave_priority", 0);
    out.field("slave_read_only", 1);
    out.field("replica_announced", 0);
    out.field("import_state", status.phase.name());
    out.field("import_problem", &status.problem);
    out.field("import_masters", status.masters);
    out.field("import_copies", status.copies);
    out.field("import_copied_keys", status.copied_keys);
    out.field("import_skipped_module_data", status.skipped);
    out.field("import_lag_bytes", status.lag_bytes);
    out.field("import_lag_ms", status.caught_up_ms.map_or(-1, |at| clock::now().0 - at));
}

pub(super) fn shards(out: &mut Writer, server: &Server) {
    out.title("Shards");
    let router = server.router();
    out.field("shards", router.len());
    for shard in server.replicas() {
        let position = router.targets().iter().position(|target| target.id() == shard.id());
        let slots = position.map_or(0, |position| router.extent(position).1);
        let engines = shard.engines_about(server.shared().databases);
        let keys: u64 = engines.iter().map(|engine| engine.keys).sum();
        let bytes: u64 = engines.iter().map(|engine| engine.usage.memory_bytes).sum();
        let (applied, role) = (shard.applied_index().0, format!("{:?}", shard.status().state).to_ascii_lowercase());
        let (term, untrusted) = (shard.status().term, u8::from(shard.status().untrusted));
        out.field(
            format_args!("shard{}", shard.id().0),
            format_args!(
                "slots={slots},keys={keys},bytes={bytes},applied={applied},role={role},term={term},untrusted={untrusted}"
            ),
        );
    }
}

pub(super) fn cluster(out: &mut Writer, server: &Server) {
    out.title("Cluster");
    out.field("cluster_enabled", u8::from(out.presents_as_cluster));
    let Some(node) = server.cluster.as_ref() else { return };
    let state = node.state();
    out.field("cluster_epoch", state.as_ref().map_or(0, |state| state.epoch));
    out.field("cluster_nodes", state.as_ref().map_or(0, |state| state.nodes.len()));
    out.field("cluster_shards", state.as_ref().map_or(0, |state| state.shards.len()));
    out.field(
        "cluster_quiescent_replicas",
        server.replicas().iter().filter(|shard| shard.group().is_quiescent()).count(),
    );
    let old = state.as_ref().map(|state| node.held_back_by(state)).unwrap_or_default();
    let address = |(node, _): &(_, _)| state.as_ref()?.nodes.get(node).map(|record| record.client_address());
    let old: Vec<String> = old.iter().filter_map(address).collect();
    out.field("cluster_feature_level_held_back_by", old.join(","));
    out.field("cluster_shards_led", server.sum(|shard| u64::from(shard.leads())));
    out.field("cluster_forwarded_runs", node.forwarding.forwarded_batches());
    out.field("cluster_rerouted_batches", node.forwarding.rerouted_batches());
    for policy in ReadPolicy::ALL {
        let name = policy.name().replace('-', "_");
        out.field(format_args!("cluster_reads_{name}"), server.counters.reads_of(policy).sum());
    }
    let migrations = &server.counters.migrations;
    out.field("cluster_migrations_done", migrations.done.load(Relaxed));
    out.field("cluster_migrations_failed", migrations.failed.load(Relaxed));
    out.field("cluster_migrated_bytes", migrations.bytes.load(Relaxed));
    out.field("cluster_migration_longest_freeze_us", migrations.longest_freeze_us.load(Relaxed));
    out.field("cluster_migration_digests_compared", migrations.digests_compared.load(Relaxed));
    out.field("cluster_migration_digests_differed", migrations.digests_differed.load(Relaxed));
    out.field("cluster_snapshot_bytes_sent", node.bus.snapshot_bytes());
    let peers = node.bus.peers();
    out.field("cluster_bus_bytes_in", peers.iter().map(|peer| peer.bytes_in).sum::<u64>());
    out.field("cluster_bus_bytes_out", peers.iter().map(|peer| peer.bytes_out).sum::<u64>());
}

/// Writes the raft state of the first shard, totals over all shards, and the statistics of the shared log.
pub(super) fn raft(out: &mut Writer, server: &Server) {
    let router = server.router();
    out.title("Raft");
    let Some(shard) = router.shards().next() else { return };
    let status = shard.status();
    let log = server.log.stats();
    // 0 is a valid index, so -1 means none.
    let index = |index: Option<u64>| index.map_or(-1, |index| i64::try_from(index).unwrap_or(i64::MAX));
    out.field("raft_shard", shard.id().0);
    out.field("raft_role", format!("{:?}", status.state).to_ascii_lowercase());
    out.field("raft_leader", index(status.leader.map(|leader| leader.0)));
    out.field("raft_term", status.term);
    out.field("raft_last_log_index", index(status.last_log_index));
    out.field("raft_committed_index", index(status.committed));
    out.field("raft_applied_index", index(status.applied));
    out.field("raft_snapshot_index", index(status.snapshot_index));
    out.field("raft_purged_index", index(status.purged_index));
    out.field("raft_entries_applied", server.sum(|shard| shard.stats.entries.load(Relaxed)));
    out.field("raft_snapshot_bytes", server.sum(|shard| shard.stats.snapshot_bytes()));
    out.field("raft_log_policy", format!("{:?}", server.log.policy()).to_ascii_lowercase());
    out.field("raft_log_stalled", u8::from(server.log.is_disk_full()));
    out.field("disk_reserve_bytes", server.log.reserve().size_bytes());
    out.field("disk_reserve_left_bytes", server.log.reserve().held_bytes());
    out.field("raft_log_segments", log.segments);
    out.field("raft_log_bytes", log.bytes);
    out.field("raft_log_spare_bytes", log.spare_bytes);
    out.field("raft_log_segments_reused", log.reused);
    out.field("raft_log_current_bytes", log.current_bytes);
    out.field("raft_log_appends", log.appends);
    out.field("raft_log_writes", log.writes);
    out.field("raft_log_fsyncs", log.fsyncs);
    out.field("raft_log_last_fsync_usec", log.last_fsync_us);
    out.field("raft_log_delayed_fsyncs", log.delayed_fsyncs);
    out.field("raft_log_stall_ms", server.log.disk_delay().as_millis());
}

pub(super) fn engines(out: &mut Writer, server: &Server) {
    out.title("Engines");
    for (kind, KeyCount { keys, expires }, usage) in server.engine_usage() {
        let value = format!("keys={keys},expires={expires},memory={},disk={}", usage.memory_bytes, usage.disk_bytes);
        out.field(format_args!("engine_{kind}"), value);
    }
    let replicas = server.replicas();
    let demands = Vec::from_iter(replicas.iter().map(|shard| disk_demand(shard)));
    out.field("lsm_compaction_backlog_bytes", demands.iter().map(|it| it.backlog_bytes).sum::<u64>());
    out.field("lsm_level0_files_max", demands.iter().map(|it| it.level_0_files).max().unwrap_or(0));
    out.field("lsm_key_directory_bytes", demands.iter().map(|it| it.directory_bytes).sum::<u64>());
    out.field("lsm_key_directories_missing", demands.iter().filter(|it| it.lacks_directory).count());
    out.field("lsm_value_log_bytes", demands.iter().map(|it| it.value_log_bytes).sum::<u64>());
    out.field("lsm_value_log_dead_bytes", demands.iter().map(|it| it.dead_value_bytes).sum::<u64>());
    out.field("lsm_value_log_cleaned_bytes", demands.iter().map(|it| it.cleaned_value_bytes).sum::<u64>());
    out.field("lsm_background_errors", demands.iter().map(|it| it.errors).sum::<u64>());
    out.field(
        "lsm_write_stall_ms",
        replicas.iter().map(|shard| shard.space.stalls().total().as_millis()).sum::<u128>(),
    );
    // While keys move between engines, report the least progress among the shards that this node leads.
    let router = server.router();
    let leading = router.shards().filter(|shard| shard.leads());
    let progress = leading.filter_map(|shard| shard.keyspaces.progress()).min_by(|a, b| a.done.total_cmp(&b.done));
    out.field("keyspaces_moving", u8::from(progress.is_some()));
    if let Some(progress) = progress {
        out.field("keyspaces_moved_perc", format_args!("{:.2}", progress.done * 100.0));
        out.field("keyspaces_trouble", progress.trouble.unwrap_or_default());
    }
}
