//! The endpoints of the HTTP port: liveness, readiness, and the metrics of the process, its log and its shards.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;

use super::memory;
use crate::clock;
use crate::cluster::node::router::Target;
use crate::metrics::{Exposition, Source, write_counters};
use crate::raft::Role;
use crate::server::Server;
use crate::server::version::KVORUM_VERSION;
use crate::shard::Shard;
use crate::stats::problems::{Code, Problems};
use crate::stats::usage;

/// How long the list of problems is cached for scrapes.
const PROBLEMS_AGE_MAX: Duration = Duration::from_secs(1);
const PROBLEMS_TIMEOUT: Duration = Duration::from_secs(3);
const CUT_OFF_AFTER: Duration = Duration::from_secs(5);

/// The health state of the process. It exists before the `Server` does.
#[derive(Default)]
pub(in crate::server) struct Health {
    /// Set once the server serves clients.
    pub(in crate::server) server: OnceLock<Arc<Server>>,
    pub(in crate::server) is_ending: AtomicBool,
    /// The cached problems. The port has no authentication, so scrapes must not each trigger requests to the other
    /// nodes.
    problems: tokio::sync::Mutex<Option<(Instant, Problems)>>,
}

impl Source for Health {
    fn write_metrics(&self, page: &mut Exposition) {
        page.labelled(
            "build_info",
            "Always 1; the version label holds the kvorum version.",
            "version",
            [(KVORUM_VERSION, 1)],
        );
        page.single("ready", "1 if /readyz returns 200, otherwise 0.", u8::from(self.why_not_ready().is_none()));
        page.single("memory_resident_bytes", "Resident set size of the process, in bytes.", memory::resident_set());
        let seconds = usage::cpu_ms().map(|ms| ms as f64 / 1e3);
        page.labelled(
            "cpu_seconds_total",
            "CPU time used by the process, in seconds.",
            "mode",
            ["user", "system"].into_iter().zip(seconds),
        );
        if let Some(server) = self.server.get() {
            write_counters(page, &server.counters);
            write_process(page, server);
            write_log(page, server);
            write_shards(page, server);
            write_transactions(page, server);
            write_cluster(page, server);
            server.search_figures().into_iter().for_each(|(name, help, value)| page.single(name, help, value));
            crate::server::persistence::backups::write_metrics(page, server);
        }
    }

    fn problems(&self) -> BoxFuture<'_, Option<Problems>> {
        Box::pin(async {
            let (server, mut known) = (self.server.get()?, self.problems.lock().await);
            if known.as_ref().is_none_or(|(at, _)| at.elapsed() > PROBLEMS_AGE_MAX) {
                let found = tokio::time::timeout(PROBLEMS_TIMEOUT, server.all_problems()).await;
                let late = |_| Problems::from_iter([Code::NotReady.with("the status takes too long")]);
                *known = Some((clock::instant(), found.unwrap_or_else(late)));
            }
            known.as_ref().map(|(_, problems)| problems.clone())
        })
    }

    fn why_broken(&self) -> Option<String> {
        self.server.get().filter(|_| !self.is_ending.load(Relaxed)).and_then(|server| why_broken(server))
    }

    /// One leaderless shard among several does not make a node unready: that would remove all nodes from a load
    /// balancer at once.
    fn why_not_ready(&self) -> Option<String> {
        let Some(server) = self.server.get() else { return Some("the dataset is loading".to_owned()) };
        let router = server.router();
        let reason = if self.is_ending.load(Relaxed) {
            "the server is shutting down"
        } else if let Some(why) = server.cluster.as_ref().and_then(|node| node.why_not_caught_up()) {
            return Some(why);
        } else if server.is_fenced() {
            "another cluster has replaced this one"
        } else if router.is_empty() {
            "this node is not in a cluster yet"
        } else if !router.targets().iter().any(|target| reaches_leader(server, target)) {
            "this node cannot reach any shard leader"
        } else {
            return why_broken(server);
        };
        Some(reason.to_owned())
    }
}

/// Returns the reason if only a restart can fix this server. On a cluster node, a stopped shard replica does not count,
/// because it is reopened. A stopped metadata replica does, because the node would miss all cluster changes.
pub(in crate::server) fn why_broken(server: &Server) -> Option<String> {
    if let Some(error) = server.log.failure() {
        return Some(format!("the Raft log is no longer writable: {error}"));
    }
    if let Some(refusal) = server.acl.shared.get().and_then(|shared| shared.refusal()) {
        return Some(refusal.to_string());
    }
    let stopped = match server.cluster.as_ref() {
        Some(node) if node.metadata()?.group().status().state != Role::Stopped => return None,
        Some(_) => "this node's metadata replica".to_owned(),
        None => format!("shard {}", server.router().shards().find(|shard| shard.has_failed())?.id().0),
    };
    Some(format!("{stopped} has stopped after an error; see the server log"))
}

impl Server {
    pub(in crate::server) fn note_reachability(&self) {
        let mut since = self.leaderless_since.lock();
        let is_cut_off = self.cluster.is_some() && !self.router().targets().iter().any(|it| reaches_leader(self, it));
        *since = is_cut_off.then(|| since.unwrap_or_else(clock::instant));
    }

    /// Returns `Some` if this node must not report the role of master to load balancers: it has reached no shard's
    /// leader for at least `CUT_OFF_AFTER` (returns that time), or another cluster has replaced this one (returns 0).
    pub(in crate::server) fn cut_off_for(&self) -> Option<Duration> {
        let leaderless = self.leaderless_since.lock().map(|since| since.elapsed());
        leaderless.filter(|&time| time >= CUT_OFF_AFTER).or(self.is_fenced().then_some(Duration::ZERO))
    }
}

fn reaches_leader(server: &Server, target: &Target) -> bool {
    let other = server.cluster.as_ref().zip(target.known_leader());
    target.serving().is_some() || other.is_some_and(|(node, leader)| leader != node.number && node.is_connected(leader))
}

fn write_process(page: &mut Exposition, server: &Server) {
    let Server { stats, limits, tls, .. } = server;
    let clients = server.clients.all();
    let blocked = clients.iter().filter(|client| client.blocked.load(Relaxed)).count();
    page.single(
        "start_time_seconds",
        "Start time of the process, in seconds since the Unix epoch.",
        server.started_ms / 1000,
    );
    page.single("clients", "Connected clients.", clients.len());
    page.single("clients_blocked", "Clients blocked on a key or by a client pause.", blocked);
    page.single("clients_max", "Value of the maxclients setting.", limits.clients_max.load(Relaxed));
    page.single("memory_allowed_bytes", "Memory limit of the machine or container, in bytes.", memory::allowed_total());
    for (name, help, value) in [
        ("memory_used_bytes", "Allocated memory, in bytes.", &server.used_memory),
        (
            "memory_fragmented_bytes",
            "Free memory between allocations, which compaction has not released, in bytes.",
            &server.compactor.fragmented_bytes,
        ),
        ("memory_max_bytes", "Value of the maxmemory setting, in bytes; 0 means no limit.", &limits.memory_max_bytes),
        ("connections_total", "Accepted connections.", &stats.connections),
        ("connections_rejected_total", "Rejected connections.", &stats.rejected_connections),
        (
            "authentication_failures_total",
            "Authentication attempts with a wrong username or password.",
            &stats.auth_failures,
        ),
        ("tls_failed_handshakes_total", "Failed TLS handshakes with clients.", &tls.failed_handshakes),
        ("tls_failed_reloads_total", "Failed TLS certificate reloads.", &tls.failed_reloads),
    ] {
        page.single(name, help, value.load(Relaxed));
    }
    page.single("network_received_bytes_total", "Bytes received from clients.", stats.bytes_in.sum());
    page.single("network_sent_bytes_total", "Bytes sent to clients.", stats.bytes_out.sum());
    let expiries = tls.expiries().into_iter().filter_map(|(file, expiry)| Some((file, expiry?.unix_seconds)));
    page.labelled(
        "tls_expiry_time_seconds",
        "Earliest certificate expiry in each file, in seconds since the Unix epoch.",
        "file",
        expiries,
    );
}

fn write_log(page: &mut Exposition, server: &Server) {
    let log = server.log.stats();
    let is_full = server.log.is_disk_full() || server.replicas().iter().any(|shard| shard.space.is_full());
    page.single("disk_full", "1 while the log or a storage engine is out of disk space.", u8::from(is_full));
    if let Ok(space) = crate::disk::space(server.data_dir.path()) {
        page.single("disk_free_bytes", "Free space of the data directory's file system, in bytes.", space.free_bytes);
        page.single("disk_size_bytes", "Size of that file system, in bytes.", space.total_bytes);
    }
    page.single("log_bytes", "Size of the write-ahead log, in bytes.", log.bytes);
    page.single("log_fsyncs_total", "Number of fsyncs of the write-ahead log.", log.fsyncs);
    page.single(
        "log_stall_seconds",
        "Time by which the running write or fsync of the log is overdue, in seconds.",
        server.log.disk_delay().as_secs_f64(),
    );
    page.single(
        "log_last_fsync_seconds",
        "Duration of the last log fsync, in seconds.",
        log.last_fsync_us as f64 / 1e6,
    );
}

fn write_shards(page: &mut Exposition, server: &Server) {
    let router = server.router();
    let leaderless = router.targets().iter().filter(|target| !reaches_leader(server, target)).count();
    page.single("shards_without_leader", "Shards whose leader this node cannot reach.", leaderless);
    let replicas = server.replicas();
    let mut by_shard = |name, help, value: &dyn Fn(&Shard) -> u64| {
        page.labelled(name, help, "shard", replicas.iter().map(|shard| (shard.id().0, value(shard))));
    };
    let keys = |shard: &Shard| server.databases().map(|db| shard.replica_keys_about(db).0).sum();
    by_shard("shard_keys", "Keys in this node's replica of the shard.", &keys);
    by_shard("shard_bytes", "Estimated size of the replica, in bytes.", &Shard::bytes_about);
    by_shard("shard_leader", "1 if this node leads the shard.", &|shard| shard.leads().into());
    by_shard("shard_term", "Current Raft term of the shard.", &|shard| shard.leadership().borrow().term);
    by_shard("shard_entries_total", "Applied log entries.", &|shard| shard.stats.entries.load(Relaxed));
    by_shard("shard_snapshot_failed", "1 if the last snapshot failed.", &|shard| (!shard.stats.snapshot_ok()).into());
    by_shard("shard_lag_entries", "Lag of the slowest voter, in log entries; reported by the leader.", &|shard| {
        let status = shard.status();
        let slowest = status.voters.iter().filter_map(|voter| status.matched.get(voter)).min();
        slowest.map_or(0, |matched| status.committed.unwrap_or(0).saturating_sub(matched.unwrap_or(0)))
    });
}

/// The locks held by cross-shard transactions on the shards that this node leads.
#[derive(Default)]
pub(in crate::server) struct HeldLocks {
    pub(in crate::server) slots: usize,
    pub(in crate::server) stuck_transactions: usize,
    /// The longest time that a lock-holding transaction has gone without progress.
    pub(in crate::server) oldest: Duration,
}

impl HeldLocks {
    pub(in crate::server) fn of(server: &Server) -> Self {
        let (mut held, stuck_after) = (Self::default(), server.counters.cross_shard.stuck_after());
        for shard in server.replicas().iter().filter(|shard| shard.is_leader()) {
            for transaction in shard.locks.open_transactions(Duration::ZERO).iter().filter(|it| !it.slots.is_empty()) {
                held.slots += transaction.slots.len();
                held.stuck_transactions += usize::from(transaction.age >= stuck_after);
                held.oldest = held.oldest.max(transaction.age);
            }
        }
        held
    }
}

fn write_transactions(page: &mut Exposition, server: &Server) {
    let events = server.counters.cross_shard.named().map(|(name, counter)| (name, counter.load(Relaxed)));
    page.labelled("cross_shard_events_total", "Events of transactions across shards.", "event", events);
    let held = HeldLocks::of(server);
    page.single("cross_shard_locked_slots", "Locked slots of the shards that this node leads.", held.slots);
    page.single(
        "cross_shard_stuck_transactions",
        "Transactions that hold slots and cannot be settled.",
        held.stuck_transactions,
    );
    page.single("cross_shard_oldest_lock_seconds", "Age of the oldest lock.", held.oldest.as_secs_f64());
}

fn write_cluster(page: &mut Exposition, server: &Server) {
    let Some((node, state)) = server.cluster.as_ref().and_then(|node| Some((node, node.state()?))) else { return };
    let suspect = state.details.values().filter(|details| details.suspect_since_ms.is_some()).count();
    page.single("cluster_nodes", "Members of the cluster.", state.nodes.len());
    page.single("cluster_nodes_suspect", "Members that have been silent for node-timeout.", suspect);
    page.single("cluster_moves", "Replica moves in progress.", state.moves.len());
    page.single(
        "cluster_forwarded_batches_total",
        "Command batches forwarded to other nodes.",
        node.forwarding.forwarded_batches(),
    );
    let outcomes = &server.counters.outcomes;
    page.single("recovered_outcomes_total", "Lost replies that no client noticed.", outcomes.recovered.load(Relaxed));
    page.single("unknown_outcomes_total", "Lost replies that were not recovered.", outcomes.unknown.load(Relaxed));
    page.single("outcome_table_bytes", "Memory of the replies kept for recovery.", outcomes.table_bytes.load(Relaxed));
}
