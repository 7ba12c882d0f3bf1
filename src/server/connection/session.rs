//! The per-connection state that commands can change.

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

/// A placeholder for the default user until the dispatcher has looked it up. It has no permissions.
static UNRESOLVED: LazyLock<Arc<User>> = LazyLock::new(|| Arc::new(User::new(DEFAULT_USER, Channels::None)));
/// A generation that no user list ever has, which forces a user lookup.
const NO_GENERATION: u64 = u64::MAX;

/// `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    On,
    Off,
    SkipNext,
}

#[derive(Clone, Copy)]
pub(crate) enum FlushMark {
    None,
    /// The suspended request waits for a backup mark (restore point) before this flush or swap.
    Wanted(&'static CommandSpec),
    /// The mark has been attempted, so the request may proceed.
    Tried,
}

pub(crate) struct Session {
    pub(crate) db: Db,
    pub(crate) protocol: Protocol,
    pub(crate) reply_mode: ReplyMode,
    /// The client has authenticated, or does not need to.
    pub(crate) authenticated: bool,
    /// The dispatcher reloads this before a command if the users have changed.
    pub(crate) user: Arc<User>,
    /// The generation of the user list from which `user` was taken.
    pub(in crate::server) user_generation: u64,
    /// The offset in the output at which the current command's reply begins.
    pub(crate) reply_start: usize,
    /// Maximum number of heavy commands in one batch, adapted to the cost of earlier batches. A command is heavy if it
    /// may have a long reply or run long. A batch builds all its replies before any is sent, and blocks its shard
    /// meanwhile.
    pub(crate) batch_heavy_max: usize,
    pub(crate) read_policy: Option<ReadPolicy>,
    /// `CLIENT ORDERED`, if the client has set it.
    pub(crate) is_ordered: Option<bool>,
    /// Close the connection after sending the replies so far.
    pub(crate) closing: bool,
    pub(crate) is_subscribed: bool,
    /// A subscription change that the connection must announce to other nodes before it sends or submits anything.
    pub(crate) unannounced: Option<Unannounced>,
    /// A script or block may have published, so its reply must wait until other nodes have the messages.
    pub(crate) may_have_published: bool,
    /// The reply to EXEC is being built. No push may be inserted between its elements.
    pub(crate) is_in_exec: bool,
    pub(crate) flush_mark: FlushMark,
    /// The current command has already awaited its `Prerequisite`, and must not wait again.
    pub(crate) has_prerequisite: bool,
    /// `CLIENT TRACKING`, if it is on.
    pub(crate) tracker: Option<Arc<Tracker>>,
    /// `CLIENT CACHING` has opted the next command in or out.
    pub(crate) has_opted: bool,
    pub(crate) transaction: Option<Box<Transaction>>,
    pub(in crate::server) watches: Watches,
    pub(in crate::server) kind: ClientKind,
    pub(crate) wishes: ReplicaOptions,
    pub(crate) client: Arc<Client>,
}

impl Session {
    pub(crate) fn new(client: Arc<Client>, authenticated: bool) -> Self {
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
            may_have_published: false,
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

    pub(crate) fn note_batch(&mut self, heavy: usize, reply_bytes: usize, work_ns: u64) {
        // The factor by which the batch exceeded its target size or time.
        let excess = (reply_bytes as u64 / OUTPUT_TURN_BYTES as u64).max(work_ns / BATCH_WORK_MAX_NS);
        if excess > 0 && heavy > 0 {
            self.batch_heavy_max = (heavy / (usize::try_from(excess).unwrap_or(usize::MAX))).max(1);
        } else if heavy >= self.batch_heavy_max {
            self.batch_heavy_max = (self.batch_heavy_max * 2).min(COMMANDS_PER_TURN_MAX);
        }
    }

    /// Returns whether the reply to the next command, and only that one, is discarded.
    #[inline]
    pub(crate) fn skips_next(&self) -> bool {
        self.reply_mode == ReplyMode::SkipNext
    }

    pub(crate) fn select(&mut self, db: Db) {
        self.db = db;
        self.client.db.store(db.0, Ordering::Relaxed);
    }

    pub(crate) fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.client.inbox.set_protocol(protocol);
        let version = if protocol == Protocol::Resp3 { 3 } else { 2 };
        self.client.protocol.store(version, Ordering::Relaxed);
    }

    pub(crate) fn set_authenticated(&mut self, authenticated: bool) {
        self.authenticated = authenticated;
        self.client.authenticated.store(authenticated, Ordering::Relaxed);
    }

    pub(in crate::server) fn set_user(&mut self, user: Arc<User>) {
        self.client.login.lock().user = user.name().to_vec();
        self.user = user;
        self.user_generation = NO_GENERATION;
    }

    /// Returns whether lookups update the keys' access statistics (`CLIENT NO-TOUCH` is off).
    pub(crate) fn touch(&self) -> bool {
        !self.client.no_touch.load(Ordering::Relaxed)
    }

    /// Runs a command so that its metadata changes are not retried after the client has disconnected. Does not apply
    /// inside EXEC, which runs all commands or none.
    pub(in crate::server) fn on_behalf<F: Future>(&self, command: F) -> impl Future<Output = F::Output> + use<F> {
        Requester::scope(self.client.mailbox.requester().filter(|_| !self.is_in_exec).cloned(), command)
    }

    /// Returns the client's default execution options. The caller adjusts the read policy to the command.
    pub(crate) fn options(&self) -> ExecuteOptions {
        ExecuteOptions { protocol: self.protocol, touch: self.touch(), policy: ReadPolicy::Lease, count: true }
    }

    /// Restores a new connection's state (`RESET`). The caller must end subscriptions, tracking, watches and MONITOR.
    pub(crate) fn reset(&mut self, authenticated: bool) {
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
