//! Where EXEC sends the reads and writes of a transaction, and what keeps it from doing so.

use super::{NO_SWAP, abort_because};
use crate::cluster::node::router::{CROSS_SLOT, NO_SHARDS};
use crate::command::error::OUT_OF_MEMORY;
use crate::command::{CommandError, Flags, Group, Handler, ServerCommand, keys_of};
use crate::level::Level;
use crate::server::connection::session::Session;
use crate::server::dispatch::across::positions_of;
use crate::server::dispatch::dispatcher::Dispatcher;
use crate::server::dispatch::pending::DRIVER;
use crate::server::dispatch::transaction::{Queued, Transaction, WatchList, selected};
use crate::shard::WatchId;
use crate::types::slot::slot_of;
use crate::types::{Db, ShardId, Slot};

const WATCHED_ELSEWHERE: CommandError =
    CommandError::Static("CROSSSLOT the watched keys don't hash to the same slot as the keys of the transaction");

/// What EXEC is about to do.
pub(super) struct Plan {
    /// The shard of the block, or [`DRIVER`].
    pub(super) position: usize,
    /// Database of each read or write.
    pub(super) databases: Vec<Db>,
    /// Whether there are other commands than those.
    pub(super) mixed: bool,
    pub(super) writes: bool,
    /// Whether the block includes PUBLISH and SPUBLISH.
    pub(super) has_messages: bool,
    /// What is watched at the block's one shard, and where: the table may have the slot elsewhere, because it is older or newer
    /// than the watch.
    pub(super) watch: Option<(ShardId, WatchId)>,
    pub(super) watches: bool,
    pub(super) lost: bool,
}

impl Plan {
    /// Whether the block can be one of the connection's pending requests, as far as engines do not matter.
    pub(super) fn may_join(&self) -> bool {
        !self.mixed && !self.watches && (self.writes || self.position == DRIVER)
    }
}

fn reads_and_writes(transaction: &Transaction) -> impl Iterator<Item = &Queued> {
    transaction.commands.iter().filter(|queued| !matches!(queued.spec.handler, Handler::Server(_)))
}

impl Dispatcher<'_> {
    pub(super) fn plan(&self, session: &Session, transaction: &Transaction) -> Result<Plan, CommandError> {
        let (mut db, mut searches) = (session.db, false);
        let (mut databases, mut mixed, mut writes) = (Vec::with_capacity(transaction.commands.len()), false, false);
        for queued @ Queued { spec, .. } in &transaction.commands {
            match spec.handler {
                Handler::Server(command) => {
                    mixed = true;
                    if command == ServerCommand::Select {
                        db = selected(&queued.borrowed(), self.server.shared().databases).unwrap_or(db);
                    }
                    continue;
                }
                // The connection drops the indexes afterwards.
                _ if spec.is_flush() && self.server.drops_indexes((spec, db, &queued.borrowed())) => {
                    (writes, mixed) = (true, true)
                }
                Handler::Write(_) => writes = true,
                // Only a block that goes by itself carries its user.
                Handler::Read(_) if spec.is_driven_search() => (searches, mixed) = (true, true),
                Handler::Read(_) => {}
            }
            databases.push(db);
        }
        let list = session.watches.lock();
        let position = if self.crosses_shards(session) {
            self.place_anywhere(transaction, &list)?
        } else if self.needs_driver_for_engines(session, transaction, &databases) {
            DRIVER
        } else {
            let position = self.place_in_one_slot(transaction, &list)?;
            let is_wide = self.server.crosses_own_shards(session)
                && reads_and_writes(transaction).any(|it| it.spec.is_about_all_keys());
            if is_wide || searches { DRIVER } else { position }
        };
        if self.router.is_empty() && !databases.is_empty() {
            return Err(CommandError::Static(NO_SHARDS));
        }
        let watch = list.shards.last().filter(|_| position != DRIVER).map(|of| (of.shard, of.watch));
        // Watches at two shards that may be one shard's transaction have a migration between them.
        let lost = list.lost || (position != DRIVER && list.shards.len() > 1);
        // A message must not pass a command of its transaction that changes who gets it.
        let may_be_passed = |queued: &Queued| queued.spec.is_message() || queued.spec.group != Group::Pubsub;
        let has_messages =
            mixed && writes && Level::ORDER.is_in_force() && transaction.commands.iter().all(may_be_passed);
        Ok(Plan { has_messages, position, databases, mixed, writes, watch, watches: !list.is_empty(), lost })
    }

    /// Whether a block on the only shard is more than a dry run across engines can execute.
    fn needs_driver_for_engines(&self, session: &Session, transaction: &Transaction, databases: &[Db]) -> bool {
        let spans = |(queued, &db): (&Queued, &Db)| self.server.spans_engines(queued.spec, db, &queued.borrowed());
        self.server.has_several_engines()
            && Level::ENGINE_TRANSACTIONS.is_in_force()
            && self.router.is_undivided()
            && self.server.may_transact(session)
            && reads_and_writes(transaction)
                .any(|it| keys_of(it.spec, &it.borrowed()).is_ok_and(|keys| keys.is_empty()))
            && reads_and_writes(transaction).zip(databases).any(spans)
    }

    /// The position of a transaction whose keys must share a slot, unless one shard has all.
    fn place_in_one_slot(&self, transaction: &Transaction, list: &WatchList) -> Result<usize, CommandError> {
        if self.router.is_undivided() {
            return Ok(0);
        }
        let mut slot: Option<Slot> = None;
        for queued in reads_and_writes(transaction).filter(|_| !self.router.is_empty()) {
            // It was queued while transactions could cross shards. In a cluster, the guard stops it.
            if queued.spec.is_about_all_keys() && self.server.cluster.is_none() {
                return Err(CommandError::Static(CROSS_SLOT));
            }
            let args = queued.borrowed();
            for (index, _) in keys_of(queued.spec, &args).unwrap_or_default() {
                if *slot.get_or_insert_with(|| slot_of(args[index])) != slot_of(args[index]) {
                    return Err(CommandError::Static(CROSS_SLOT));
                }
            }
        }
        if list.shards.iter().any(|of| *slot.get_or_insert(of.slot) != of.slot) {
            return Err(WATCHED_ELSEWHERE);
        }
        Ok(slot.filter(|_| self.router.len() > 1).map_or(0, |slot| self.router.position_of(slot)))
    }

    /// The position of the one shard that has all keys and watches of a transaction, or else [`DRIVER`].
    fn place_anywhere(&self, transaction: &Transaction, list: &WatchList) -> Result<usize, CommandError> {
        if reads_and_writes(transaction).any(|queued| queued.spec.is_swap()) && !Level::LONG_TRANSACTIONS.is_in_force()
        {
            return Err(abort_because(&NO_SWAP));
        }
        let mut only = match &list.shards[..] {
            [] => None,
            [of] => Some(self.router.targets().iter().position(|target| target.id() == of.shard).unwrap_or(DRIVER)),
            _ => return Ok(DRIVER),
        };
        for queued in reads_and_writes(transaction) {
            let (spec, args) = (queued.spec, queued.borrowed());
            let positions = positions_of(self.router, spec, &args);
            // A transaction across engines runs outside of the log, where no script can be undone.
            if (spec.flags.has(Flags::SCRIPT) && self.server.has_several_engines())
                || spec.is_about_all_keys()
                || spec.sorts_across_slots(&args)
                || positions.iter().any(|&position| *only.get_or_insert(position) != position)
            {
                return Ok(DRIVER);
            }
        }
        Ok(only.unwrap_or(0))
    }

    /// Why a transaction cannot be executed, if it cannot.
    pub(super) fn refusal_of_exec(
        &self,
        session: &Session,
        transaction: &Transaction,
        plan: &Plan,
    ) -> Option<CommandError> {
        let target = self.router.targets().get(plan.position);
        let commands = || reads_and_writes(transaction).zip(&plan.databases);
        for (queued, &db) in commands().filter(|(queued, _)| matches!(queued.spec.handler, Handler::Write(_))) {
            let write = (queued.spec, db, &queued.borrowed()[..]);
            let refusal = match plan.position {
                DRIVER => self.refusal_across(write),
                _ => self.server.write_refusal(write, target),
            };
            if let Some(error) = refusal {
                return Some(abort_because(&error));
            }
        }
        if self.server.counters.budget.is_full()
            && transaction.commands.iter().any(|it| self.server.lacks_memory_in_transaction(it.spec, &it.borrowed()))
        {
            return Some(abort_because(&CommandError::Static(OUT_OF_MEMORY)));
        }
        if self.server.redirects(session) {
            let mut keyed = commands().filter(|(queued, _)| !queued.spec.keys.is_empty());
            return keyed.find_map(|(queued, &db)| {
                let args = queued.borrowed();
                self.redirection(session, self.policy_in(db, session, queued.spec, &args), queued.spec, &args)
            });
        }
        None
    }
}
