//! The state shared by all connections.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::commands::info::key_counts::RemoteCounts;
use super::connection::clients::{Client, ClientMemory, Clients};
use super::connection::monitor::Monitors;
use super::import::status::Import;
use super::keyspaces::KnownKeyspaces;
use super::routing::RoutingTable;
use crate::clock;
use crate::cluster::backup::Backups;
use crate::cluster::node::errors::OUT_OF_MEMORY;
use crate::cluster::node::pause::ClientPause;
use crate::cluster::node::router::{Router, Target};
use crate::cluster::node::subscriber::{ClientQuestion, Subscriber};
use crate::cluster::node::{ClusterNode, OptionalNode};
use crate::command::{CommandError, CommandSpec, Databases, Flags};
use crate::datadir::DataDir;
use crate::pubsub::PubSub;
use crate::raft::SharedLog;
use crate::server::access::registry::UserRegistry;
use crate::server::cross_shard::Driver;
use crate::server::dispatch::pause::{Pause, PauseMode};
use crate::server::monitoring::memory;
use crate::server::network::tls::Tls;
use crate::server::persistence::save::state::Saves;
use crate::server::persistence::snapshot_flags::SnapshotFlags;
use crate::server::process::ending::Shutdown;
use crate::settings::{Origin, SettingError, Settings};
use crate::shard::{Admission, Write};
use crate::stats::Counters;
use crate::stats::problems::Problem;
use crate::stats::process::Stats;
use crate::storage::KeyspaceRules;
use crate::types::Db;
use crate::types::ReadPolicy;

/// Settings that connections read on the hot path. Copied from [`Settings`] or the users on every change.
#[derive(Default)]
pub struct HotLimits {
    /// `proto-max-bulk-len`
    pub(crate) bulk_max_bytes: AtomicI64,
    /// `client-query-buffer-limit`
    pub(crate) query_bytes: AtomicUsize,
    /// `client-output-buffer-limit normal`
    pub(crate) normal_output: OutputLimit,
    /// `client-output-buffer-limit pubsub`
    pub(crate) pubsub_output: OutputLimit,
    /// Maximum size of the replies that are buffered before any is sent: the hard output limit of normal clients (at
    /// least `OUTPUT_CHUNK_BYTES`) or, if there is none, half of the memory available to the process.
    pub(crate) replies_max_bytes: AtomicUsize,
    /// `maxmemory`; 0 means no limit.
    pub(crate) memory_max_bytes: AtomicU64,
    /// `maxclients`
    pub(crate) clients_max: AtomicUsize,
    /// `timeout`; 0 means no timeout.
    pub(crate) idle_ms: AtomicI64,
    /// The default user has a password or is disabled.
    pub(crate) password_required: AtomicBool,
    /// `cluster-routing redirect`: commands for keys that another node leads are redirected instead of forwarded.
    pub(crate) redirects: AtomicBool,
    /// `read-policy`, as the number of its `ReadPolicy`.
    pub(crate) read_policy: AtomicU8,
    /// `min-replicas-to-write` is not met.
    pub(super) lacks_replicas: AtomicBool,
}

impl HotLimits {
    /// Returns the output limit for the client's class.
    pub(crate) fn output_of(&self, client: &Client) -> &OutputLimit {
        if client.inbox.is_subscribed() { &self.pubsub_output } else { &self.normal_output }
    }
}

/// The output buffer limits of a client class.
#[derive(Default)]
pub(crate) struct OutputLimit {
    /// 0 means no limit.
    pub(crate) hard_bytes: AtomicUsize,
    /// 0 means no limit.
    pub(crate) soft_bytes: AtomicUsize,
    /// How long the soft limit may be exceeded.
    pub(crate) soft_ms: AtomicI64,
}

pub(super) const NO_REPLICAS: CommandError = CommandError::Static("NOREPLICAS Not enough good replicas to write.");
const FENCED: &str = "READONLY this cluster was replaced by another one and is fenced; see 'kvorum cluster status'";

/// How often a delayed client checks whether the cluster's users have arrived, or a long-running script has ended.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The shards and the state that they share.
pub struct Data {
    pub(crate) router: Router,
    /// The keyspace rules in this node's configuration.
    pub(crate) rules: Arc<KeyspaceRules>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) pubsub: Arc<PubSub>,
    /// `None` on a standalone server.
    pub(crate) cluster: Option<Arc<ClusterNode>>,
}

pub struct Server {
    pub settings: Arc<Settings>,
    pub limits: HotLimits,
    pub(super) routing: RoutingTable,
    /// The keyspace rules in this node's configuration.
    pub rules: Arc<KeyspaceRules>,
    pub keyspaces: KnownKeyspaces,
    pub counters: Arc<Counters>,
    /// Empty on a standalone server.
    pub cluster: OptionalNode,
    pub log: Arc<SharedLog>,
    /// Holds the lock on the data directory.
    pub(crate) data_dir: DataDir,
    pub acl: UserRegistry,
    pub(crate) scripts: super::scripts::Scripts,
    pub(super) search: super::search::Search,
    pub clients: Clients,
    pub(super) drain: super::connection::draining::Drain,
    /// The clients in MONITOR mode.
    pub(crate) monitors: Monitors,
    /// The clients that receive push messages.
    pub pubsub: Arc<PubSub>,
    /// Whether any client has sent SENTINEL.
    pub(super) has_sentinel_clients: AtomicBool,
    /// The ID of the last node known as the master for Sentinel clients, or 0.
    pub(super) last_master: AtomicU64,
    pub stats: Stats,
    /// 40 random hex digits, generated at each start.
    pub(crate) run_id: String,
    /// When this struct was created, after the log and the snapshots were opened, in ms since the Unix epoch.
    pub(crate) started_ms: i64,
    /// Bytes in use before any data was loaded.
    pub(crate) startup_memory: u64,
    /// Bytes in use, sampled ten times a second.
    pub(crate) used_memory: AtomicU64,
    /// The bound port: `port`, or `tls-port` if unencrypted TCP is disabled. 0 if there is no TCP listener.
    pub port: u16,
    pub(crate) tls: Arc<Tls>,
    pub(super) client_memory: ClientMemory,
    pub(super) compactor: super::monitoring::compaction::Compactor,
    pub(super) audit: Arc<super::access::audit::Audit>,
    /// When this node lost contact with the leaders of all shards; `None` while it reaches one.
    pub(super) leaderless_since: parking_lot::Mutex<Option<std::time::Instant>>,
    /// Whether the latest restore started on this node has locked out the other clients.
    pub(super) has_closed_for_restore: AtomicBool,
    pub(super) snapshot_flags: SnapshotFlags,
    pub(crate) saves: Saves,
    pub(super) remote_counts: RemoteCounts,
    /// Set if `backup-url` is configured.
    pub(crate) backups: OnceLock<Arc<Backups>>,
    pub(super) import: Import,
    pub(super) pause: Pause,
    pub(super) shutdown: Shutdown,
    pub(super) driver: Driver,
    pub(super) overload: Arc<super::monitoring::overload::Overload>,
    /// Clients that are blocked on keys in several slots.
    pub(super) wait_queues: super::dispatch::blocking::queues::WaitQueues,
}

impl Server {
    pub fn new(
        settings: Arc<Settings>,
        Data { router, rules, counters, pubsub, cluster }: Data,
        log: Arc<SharedLog>,
        data_dir: DataDir,
        port: u16,
        tls: Arc<Tls>,
        startup_memory: u64,
    ) -> Arc<Self> {
        // A node without replicas has opened no shard, but hashes its clients' input too.
        crate::types::keyed_hash::draw_secret(clock::entropy());
        let random = [clock::entropy(), clock::entropy(), clock::entropy()];
        let run_id = format!("{:016x}{:016x}{:08x}", random[0], random[1], random[2] as u32);
        // The changes that were replayed from the log at startup.
        let changes = router.shards().map(|shard| shard.stats.dirty.load(Ordering::Relaxed)).sum();
        let server = Self {
            settings,
            limits: HotLimits::default(),
            routing: RoutingTable::new(router),
            keyspaces: KnownKeyspaces::new(&rules),
            rules,
            counters,
            cluster: OptionalNode::default(),
            log,
            data_dir,
            acl: UserRegistry::default(),
            scripts: Default::default(),
            search: Default::default(),
            clients: Clients::default(),
            drain: Default::default(),
            monitors: Monitors::default(),
            pubsub,
            has_sentinel_clients: AtomicBool::new(false),
            last_master: AtomicU64::new(0),
            stats: Stats::default(),
            run_id,
            started_ms: clock::now().0,
            startup_memory,
            used_memory: AtomicU64::new(startup_memory),
            port,
            tls,
            client_memory: ClientMemory::default(),
            snapshot_flags: SnapshotFlags::default(),
            saves: Saves::new(clock::now().0, changes),
            remote_counts: Default::default(),
            backups: OnceLock::new(),
            import: Import::default(),
            pause: Pause::default(),
            shutdown: Shutdown::default(),
            driver: Driver::default(),
            overload: Arc::default(),
            compactor: Default::default(),
            audit: Arc::default(),
            leaderless_since: None.into(),
            has_closed_for_restore: AtomicBool::new(false),
            wait_queues: Default::default(),
        };
        if let Some(node) = cluster {
            server.cluster.set(node);
        }
        server.apply_settings();
        server.know_keyspaces(&[]);
        Arc::new(server)
    }

    /// Returns the error with which a write must be rejected now, or `None` if it may proceed.
    #[inline(always)]
    pub(crate) fn write_refusal(
        &self,
        write @ (spec, _, args): Write<'_>,
        target: Option<&Target>,
    ) -> Option<CommandError> {
        if self.counters.import.is_held() && spec.is_write() {
            return Some(CommandError::Static(crate::stats::import_hold::IMPORTING));
        }
        if self.is_fenced() && spec.is_write() && !self.is_restoring_here() {
            return Some(CommandError::Static(FENCED));
        }
        if self.limits.lacks_replicas.load(Ordering::Relaxed) && spec.is_write() {
            return Some(NO_REPLICAS);
        }
        // A remote leader over `maxmemory` would reject the whole batch, even its deletions, so reject this write here.
        if target.is_some_and(Target::is_over_memory_elsewhere) && spec.judged_as(args).flags.has(Flags::DENYOOM) {
            return Some(CommandError::Static(OUT_OF_MEMORY));
        }
        let shard = target.and_then(Target::local).map(Arc::as_ref);
        Admission { budget: Some(&self.counters.budget), shard }.refusal(write).map(CommandError::Static)
    }

    #[inline]
    pub(super) fn is_fenced(&self) -> bool {
        self.backups.get().is_some_and(|backups| backups.is_fenced())
    }

    /// Like `write_refusal`, for a write whose keys are not known.
    pub(crate) fn refusal_without_keys(&self, spec: &CommandSpec, target: Option<&Target>) -> Option<CommandError> {
        self.write_refusal(
            (&CommandSpec { keys: &[], databases: Databases::Selected, ..*spec }, Db(0), &[spec.name.as_bytes()]),
            target,
        )
    }

    /// Returns the default read policy, used when neither the connection nor the keyspace sets one.
    #[inline]
    pub fn read_policy(&self) -> ReadPolicy {
        // No other server can lead the shards of a standalone server.
        if self.cluster.is_none() {
            return ReadPolicy::Lease;
        }
        ReadPolicy::from_number(self.limits.read_policy.load(Ordering::Relaxed)).unwrap_or_default()
    }

    /// Samples the memory usage and compares it with `maxmemory`. Returns the sample.
    pub(crate) fn sample_memory(&self) -> memory::AllocatorUsage {
        let usage @ memory::AllocatorUsage { allocated: used, retained, .. } = memory::allocator();
        self.compactor.note_sample(&usage);
        crate::stats::address_space::sample(retained);
        self.used_memory.store(used, Ordering::Relaxed);
        self.stats.peak_memory.fetch_max(used, Ordering::Relaxed);
        self.counters.budget.note_memory(used, || {
            if self.saves.is_loading.load(Ordering::Relaxed) {
                return (0, None);
            }
            (self.limits.memory_max_bytes.load(Ordering::Relaxed), Some(self.settings.eviction_policy()))
        });
        usage
    }

    /// Returns whether the current pause blocks this command.
    #[inline]
    pub(crate) fn pause_concerns(&self, spec: &CommandSpec) -> bool {
        self.pause.concerns(spec, || self.replicas())
    }

    /// Waits until the pause may have ended. The caller must check again.
    pub(crate) async fn wait_unpaused(&self) {
        if self.acl.is_awaited() || self.counters.scripts.any_long() {
            return tokio::time::sleep(PAUSE_POLL_INTERVAL).await;
        }
        self.pause.wait(|| self.replicas()).await;
    }

    /// Returns whether a client may run commands: it has authenticated, or no password is required.
    #[inline]
    pub(crate) fn admits(&self, client: &Client) -> bool {
        client.authenticated.load(Ordering::Relaxed) || !self.limits.password_required.load(Ordering::Relaxed)
    }

    /// Rate-limits log messages about unauthenticated clients to one a minute. Returns `None` to suppress the message,
    /// otherwise the number of messages suppressed since the last one. A client that may run commands gets `Some(0)`.
    pub(crate) fn may_say(&self, client: &Client) -> Option<u64> {
        if self.admits(client) { Some(0) } else { self.stats.strangers.say(clock::now().0) }
    }

    /// Wakes the clients that appear to be idle for longer than `timeout`, or above their soft output limit. Each
    /// connection then checks the limits itself. A client that is blocked, paused or `is_listening` is not idle.
    pub(crate) fn wake_silent_clients(&self) {
        let idle_ms = self.limits.idle_ms.load(Ordering::Relaxed);
        let soft_bytes = self.limits.normal_output.soft_bytes.load(Ordering::Relaxed);
        if idle_ms == 0 && soft_bytes == 0 && !self.pubsub.has_subscribers() {
            return;
        }
        let now = clock::now().0;
        for client in self.clients.all() {
            let has = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
            let silent_ms = now - client.active_ms.load(Ordering::Relaxed);
            let is_idle = idle_ms > 0 && silent_ms > idle_ms && !has(&client.blocked) && !client.is_listening();
            let soft_bytes = self.limits.output_of(&client).soft_bytes.load(Ordering::Relaxed);
            if is_idle || (soft_bytes > 0 && client.output_bytes.load(Ordering::Relaxed) > soft_bytes) {
                client.mailbox.poke();
            }
        }
    }

    /// Zeroes the counters (`CONFIG RESETSTAT`).
    pub(crate) fn reset_stats(&self) {
        self.stats.reset();
        self.counters.reset();
        self.compactor.reset_stats();
        self.stats.peak_memory.store(self.used_memory.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

impl Subscriber for Server {
    fn problems(&self) -> Vec<Problem> {
        self.process_problems()
    }

    fn commands_per_second(&self) -> u64 {
        self.stats.rates()[0]
    }

    fn users_text(&self) -> Vec<u8> {
        self.acl.users().text()
    }

    fn router(&self) -> Arc<Router> {
        self.router()
    }

    fn set_router(&self, router: Router) {
        self.routing.replace(router);
    }

    fn know_keyspaces(&self, lists: &[Arc<KeyspaceRules>]) {
        self.know_keyspaces(lists);
    }

    fn close_if_loading(&self) {
        self.close_if_loading();
    }

    fn answer(
        self: Arc<Self>,
        node: crate::types::NodeId,
        question: ClientQuestion,
    ) -> futures_util::future::BoxFuture<'static, Vec<Vec<u8>>> {
        Box::pin(self.serve_peer_request(node, question))
    }

    fn apply_pause(self: Arc<Self>, pause: Option<ClientPause>) -> futures_util::future::BoxFuture<'static, bool> {
        match pause {
            Some(ClientPause { until_ms, holds_reads }) => {
                let mode = if holds_reads { PauseMode::All } else { PauseMode::Write };
                self.pause.begin(until_ms, mode, || self.replicas());
            }
            None => self.pause.end(|| self.replicas()),
        }
        Box::pin(async move { pause.is_none() || self.settle().await })
    }

    fn apply_setting(&self, setting: &str, value: &str) -> Result<(), SettingError> {
        let set = self.settings.set_many(&[(setting, value)], Origin::Local, |_changed| {
            self.apply_settings();
            Ok(())
        });
        set.map(drop)
    }
}
