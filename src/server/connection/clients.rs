//! The registry of connected clients, for CLIENT LIST and CLIENT KILL.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;

use super::peer::Peer;
use super::redis_replica::RedisReplica;
use super::waiter::Waiter;
use crate::acl::DEFAULT_USER;
use crate::command::CommandSpec;
use crate::limits::{ADMINISTRATORS_MAX, ADMINISTRATORS_UNKNOWN_MAX};
use crate::pubsub::{Inbox, Subscription, Tracker, TrackingMode};
use crate::shard::Mailbox;
use crate::types::NodeId;

/// Estimated memory for one watched key, subscription or tracked prefix.
const NAME_BYTES: usize = 128;

/// The state of a connection that other tasks may read and change.
///
/// The fields up to `watched_keys` serve every request, and are adjacent so that they share two cache lines.
#[repr(C)]
pub struct Client {
    killed: AtomicBool,
    pub monitor: AtomicBool,
    /// The client has authenticated, or no password was required when it connected or sent RESET.
    pub authenticated: AtomicBool,
    pub(crate) no_touch: AtomicBool,
    /// The client is in a blocking command.
    pub waits: AtomicBool,
    /// The client is reported as blocked: it is in a blocking command, or its request is suspended, as in a pause.
    pub blocked: AtomicBool,
    /// `CLIENT CAPA redirect`.
    pub(crate) follows_redirects: AtomicBool,
    /// The client is loading a backup (`RESTORING BEGIN`), and is never redirected.
    pub(crate) restores: AtomicBool,
    /// Receives replies, and wakes the connection's task.
    pub mailbox: Arc<Mailbox>,
    /// The client's subscriptions, and the pushes that its connection has not taken yet.
    pub(crate) inbox: Arc<Inbox>,
    /// Time of the last activity, in ms since the Unix epoch.
    pub(crate) active_ms: AtomicI64,
    /// Bytes of requests that wait to be parsed or executed.
    pub(crate) query_bytes: AtomicUsize,
    /// Free capacity of the request buffer.
    pub(crate) query_free_bytes: AtomicUsize,
    /// Bytes of replies that wait to be sent.
    pub(crate) output_bytes: AtomicUsize,
    pub(crate) bytes_in: AtomicU64,
    pub(crate) bytes_out: AtomicU64,
    pub commands: AtomicU64,
    /// The address of the last command's spec, which saves the index lookup when a command is repeated.
    last_spec: AtomicUsize,
    /// Index of the last command in the command table, plus one; 0 before the first command.
    pub(crate) last_command: AtomicUsize,
    pub(crate) watched_keys: AtomicUsize,
    pub id: u64,
    pub peer: Peer,
    /// The server's address. For a client of the Unix socket, the server's port on the loopback address.
    pub local: SocketAddr,
    pub(crate) fd: i32,
    /// Connection time, in ms since the Unix epoch.
    pub(crate) created_ms: i64,
    pub db: AtomicU16,
    /// The RESP version: 2 or 3.
    pub protocol: AtomicU8,
    pub(crate) login: Mutex<Login>,
    pub(crate) no_evict: AtomicBool,
    /// The last subcommand, in upper case. It may belong to a command before the last one.
    pub(crate) last_subcommand: Mutex<Option<&'static str>>,
    /// Size of the arguments of the client's last CLIENT LIST or CLIENT INFO, reported as `argv-mem`.
    pub(crate) argument_bytes: AtomicUsize,
    /// This client's contribution to the sum that `maxmemory-clients` limits.
    pub(crate) counted_bytes: AtomicUsize,
    /// Commands queued since MULTI, or -1 outside of a transaction.
    pub queued: AtomicI64,
    pub(crate) queued_bytes: AtomicUsize,
    /// The handle that cancels the blocking command.
    pub(crate) waiter: Mutex<Option<Arc<Waiter>>>,
    /// MONITOR lines that the connection has not taken yet.
    pub(crate) feed: Mutex<Vec<u8>>,
    /// `CLIENT TRACKING`, if it is on.
    pub(crate) tracker: Mutex<Option<Arc<Tracker>>>,
    /// Maps each remote client ID after REDIRECT in the current command or transaction to its node and relay ID.
    pub(in crate::server) remote_targets: Mutex<BTreeMap<u64, (NodeId, u64)>>,
    /// The relays that bring this client invalidations from other nodes, each with the end of its lease.
    pub(in crate::server) relays: Mutex<BTreeMap<u64, Instant>>,
    pub replica: OnceLock<RedisReplica>,
    /// The client's SHUTDOWN is past its final RDB save, so its connection stays open until the process exits.
    pub(in crate::server) awaits_exit: AtomicBool,
    pub(crate) labels: Mutex<Labels>,
}

#[derive(Debug, Default)]
pub(crate) struct Login {
    pub(crate) user: Vec<u8>,
    /// A change of users has revoked the connection's access.
    pub(crate) is_revoked: bool,
    /// The client is waiting for its own change of users. It gets the reply before its connection is closed.
    pub(crate) is_changing_users: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Labels {
    /// `CLIENT SETNAME`
    pub(crate) name: String,
    /// `CLIENT SETINFO LIB-NAME`
    pub(crate) library: String,
    /// `CLIENT SETINFO LIB-VER`
    pub(crate) library_version: String,
}

impl Client {
    pub fn new(
        id: u64,
        peer: impl Into<Peer>,
        local: SocketAddr,
        fd: i32,
        now_ms: i64,
        authenticated: bool,
    ) -> Arc<Self> {
        let peer = peer.into();
        let mailbox = Mailbox::new();
        mailbox.set_origin(crate::stats::slowlog::Origin { address: peer.to_string(), ..Default::default() });
        let woken = Arc::clone(&mailbox);
        Arc::new(Self {
            id,
            peer,
            local,
            fd,
            created_ms: now_ms,
            active_ms: AtomicI64::new(now_ms),
            db: AtomicU16::new(0),
            protocol: AtomicU8::new(2),
            authenticated: AtomicBool::new(authenticated),
            login: Mutex::new(Login { user: DEFAULT_USER.to_vec(), ..Login::default() }),
            no_evict: AtomicBool::new(false),
            no_touch: AtomicBool::new(false),
            follows_redirects: AtomicBool::new(false),
            last_command: AtomicUsize::new(0),
            last_spec: AtomicUsize::new(0),
            last_subcommand: Mutex::new(None),
            query_bytes: AtomicUsize::new(0),
            query_free_bytes: AtomicUsize::new(0),
            argument_bytes: AtomicUsize::new(0),
            output_bytes: AtomicUsize::new(0),
            counted_bytes: AtomicUsize::new(0),
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
            commands: AtomicU64::new(0),
            queued: AtomicI64::new(-1),
            queued_bytes: AtomicUsize::new(0),
            watched_keys: AtomicUsize::new(0),
            blocked: AtomicBool::new(false),
            waits: AtomicBool::new(false),
            waiter: Mutex::default(),
            monitor: AtomicBool::new(false),
            feed: Mutex::default(),
            inbox: Inbox::new(id, move || woken.poke()),
            tracker: Mutex::default(),
            remote_targets: Mutex::default(),
            relays: Mutex::default(),
            replica: OnceLock::new(),
            restores: AtomicBool::new(false),
            awaits_exit: AtomicBool::new(false),
            killed: AtomicBool::new(false),
            labels: Mutex::default(),
            mailbox,
        })
    }

    /// Returns the memory of requests, replies, the transaction, watches and subscriptions, without unused capacity.
    pub fn memory_bytes(&self) -> usize {
        let buffers = [&self.query_bytes, &self.output_bytes, &self.queued_bytes];
        let buffers: usize = buffers.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum();
        let subscriptions: usize = Subscription::ALL.iter().map(|&kind| self.inbox.count(kind)).sum();
        let (prefixes, prefix_bytes) = self.tracker.lock().as_ref().map_or((0, 0), |tracker| tracker.prefix_sizes());
        buffers
            + self.inbox.memory_bytes()
            + prefix_bytes
            + self.feed.lock().len()
            + (self.watched_keys.load(Ordering::Relaxed) + subscriptions + prefixes) * NAME_BYTES
    }

    pub(crate) fn local_address(&self) -> String {
        if self.peer.is_unix() { self.peer.to_string() } else { self.local.to_string() }
    }

    pub fn flags(&self) -> String {
        let tracking = self.tracker.lock().as_ref().map(|tracker| tracker.options());
        let flags = [
            ('O', self.monitor.load(Ordering::Relaxed)),
            ('S', self.replica.get().is_some()),
            ('P', self.inbox.is_subscribed()),
            ('x', self.queued.load(Ordering::Relaxed) >= 0),
            ('b', self.blocked.load(Ordering::Relaxed)),
            ('t', tracking.is_some()),
            ('R', tracking.as_ref().is_some_and(|options| options.is_redirect_broken)),
            ('B', tracking.as_ref().is_some_and(|options| options.mode == TrackingMode::Broadcast)),
            ('A', self.is_killed()),
            ('U', self.peer.is_unix()),
            ('e', self.no_evict.load(Ordering::Relaxed)),
            ('T', self.no_touch.load(Ordering::Relaxed)),
        ];
        let letters: String = flags.into_iter().filter_map(|(letter, is_set)| is_set.then_some(letter)).collect();
        if letters.is_empty() { "N".to_owned() } else { letters }
    }

    pub(crate) fn capabilities(&self) -> &'static str {
        if self.follows_redirects.load(Ordering::Relaxed) { "r" } else { "" }
    }

    pub(crate) fn kill(&self) {
        self.killed.store(true, Ordering::Release);
        self.mailbox.requester().inspect(|requester| requester.disconnect());
        self.mailbox.poke();
    }

    /// Call when this client's edit of the ACL users has finished. Closes the connection if its access was revoked.
    pub(in crate::server) fn end_changing_users(&self) {
        let mut login = self.login.lock();
        login.is_changing_users = false;
        if login.is_revoked {
            self.kill();
        }
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.killed.load(Ordering::Acquire)
    }

    /// Returns the ID of the client that gets this client's invalidations: 0 for itself, -1 if tracking is off.
    pub fn redirect(&self) -> i64 {
        self.tracker.lock().as_ref().map_or(-1, |tracker| tracker.redirect())
    }

    /// Returns whether the client is a monitor, a subscriber or a Redis replica, which may be idle indefinitely.
    pub(crate) fn is_listening(&self) -> bool {
        self.monitor.load(Ordering::Relaxed) || self.inbox.is_subscribed() || self.replica.get().is_some()
    }

    pub fn set_name(&self, name: &str) {
        self.labels.lock().name = name.to_owned();
        let origin =
            crate::stats::slowlog::Origin { address: self.peer.to_string(), name: name.to_owned(), relay: None };
        self.mailbox.set_origin(origin);
    }

    /// Records and counts the client's current command.
    #[inline]
    pub(crate) fn note_command(&self, spec: &'static CommandSpec) {
        if self.last_spec.load(Ordering::Relaxed) != std::ptr::from_ref(spec).addr() {
            self.note_other_command(spec);
        }
        self.commands.store(self.commands.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    #[inline(never)]
    fn note_other_command(&self, spec: &'static CommandSpec) {
        self.last_spec.store(std::ptr::from_ref(spec).addr(), Ordering::Relaxed);
        self.last_command.store(crate::command::table::index_of(spec) + 1, Ordering::Relaxed);
    }
}

/// Kills the longest-idle clients until `left` remain.
fn kill_longest_idle(clients: &mut Vec<Arc<Client>>, left: usize) {
    while clients.len() > left {
        let silent = (0..clients.len()).min_by_key(|&at| clients[at].active_ms.load(Ordering::Relaxed)).unwrap_or(0);
        clients.remove(silent).kill();
    }
}

/// All connected clients, in order of arrival.
#[derive(Default)]
pub struct Clients {
    by_id: Mutex<BTreeMap<u64, Arc<Client>>>,
    /// The clients that were admitted beyond `maxclients`. Lock after `by_id`.
    administrators: Mutex<Vec<Arc<Client>>>,
    next_id: AtomicU64,
}

impl Clients {
    pub(crate) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Adds a connection if there are fewer than `max`, not counting administrators. Returns whether it was added.
    pub(crate) fn insert(&self, client: Arc<Client>, max: usize) -> bool {
        let mut by_id = self.by_id.lock();
        if self.reaches(&by_id, max) {
            return false;
        }
        by_id.insert(client.id, client);
        true
    }

    /// Returns whether [`Self::insert`] would fail.
    pub(crate) fn is_full(&self, max: usize) -> bool {
        self.reaches(&self.by_id.lock(), max)
    }

    fn reaches(&self, by_id: &BTreeMap<u64, Arc<Client>>, max: usize) -> bool {
        by_id.len() >= max.saturating_add(self.administrators.lock().len())
    }

    /// Adds a connection in place of the oldest unauthenticated one, so that idle unauthenticated connections cannot
    /// lock clients out. Returns false if there is none.
    pub(crate) fn insert_for_stranger(&self, client: Arc<Client>, is_admitted: impl Fn(&Client) -> bool) -> bool {
        let mut by_id = self.by_id.lock();
        let administrators = self.administrators.lock();
        let is_administrator = |id: u64| administrators.iter().any(|client| client.id == id);
        let stranger = by_id.values().find(|other| !is_admitted(other) && !is_administrator(other.id)).cloned();
        let Some(stranger) = stranger else { return false };
        by_id.remove(&stranger.id);
        stranger.kill();
        by_id.insert(client.id, client);
        true
    }

    /// Adds a connection that may be an administrator's. `is_known` tells which connections have proved to be one.
    ///
    /// Unproven connections only displace each other. Proven ones are limited too, and the longest idle are closed, so
    /// that clients that start like an administrator and then idle cannot hold the reserved connections.
    pub(crate) fn insert_administrator(&self, client: Arc<Client>, is_known: impl Fn(&Client) -> bool) {
        let mut by_id = self.by_id.lock();
        let mut administrators = self.administrators.lock();
        let (mut known, mut unknown): (Vec<_>, Vec<_>) = administrators.drain(..).partition(|client| is_known(client));
        kill_longest_idle(&mut known, ADMINISTRATORS_MAX);
        kill_longest_idle(&mut unknown, ADMINISTRATORS_UNKNOWN_MAX - 1);
        administrators.extend(known.into_iter().chain(unknown));
        administrators.push(Arc::clone(&client));
        by_id.insert(client.id, client);
    }

    pub(crate) fn remove(&self, id: u64) {
        let mut by_id = self.by_id.lock();
        by_id.remove(&id);
        self.administrators.lock().retain(|client| client.id != id);
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.lock().len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.by_id.lock().get(&id).cloned()
    }

    /// Returns all connections, oldest first.
    pub(crate) fn all(&self) -> Vec<Arc<Client>> {
        self.by_id.lock().values().cloned().collect()
    }
}

/// The memory of all clients, and its limit `maxmemory-clients`.
#[derive(Default)]
pub(in crate::server) struct ClientMemory {
    /// 0 for no limit.
    pub(in crate::server) max_bytes: AtomicUsize,
    /// The sum of the clients' `counted_bytes`. Includes disconnected clients until the next recount.
    pub(in crate::server) counted_bytes: Mutex<usize>,
}

impl ClientMemory {
    #[inline]
    pub(in crate::server) fn is_limited(&self) -> bool {
        self.max_bytes.load(Ordering::Relaxed) != 0
    }
}
