//! A session's transaction state: its queued commands and watched keys.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use smallvec::SmallVec;

use super::plan::Place;
use crate::cluster::node::ask;
use crate::cluster::node::router::Args;
use crate::command::{CommandSpec, Flags, Group, Handler, ServerCommand, database, find, keys_of};
use crate::ordered::IntoTree;
use crate::runtime::spawn_on;
use crate::script::{Kind, Source};
use crate::server::Server;
use crate::server::connection::session::Session;
use crate::server::cross_shard::Watched;
use crate::shard::{CommandBatch, WatchId};
use crate::types::slot::slot_of;
use crate::types::{Db, ReadPolicy, ShardId, Slot};

pub(in crate::server) struct Queued {
    pub(in crate::server) spec: &'static CommandSpec,
    /// The selected database, taking earlier queued SELECTs into account.
    pub(super) db: Db,
    /// The concatenated arguments.
    bytes: Vec<u8>,
    lengths: SmallVec<[usize; 4]>,
    /// The source of an EVAL that must not enter the script cache before the command is executed.
    pub(in crate::server) script: Option<Arc<Source>>,
    /// The `_RO` command that the client sent, if `spec` is its writing variant so that the script is logged.
    pub(super) sent_as: Option<&'static CommandSpec>,
}

impl Queued {
    pub(super) fn new(spec: &'static CommandSpec, db: Db, args: &[&[u8]]) -> Self {
        let lengths = args.iter().map(|arg| arg.len()).collect();
        Self { spec, db, bytes: args.concat(), lengths, script: None, sent_as: None }
    }

    /// Returns the memory needed to store a command and to borrow its arguments.
    pub(super) fn cost(args: &[&[u8]]) -> usize {
        size_of::<Self>() + args.iter().map(|arg| arg.len() + size_of::<(usize, &[u8])>()).sum::<usize>()
    }

    /// Returns whether the command is one of the block's reads and writes. False for a message, even an included one.
    pub(in crate::server) fn is_in_block(&self) -> bool {
        !matches!(self.spec.handler, Handler::Server(_))
    }

    pub(in crate::server) fn borrowed(&self) -> Args<'_> {
        let mut rest = &self.bytes[..];
        self.lengths.iter().map(|&length| rest.split_off(..length).expect("the lengths add up")).collect()
    }
}

#[derive(Default)]
pub(crate) struct Transaction {
    pub(super) commands: Vec<Queued>,
    pub(super) bytes: usize,
    /// A command was rejected, so EXEC will fail.
    pub(super) aborted: bool,
    /// The database of the next command, if a SELECT is queued.
    pub(super) selected: Option<Db>,
    /// A queued command changes indexes after the block has run, so later searches must run after the block too.
    pub(super) changes_indexes: bool,
    /// A queued command reads or drops an index outside the block, so it would see writes that are queued after it.
    pub(super) has_searched: bool,
}

impl Transaction {
    pub(super) fn scripts(&self) -> impl Iterator<Item = &Queued> {
        self.commands.iter().filter(|queued| queued.spec.flags.has(Flags::SCRIPT))
    }

    /// Decides whether an `FT.*` read runs inside the block or after it, and returns the spec to queue. Also updates
    /// `changes_indexes` and `has_searched`, and so is called for commands on all keys too: a flush changes indexes.
    #[cold]
    pub(super) fn place_search(
        &mut self,
        spec: &'static CommandSpec,
        db: Db,
        has_watches: bool,
    ) -> &'static CommandSpec {
        if spec.group != Group::Search {
            self.changes_indexes |= spec.is_write() && (!spec.flushes_one_database() || db == Db(0));
        } else if spec.is_write() {
            let follows_block = has_watches
                || self.commands.iter().any(|it| {
                    it.spec.is_message()
                        || !matches!(it.spec.handler, Handler::Server(command) if command != ServerCommand::Memory)
                });
            self.changes_indexes |= follows_block;
            self.has_searched |= follows_block && spec.drops_index();
        } else if spec.lists_indexes() {
            return spec;
        } else if !self.changes_indexes {
            return spec.in_transaction();
        } else {
            self.has_searched = true;
        }
        spec
    }

    /// Takes a search out of the block if it is the only command, because it then needs no locks.
    pub(super) fn exclude_lone_search(&mut self) {
        if let [only] = &mut self.commands[..]
            && only.spec.is_driven_search()
        {
            only.spec = find(only.spec.name.as_bytes()).expect("it is in the table");
        }
    }

    /// Logs read-only scripts too if the block writes. Otherwise followers could not compute the block's reply.
    pub(super) fn log_read_only_scripts(&mut self) {
        let is_unlogged = |queued: &Queued| queued.spec.flags.has(Flags::SCRIPT) && !queued.spec.is_write();
        if self.commands.iter().any(is_unlogged)
            && self.commands.iter().any(|queued| matches!(queued.spec.handler, Handler::Write(_)))
        {
            for queued in self.commands.iter_mut().filter(|queued| is_unlogged(queued)) {
                (queued.sent_as, queued.spec) = (Some(queued.spec), Kind::of(queued.spec).writing().spec());
            }
        }
    }

    /// Makes MEMORY USAGE one of the block's reads if the block may access its key. Otherwise the block cannot change
    /// that key, so their order does not matter.
    pub(super) fn include_memory_usage(&mut self, may_have_any_key: bool) {
        let is_memory = |queued: &Queued| matches!(queued.spec.handler, Handler::Server(ServerCommand::Memory));
        if !self.commands.iter().any(is_memory) {
            return;
        }
        let first_slot = |queued: &Queued| {
            let args = queued.borrowed();
            keys_of(queued.spec, &args).ok()?.first().map(|&(at, _)| slot_of(args[at]))
        };
        let mut block = self.commands.iter().filter(|queued| queued.is_in_block());
        let (has_all_keys, slot) = (may_have_any_key && block.clone().next().is_some(), block.find_map(first_slot));
        for queued in &mut self.commands {
            if is_memory(queued) && (has_all_keys || first_slot(queued) == slot) {
                let spec = queued.spec.for_shard(&queued.borrowed());
                queued.spec = spec;
            }
        }
    }
}

/// The reads and writes of a transaction, which are executed atomically.
pub(in crate::server) struct Block {
    /// The shard that holds the block's watch, or else its slot's owner in the routing table. `None` for the driver.
    pub(in crate::server) shard: Option<ShardId>,
    pub(in crate::server) batch: CommandBatch,
    /// The watches, for the driver.
    pub(in crate::server) watches: Vec<Watched>,
    /// The strictest read policy that its commands and watches need.
    pub(in crate::server) policy: ReadPolicy,
}

pub(crate) struct Exec {
    pub(in crate::server) commands: Vec<Queued>,
    /// The reads and writes among the commands.
    pub(in crate::server) block: Option<Block>,
    /// Keys are watched, so the block decides whether any command is executed.
    pub(in crate::server) decides: bool,
    /// The block includes PUBLISH and SPUBLISH.
    pub(in crate::server) has_messages: bool,
}

pub(super) struct ShardWatch {
    pub(super) shard: ShardId,
    /// The slot of the first key.
    pub(super) slot: Slot,
    pub(super) slots: BTreeSet<Slot>,
    pub(super) watch: WatchId,
}

#[derive(Default)]
pub(in crate::server) struct WatchList {
    pub(super) shards: Vec<ShardWatch>,
    pub(super) keys: usize,
    /// A watch was lost or could not be set, so EXEC returns nil.
    pub(in crate::server) lost: bool,
}

/// A session's watches, shared with its commands in flight.
pub(in crate::server) type Watches = Arc<Mutex<WatchList>>;

impl WatchList {
    pub(super) fn at(&self, shard: ShardId) -> Option<WatchId> {
        self.shards.iter().find(|of| of.shard == shard).map(|of| of.watch)
    }

    /// Records a shard's response to a WATCH of one or more keys.
    pub(super) fn note(&mut self, shard: ShardId, watch: Option<WatchId>, keys: &[impl AsRef<[u8]>]) {
        self.keys += keys.len();
        let slots = keys.iter().map(|key| slot_of(key.as_ref()));
        match (watch, self.shards.iter().position(|of| of.shard == shard)) {
            (Some(watch), Some(at)) if self.shards[at].watch == watch => self.shards[at].slots.extend(slots),
            (Some(watch), None) => {
                self.shards.push(ShardWatch { shard, slot: slot_of(keys[0].as_ref()), slots: slots.into_set(), watch });
            }
            // The watch is gone, or after a migration two parts of one WATCH each created a watch at the same shard.
            _ => self.lost = true,
        }
    }

    pub(in crate::server) fn for_driver(&self) -> Vec<Watched> {
        let watched =
            |of: &ShardWatch| Watched { shard: of.shard, watch: of.watch, slots: of.slots.iter().copied().collect() };
        self.shards.iter().map(watched).collect()
    }

    /// Returns whether EXEC must return nil. A single-shard block has watches at several shards only after a migration.
    pub(super) fn is_lost_for(&self, place: Place) -> bool {
        self.lost || (place != Place::Driver && self.shards.len() > 1)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.shards.is_empty() && !self.lost
    }
}

impl Session {
    pub(super) fn begin_transaction(&mut self) {
        const TYPICAL_COMMANDS: usize = 8;
        let commands = Vec::with_capacity(TYPICAL_COMMANDS);
        self.transaction = Some(Box::new(Transaction { commands, ..Transaction::default() }));
        self.note_transaction();
    }

    pub(in crate::server) fn take_transaction(&mut self) -> Option<Box<Transaction>> {
        let transaction = self.transaction.take();
        self.note_transaction();
        transaction
    }

    pub(super) fn abort_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.aborted = true;
        }
    }

    /// Records the number and size of the queued commands, for CLIENT LIST.
    pub(super) fn note_transaction(&self) {
        let queued = self.transaction.as_ref().map_or(-1, |transaction| transaction.commands.len() as i64);
        self.client.queued.store(queued, Relaxed);
        self.client.queued_bytes.store(self.transaction.as_ref().map_or(0, |transaction| transaction.bytes), Relaxed);
    }

    /// Removes all watches, from the session and at the shards' leaders.
    pub(in crate::server) fn unwatch(&self, server: &Arc<Server>) {
        let list = std::mem::take(&mut *self.watches.lock());
        self.client.watched_keys.store(0, Relaxed);
        list.end(server);
    }
}

impl WatchList {
    /// Removes the watches at the leaders of their shards.
    pub(in crate::server) fn end(self, server: &Arc<Server>) {
        let shards = self.shards;
        if shards.is_empty() {
            return;
        }
        let router = server.router();
        for ShardWatch { shard, watch, .. } in shards {
            let Some(target) = server.target_of(&router, shard) else { continue };
            if let Some(shard) = target.local() {
                shard.events.unwatch(watch);
            }
            if target.serving().is_none() {
                let (server, target) = (Arc::clone(server), target.into_owned());
                let question = ask::Question::Unwatch { shard: shard.0, watch: (watch.origin, watch.number) };
                // If the message is lost or the runtime is stopping, the leader's watch eventually expires.
                if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                    spawn_on(&runtime, async move {
                        let _ = server.ask_leader(&target, &question).await;
                    });
                }
            }
        }
    }
}

/// Returns the database that a SELECT chooses, or `None` if its argument is invalid.
pub(super) fn selected(args: &[impl AsRef<[u8]>], databases: u16) -> Option<Db> {
    let number = args.get(1).and_then(|arg| crate::types::number::parse_i64(arg.as_ref()))?;
    database(number, databases).ok()
}
