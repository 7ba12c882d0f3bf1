//! What a client has chosen on its connection.

use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

use super::clients::Client;
use super::redis_replica::ReplicaOptions;
use crate::acl::{Channels, DEFAULT_USER, User};
use crate::command::CommandSpec;
use crate::limits::{BATCH_HEAVY_AT_FIRST, BATCH_WORK_MAX_NS, COMMANDS_PER_TURN_MAX, OUTPUT_TURN_BYTES};
use crate::pubsub::{Tracker, Unannounced};
use crate::resp::Protocol;
use crate::server::connection::client_kind::ClientKind;
use crate::server::dispatch::transaction::{Transaction, Watches};
use crate::shard::{ExecuteOptions, Requester};
use crate::types::{Db, ReadPolicy};

/// Stands for the default user until the dispatcher has looked that up. It may do nothing.
static UNRESOLVED: LazyLock<Arc<User>> = LazyLock::new(|| Arc::new(User::new(DEFAULT_USER, Channels::None)));
/// No list of users has this generation.
const NO_GENERATION: u64 = u64::MAX;

/// What happens to replies (`CLIENT REPLY`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyMode {
    /// They are sent.
    On,
    /// None is sent.
    Off,
    /// The next command's is not sent.
    SkipNext,
}

/// How far the backup mark before a flush is.
#[derive(Clone, Copy)]
pub enum FlushMark {
    /// No request waits for one.
    None,
    /// The request that is set aside does, because of this command.
    Wanted(&'static CommandSpec),
    /// That request may go on now.
    Tried,
}

/// The state of one connection that commands can change.
pub struct Session {
    /// The selected database.
    pub db: Db,
    /// RESP version of replies.
    pub protocol: Protocol,
    /// What happens to replies.
    pub reply_mode: ReplyMode,
    /// Whether the client may run commands.
    pub authenticated: bool,
    /// Its user. The dispatcher brings it up to date before each command.
    pub user: Arc<User>,
    /// The generation of the list of users that `user` is from.
    pub(in crate::server) user_generation: u64,
    /// Where in the connection's replies that of the command being dispatched begins.
    pub reply_start: usize,
    /// Most commands of one batch that may be heavy: whose replies may be long, which are all made before any is sent, or
    /// whose work may be, during which the shard does nothing else. Follows what the batches before came to.
    pub batch_heavy_max: usize,
    /// How reads make sure that they miss nothing, if the client has chosen.
    pub read_policy: Option<ReadPolicy>,
    /// `CLIENT ORDERED`, if the client has chosen.
    pub is_ordered: Option<bool>,
    /// Close after the replies so far were sent.
    pub closing: bool,
    /// The client has a subscription.
    pub is_subscribed: bool,
    /// The connection announces this before it sends or submits anything.
    pub unannounced: Option<Unannounced>,
    /// The reply to EXEC is being made. No push may come between its elements.
    pub is_in_exec: bool,
    /// The backup mark before a flush.
    pub flush_mark: FlushMark,
    /// The current command has waited for its prerequisite.
    pub has_prerequisite: bool,
    /// `CLIENT TRACKING`, if it is on.
    pub tracker: Option<Arc<Tracker>>,
    /// `CLIENT CACHING` makes an exception of the next command.
    pub has_opted: bool,
    /// What was queued since MULTI, if a transaction is open.
    pub transaction: Option<Box<Transaction>>,
    pub(in crate::server) watches: Watches,
    /// Whether it is a cluster client.
    pub(in crate::server) kind: ClientKind,
    /// Its choices as a Redis replica.
    pub wishes: ReplicaOptions,
    /// What others see of it.
    pub client: Arc<Client>,
}

impl Session {
    /// A fresh session.
    pub fn new(client: Arc<Client>, authenticated: bool) -> Self {
        Self {
            db: Db(0),
            protocol: Protocol::Resp2,
            reply_mode: ReplyMode::On,
            authenticated,
            user: Arc::clone(&UNRESOLVED),
            user_generation: NO_GENERATION,
            reply_start: usize::MAX,
            batch_heavy_max: BATCH_HEAVY_AT_FIRST,
            read_policy: None,
            is_ordered: None,
            closing: false,
            is_subscribed: false,
            unannounced: None,
            is_in_exec: false,
            flush_mark: FlushMark::None,
            has_prerequisite: false,
            tracker: None,
            has_opted: false,
            transaction: None,
            watches: Watches::default(),
            kind: ClientKind::default(),
            wishes: ReplicaOptions::default(),
            client,
        }
    }

    /// Learns from a batch how many heavy commands the next one may have.
    pub fn note_batch(&mut self, heavy: usize, reply_bytes: usize, work_ns: u64) {
        // By how many times the batch was more than it should be.
        let excess = (reply_bytes as u64 / OUTPUT_TURN_BYTES as u64).max(work_ns / BATCH_WORK_MAX_NS);
        if excess > 0 && heavy > 0 {
            self.batch_heavy_max = (heavy / (usize::try_from(excess).unwrap_or(usize::MAX))).max(1);
        } else if heavy >= self.batch_heavy_max {
            self.batch_heavy_max = (self.batch_heavy_max * 2).min(COMMANDS_PER_TURN_MAX);
        }
    }

    /// Whether the reply to the next command, and no other, is dropped.
    #[inline]
    pub fn skips_next(&self) -> bool {
        self.reply_mode == ReplyMode::SkipNext
    }

    /// Selects a database.
    pub fn select(&mut self, db: Db) {
        self.db = db;
        self.client.db.store(db.0, Ordering::Relaxed);
    }

    /// Chooses the RESP version.
    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.client.inbox.set_protocol(protocol);
        let version = if protocol == Protocol::Resp3 { 3 } else { 2 };
        self.client.protocol.store(version, Ordering::Relaxed);
    }

    /// Notes whether the client may run commands.
    pub fn set_authenticated(&mut self, authenticated: bool) {
        self.authenticated = authenticated;
        self.client.authenticated.store(authenticated, Ordering::Relaxed);
    }

    /// Changes the user.
    pub(in crate::server) fn set_user(&mut self, user: Arc<User>) {
        self.client.login.lock().user = user.name().to_vec();
        self.user = user;
        self.user_generation = NO_GENERATION;
    }

    /// Whether look-ups leave a trace (`CLIENT NO-TOUCH`).
    pub fn touch(&self) -> bool {
        !self.client.no_touch.load(Ordering::Relaxed)
    }

    /// Runs a command whose changes of the metadata are not retried once the client has given up. EXEC runs all commands or none.
    pub(in crate::server) fn on_behalf<F: Future>(&self, command: F) -> impl Future<Output = F::Output> + use<F> {
        Requester::scope(self.client.mailbox.requester().filter(|_| !self.is_in_exec).cloned(), command)
    }

    /// How replies to this client are made. What reads need depends on the command.
    pub fn options(&self) -> ExecuteOptions {
        ExecuteOptions { protocol: self.protocol, touch: self.touch(), policy: ReadPolicy::Lease, count: true }
    }

    /// Back to the state of a new connection (`RESET`).
    pub fn reset(&mut self, authenticated: bool) {
        self.select(Db(0));
        self.set_protocol(Protocol::Resp2);
        self.set_authenticated(authenticated);
        self.set_user(Arc::clone(&UNRESOLVED));
        self.reply_mode = ReplyMode::On;
        self.read_policy = None;
        self.is_ordered = None;
        self.take_transaction();
        self.client.set_name("");
        self.client.no_evict.store(false, Ordering::Relaxed);
        self.client.no_touch.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_commands_are_as_many_as_their_like_allowed_before() {
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 5));
        let mut session = Session::new(Client::new(1, address, address, 3, 0, true), true);
        let mut after = |heavy, reply_bytes, work_ns| {
            session.note_batch(heavy, reply_bytes, work_ns);
            session.batch_heavy_max
        };
        assert_eq!(after(BATCH_HEAVY_AT_FIRST, 100, 1000), 2 * BATCH_HEAVY_AT_FIRST);
        assert_eq!(after(3, 100, 1000), 2 * BATCH_HEAVY_AT_FIRST, "fewer than allowed say nothing");
        assert_eq!(after(32, 4 * OUTPUT_TURN_BYTES, 1000), 8);
        assert_eq!(after(8, 100, 2 * BATCH_WORK_MAX_NS), 4);
        assert_eq!(after(0, 100, 100 * BATCH_WORK_MAX_NS), 4, "the others took the time");
        assert_eq!(after(4, 0, u64::MAX), 1);
        assert_eq!((0..20).map(|_| after(COMMANDS_PER_TURN_MAX, 0, 0)).last(), Some(COMMANDS_PER_TURN_MAX));
    }
}
