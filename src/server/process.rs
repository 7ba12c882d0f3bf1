//! What all connections of the process share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use super::connection::clients::{Client, ClientMemory, Clients};
use super::connection::monitor::Monitors;
use super::ending::Ends;
use super::import::status::Import;
use super::keyspaces::KnownKeyspaces;
use super::memory;
use super::registry::UserRegistry;
use super::save::Saves;
use super::tls::Tls;
use crate::clock;
use crate::cluster::node::errors::OUT_OF_MEMORY;
use crate::cluster::node::router::{Router, Target};
use crate::cluster::node::subscriber::Subscriber;
use crate::cluster::node::{ClusterNode, OptionalNode};
use crate::command::{CommandError, CommandSpec, Flags, Handler, ServerCommand};
use crate::datadir::DataDir;
use crate::level::Level;
use crate::pubsub::PubSub;
use crate::raft::SharedLog;
use crate::settings::{Origin, SettingError, Settings};
use crate::shard::DISK_FULL;
use crate::stats::Counters;
use crate::stats::process::Stats;
use crate::storage::KeyspaceRules;
use crate::types::{ReadPolicy, UnixMs};

/// Settings that are looked at in every turn of a connection, copied out of [`Settings`] when they change.
#[derive(Default)]
pub struct HotLimits {
    /// `proto-max-bulk-len`
    pub bulk_max_bytes: AtomicI64,
    /// `client-query-buffer-limit`
    pub query_bytes: AtomicUsize,
    /// `client-output-buffer-limit normal`
    pub normal_output: OutputLimit,
    /// `client-output-buffer-limit pubsub`
    pub pubsub_output: OutputLimit,
    /// Most bytes of replies that are made before any is sent: the hard limit or, without one, half of the
    /// memory that the process may use.
    pub replies_max_bytes: AtomicUsize,
    /// `maxmemory`; 0 for none.
    pub memory_max_bytes: AtomicU64,
    /// `maxclients`
    pub clients_max: AtomicUsize,
    /// `timeout` in ms; 0 for none.
    pub idle_ms: AtomicI64,
    /// The default user has a password or is disabled.
    pub password_required: AtomicBool,
    /// Commands for keys that another node leads are not executed: `cluster-routing redirect`.
    pub redirects: AtomicBool,
    /// The number of `read-policy`.
    pub read_policy: AtomicU8,
}

impl HotLimits {
    /// The output limit of a client's class.
    pub fn output_of(&self, client: &Client) -> &OutputLimit {
        if client.inbox.is_subscribed() { &self.pubsub_output } else { &self.normal_output }
    }
}

/// The unsent bytes that a class of clients may have.
#[derive(Default)]
pub struct OutputLimit {
    /// The hard limit; 0 for none.
    pub hard_bytes: AtomicUsize,
    /// The soft limit; 0 for none.
    pub soft_bytes: AtomicUsize,
    /// How long the soft limit may be exceeded.
    pub soft_ms: AtomicI64,
}

/// Which commands a pause holds up (`CLIENT PAUSE`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseMode {
    /// Writes.
    Write,
    /// All.
    All,
}

/// How often a client looks for itself whether a pause is over: the clock by which it ends may be changed.
const PAUSE_LOOK_MS: i64 = 1000;
/// How often it looks whether the node has got its cluster's users, or a long script has ended.
const USERS_LOOK: Duration = Duration::from_millis(10);

/// A pause of clients.
#[derive(Default)]
struct Pause {
    /// In ms since the Unix epoch; 0 for no pause.
    until_ms: AtomicI64,
    all: AtomicBool,
    /// Writes are held up for the last file of the process, whatever clients order.
    for_last_file: AtomicBool,
    over: Notify,
    /// Held while the shards are told, so that whoever does so last has seen all changes.
    telling: Mutex<()>,
}

/// The shards, and what they have in common.
pub struct Data {
    /// Which shard has which slots.
    pub router: Router,
    /// The keyspaces in this node's configuration.
    pub rules: Arc<KeyspaceRules>,
    /// Where all shards count commands.
    pub counters: Arc<Counters>,
    /// Where all shards publish.
    pub pubsub: Arc<PubSub>,
    /// This node's part in a cluster, if it has one.
    pub cluster: Option<Arc<ClusterNode>>,
}

/// The process.
pub struct Server {
    /// All settings.
    pub settings: Arc<Settings>,
    /// Those looked at often.
    pub limits: HotLimits,
    pub(super) router: RwLock<Arc<Router>>,
    /// The epoch of `router`.
    pub(super) router_epoch: AtomicU64,
    /// The keyspaces in this node's configuration.
    pub rules: Arc<KeyspaceRules>,
    /// Those that may be in force.
    pub keyspaces: KnownKeyspaces,
    /// What is counted of commands.
    pub counters: Arc<Counters>,
    /// This node's part in a cluster, if it has one.
    pub cluster: OptionalNode,
    /// The write-ahead log.
    pub log: Arc<SharedLog>,
    /// The data directory, locked.
    pub data_dir: DataDir,
    /// The users.
    pub acl: UserRegistry,
    /// Scripts and functions.
    pub scripts: super::scripts::Scripts,
    /// Connections.
    pub clients: Clients,
    /// Clients that are shown all commands.
    pub monitors: Monitors,
    /// Clients that are sent pushes.
    pub pubsub: Arc<PubSub>,
    /// Counters.
    pub stats: Stats,
    /// 40 hex digits that change with every start.
    pub run_id: String,
    /// When the process started, in ms since the Unix epoch.
    pub started_ms: i64,
    /// Bytes in use before any data was loaded.
    pub startup_memory: u64,
    /// Bytes in use, sampled ten times a second.
    pub used_memory: AtomicU64,
    /// The port that clients connect to; that for TLS if there is no other.
    pub port: u16,
    /// Certificates, and the port for TLS.
    pub tls: Arc<Tls>,
    pub(super) client_memory: ClientMemory,
    /// An RDB file is being written.
    pub(super) saving: AtomicBool,
    /// A snapshot of all shards is being taken.
    pub(super) rewriting: AtomicBool,
    /// The RDB files that were written.
    pub saves: Saves,
    pub(super) import: Import,
    pause: Pause,
    pub(super) ends: Mutex<Ends>,
    pub(super) shutdown_asked: Notify,
}

impl Server {
    /// Puts the parts together.
    pub fn new(
        settings: Arc<Settings>,
        Data { router, rules, counters, pubsub, cluster }: Data,
        log: Arc<SharedLog>,
        data_dir: DataDir,
        port: u16,
        tls: Arc<Tls>,
        startup_memory: u64,
    ) -> Arc<Self> {
        let random = [clock::entropy(), clock::entropy(), clock::entropy()];
        let run_id = format!("{:016x}{:016x}{:08x}", random[0], random[1], random[2] as u32);
        // Those that were made again from the log.
        let changes = router.shards().map(|shard| shard.stats.dirty.load(Ordering::Relaxed)).sum();
        let server = Self {
            settings,
            limits: HotLimits::default(),
            router_epoch: AtomicU64::new(router.epoch()),
            router: RwLock::new(Arc::new(router)),
            keyspaces: KnownKeyspaces::new(&rules),
            rules,
            counters,
            cluster: OptionalNode::default(),
            log,
            data_dir,
            acl: UserRegistry::default(),
            scripts: Default::default(),
            clients: Clients::default(),
            monitors: Monitors::default(),
            pubsub,
            stats: Stats::default(),
            run_id,
            started_ms: clock::now().0,
            startup_memory,
            used_memory: AtomicU64::new(startup_memory),
            port,
            tls,
            client_memory: ClientMemory::default(),
            saving: AtomicBool::new(false),
            rewriting: AtomicBool::new(false),
            saves: Saves::new(clock::now().0, changes),
            import: Import::default(),
            pause: Pause::default(),
            ends: Mutex::default(),
            shutdown_asked: Notify::new(),
        };
        if let Some(node) = cluster {
            server.cluster.set(node);
        }
        server.apply_settings();
        server.know_keyspaces(&[]);
        Arc::new(server)
    }

    /// Why a write may not be executed on a shard now, if it may not.
    #[inline]
    pub fn write_refusal(&self, spec: &CommandSpec, target: Option<&Target>) -> Option<CommandError> {
        let is_over_memory = || self.counters.budget.is_full() || target.is_some_and(Target::is_over_memory_elsewhere);
        if self.counters.import.is_held() && spec.is_write() {
            return Some(CommandError::Static("READONLY You can't write against a read only replica."));
        }
        if spec.flags.has(Flags::DENYOOM) && is_over_memory() {
            return Some(CommandError::Static(OUT_OF_MEMORY));
        }
        let has_full_disk = |target: &Target| {
            target.local().is_some_and(|shard| shard.lacks_disk_for(spec)) && target.serving().is_some()
        };
        target.is_some_and(has_full_disk).then_some(CommandError::Static(DISK_FULL))
    }

    /// How reads make sure that they miss nothing, where neither the connection nor the keyspace says.
    #[inline]
    pub fn read_policy(&self) -> ReadPolicy {
        ReadPolicy::from_number(self.limits.read_policy.load(Ordering::Relaxed)).unwrap_or_default()
    }

    /// Takes a sample of the memory in use and compares it with `maxmemory`.
    pub fn sample_memory(&self) {
        let used = memory::allocator().allocated;
        self.used_memory.store(used, Ordering::Relaxed);
        self.stats.peak_memory.fetch_max(used, Ordering::Relaxed);
        self.counters.budget.note_memory(used, || {
            let policy = Level::PROGRAMS.is_in_force().then(|| self.settings.eviction_policy());
            (self.limits.memory_max_bytes.load(Ordering::Relaxed), policy)
        });
    }

    /// Pauses clients until a time, in ms since the Unix epoch.
    pub fn pause(&self, until_ms: i64, mode: PauseMode) {
        // A pause under way is never made shorter or weaker (as in Redis).
        let active = self.pause.until_ms.load(Ordering::Relaxed) > clock::now().0;
        let all = mode == PauseMode::All || (active && self.pause.all.load(Ordering::Relaxed));
        self.pause.all.store(all, Ordering::Relaxed);
        self.pause.until_ms.fetch_max(until_ms, Ordering::Relaxed);
        self.pause_expiry();
    }

    /// Ends a pause.
    pub fn unpause(&self) {
        self.pause.until_ms.store(0, Ordering::Relaxed);
        self.pause.all.store(false, Ordering::Relaxed);
        self.pause_expiry();
        self.pause.over.notify_waiters();
    }

    /// Holds clients' writes up for the last file of the process, or lets them go on.
    pub(super) fn hold_writes(&self, held: bool) {
        if self.pause.for_last_file.swap(held, Ordering::Relaxed) != held {
            self.pause_expiry();
            self.pause.over.notify_waiters();
        }
    }

    /// During a pause nothing is to change, so that a copy can catch up.
    fn pause_expiry(&self) {
        let _last = self.pause.telling.lock();
        let for_last_file = self.pause.for_last_file.load(Ordering::Relaxed);
        let until_ms = if for_last_file { i64::MAX } else { self.pause.until_ms.load(Ordering::Relaxed) };
        self.replicas().iter().for_each(|shard| shard.pause_expiry(UnixMs(until_ms)));
    }

    /// The pause that a client has ordered, if it is in force: its mode and its end in ms since the Unix epoch.
    pub fn paused(&self) -> Option<(PauseMode, i64)> {
        let until = self.pause.until_ms.load(Ordering::Relaxed);
        if until == 0 {
            return None;
        }
        if until <= clock::now().0 {
            // Another client may have ordered one just now.
            if self.pause.until_ms.compare_exchange(until, 0, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
                self.pause_expiry();
                self.pause.over.notify_waiters();
            }
            return None;
        }
        let mode = if self.pause.all.load(Ordering::Relaxed) { PauseMode::All } else { PauseMode::Write };
        Some((mode, until))
    }

    /// Whether a pause holds this command up.
    #[inline]
    pub fn pause_concerns(&self, spec: &CommandSpec) -> bool {
        if self.pause.for_last_file.load(Ordering::Relaxed) && spec.is_write() {
            return true;
        }
        if self.pause.until_ms.load(Ordering::Relaxed) == 0 {
            return false;
        }
        match self.paused() {
            None => false,
            // Who ends the pause must get through, also where there is a password.
            Some(_)
                if matches!(
                    spec.handler,
                    Handler::Server(ServerCommand::Client | ServerCommand::Auth | ServerCommand::Hello)
                ) =>
            {
                false
            }
            Some((PauseMode::All, _)) => true,
            Some((PauseMode::Write, _)) => spec.is_write() || spec.flags.has(Flags::MAY_REPLICATE),
        }
    }

    /// Waits until a pause is over, or may be.
    pub async fn wait_unpaused(&self) {
        if self.acl.is_awaited() || self.counters.scripts.any_long() {
            return tokio::time::sleep(USERS_LOOK).await;
        }
        let mut over = std::pin::pin!(self.pause.over.notified());
        // From here on no end of the pause is missed.
        over.as_mut().enable();
        let for_last_file = self.pause.for_last_file.load(Ordering::Relaxed);
        let until_ms = self.paused().map(|(_, until_ms)| until_ms).or(for_last_file.then_some(i64::MAX));
        if let Some(until_ms) = until_ms {
            let left_ms = until_ms.saturating_sub(clock::now().0).clamp(1, PAUSE_LOOK_MS);
            let _ = tokio::time::timeout(Duration::from_millis(left_ms.unsigned_abs()), over).await;
        }
    }

    /// Whether a client may run commands: it has authenticated, or the password was taken away.
    #[inline]
    pub fn admits(&self, client: &Client) -> bool {
        client.authenticated.load(Ordering::Relaxed) || !self.limits.password_required.load(Ordering::Relaxed)
    }

    /// Whether something may be written into the log about a client: about strangers it is once a minute. Answers how often it
    /// was not since the last time.
    pub fn may_say(&self, client: &Client) -> Option<u64> {
        if self.admits(client) { Some(0) } else { self.stats.strangers.say(clock::now().0) }
    }

    /// Wakes the clients that seem to have been idle for longer than `timeout`, or to have left many replies unread: each
    /// connection looks for itself. Who waits for a key, for the end of a pause, or for pushes is not idle.
    pub fn wake_silent_clients(&self) {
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
    pub fn reset_stats(&self) {
        self.stats.reset();
        self.counters.reset();
        self.stats.peak_memory.store(self.used_memory.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

impl Subscriber for Server {
    fn router(&self) -> Arc<Router> {
        self.router()
    }

    fn set_router(&self, router: Router) {
        self.set_router(router);
    }

    fn know_keyspaces(&self, lists: &[Arc<KeyspaceRules>]) {
        self.know_keyspaces(lists);
    }

    fn obey(&self, setting: &str, value: &str) -> Result<(), SettingError> {
        let set = self.settings.set_many(&[(setting, value)], Origin::Local, |_changed| {
            self.apply_settings();
            Ok(())
        });
        set.map(drop)
    }
}
