//! Offers: the leader adds to a log entry the commands of the blocked clients that the entry's writes may serve.
//!
//! Every replica executes such a command as soon as a request has made its key ready (`apply::waiters`). An offered
//! client counts as being served until the entry is applied. If it got nothing, it keeps its position.
//!
//! A client is offered to one entry at a time. So unless an entry is almost certain to serve all its clients, the next
//! entry is closed only after that one is applied.

use std::collections::{BTreeMap, VecDeque};

use super::{Stage, State};
use crate::command::{Access, CommandSpec, Databases, Flags, Group, keys_of};
use crate::limits::ENTRY_TARGET_BYTES;
use crate::shard::Shard;
use crate::shard::events::key_events::{ChangedKeys, KeySubscriber, changed_keys};
use crate::shard::locks::{Command, Operation, Work};
use crate::shard::log_entry::{Header, Record, Records, WAITERS, encode_waiters, insert_settings};
use crate::shard::queue::command_batch::Op;
use crate::shard::queue::submitted::Submitted;
use crate::shard::queue::{Offer, Proposal};
use crate::shard::write::proposer::Proposer;
use crate::types::Db;

/// The number of clients offered per key for a write whose arguments do not show how many elements it adds. A write to
/// unknown keys is assumed to fill every awaited key, if there are at most this many.
const GUESSED_CLIENTS: usize = 16;

/// How many of a key's clients some writes may serve. For a stream, the number applies to each consumer group.
#[derive(Clone, Copy, Default)]
struct Supply {
    clients: usize,
    is_guess: bool,
}

impl Supply {
    const UNKNOWN: Self = Self { clients: GUESSED_CLIENTS, is_guess: true };

    /// Returns one write's supply for a key. `operands` is the number of arguments after the key.
    fn of(spec: &CommandSpec, access: Access, operands: usize) -> Option<Self> {
        match (spec.group, access) {
            (_, Access::Take | Access::Remove | Access::Read | Access::ReadMeta) => None,
            _ if spec.is_plain_push() => Some(Self { clients: spec.pushed_elements(operands), is_guess: false }),
            _ if spec.manages_consumer_groups() => Some(Self::UNKNOWN),
            // For example XACK and EXPIRE.
            (Group::Stream, _) | (Group::Generic, Access::Update) => None,
            (Group::List, _) => Some(Self { clients: spec.pushed_elements(operands), is_guess: true }),
            _ => Some(Self::UNKNOWN),
        }
    }
}

/// Returns whether a write of this kind can produce data for a blocked client.
fn may_serve(spec: &CommandSpec) -> bool {
    !matches!(spec.group, Group::String | Group::Hash | Group::Set | Group::Bitmap | Group::Hyperloglog)
}

/// For each key that clients wait for, how many of them the writes of an entry or a commit may serve.
#[derive(Default)]
pub(in crate::shard) struct Supplies {
    by_key: BTreeMap<(Db, Vec<u8>), Supply>,
    /// The ordinal of the last write of each request that may add elements.
    points: Vec<u64>,
}

impl Supplies {
    pub(in crate::shard) fn of_work(shard: &Shard, work: &Work) -> Self {
        let (mut supplies, databases, state) = (Self::default(), shard.shared().databases, &shard.events.blocked.state);
        for operation in &work.operations {
            match operation {
                Operation::Command { db, args } => {
                    if let Some(write) = Command::parse(*db, args).filter(|it| it.is_write() && may_serve(it.spec)) {
                        supplies.add_write(&state.lock(), (write.spec, *db, &write.args), databases, false);
                    }
                }
                Operation::Put { db, key, .. } => _ = supplies.add(&state.lock(), (*db, key), Supply::UNKNOWN),
                Operation::EndArrivals | Operation::EndRequest | Operation::KeepReplies { .. } => {}
            }
        }
        supplies
    }

    fn of(state: &State, proposal: &Proposal, mut records: Records<'_>, databases: u16) -> Self {
        let (mut supplies, mut ops, mut args, mut ordinal) = (Self::default(), proposal.ops.iter(), Vec::new(), 0);
        for batch in &proposal.batches {
            let (mut left_in_transaction, mut supplies_any) = (0, false);
            for (op, number) in ops.by_ref().take(batch.ops).zip(1usize..) {
                match *op {
                    Op::Transaction { commands } => left_in_transaction = commands + 1,
                    Op::Write { spec } => {
                        let db = next_command(&mut records, &mut args);
                        ordinal += 1;
                        supplies_any |= may_serve(spec)
                            && !batch.is_part
                            && supplies.add_write(state, (spec, db, &args), databases, number < batch.ops);
                    }
                    Op::Read { .. } => {}
                }
                left_in_transaction = left_in_transaction.saturating_sub(1);
                if left_in_transaction == 0 && std::mem::take(&mut supplies_any) {
                    supplies.points.push(ordinal);
                }
            }
        }
        supplies
    }

    /// Returns whether the write may serve any client. `is_followed` means that more commands follow in its batch.
    fn add_write(
        &mut self,
        state: &State,
        (spec, db, args): (&CommandSpec, Db, &[&[u8]]),
        databases: u16,
        is_followed: bool,
    ) -> bool {
        let keys = keys_of(spec, args).unwrap_or_default();
        // A script may also use undeclared keys.
        let uses_any_key = keys.is_empty() || (is_followed && spec.flags.has(Flags::SCRIPT));
        let mut supplies_any = false;
        if uses_any_key && state.keys.len() <= GUESSED_CLIENTS {
            for (db, key) in state.keys.keys_of(&|_| true) {
                supplies_any |= self.add(state, (db, &key), Supply::UNKNOWN);
            }
        } else if let Databases::Destination(_) = spec.databases
            && let ChangedKeys::Keys(changed) = changed_keys(spec, db, databases, args)
        {
            changed.into_iter().for_each(|key| supplies_any |= self.add(state, key, Supply::UNKNOWN));
        } else {
            for (at, access) in keys {
                let supply = Supply::of(spec, access, args.len() - at - 1);
                supplies_any |= supply.is_some_and(|supply| self.add(state, (db, args[at]), supply));
            }
        }
        supplies_any
    }

    fn add(&mut self, state: &State, (db, key): (Db, &[u8]), supply: Supply) -> bool {
        let is_awaited = state.keys.get(db, key).is_some();
        if is_awaited {
            let sum = self.by_key.entry((db, key.to_vec())).or_default();
            *sum = Supply { clients: sum.clients + supply.clients, is_guess: sum.is_guess || supply.is_guess };
        }
        is_awaited
    }
}

fn next_command<'a>(records: &mut Records<'a>, args: &mut Vec<&'a [u8]>) -> Db {
    loop {
        if let Record::Command { db } = records.next(args).ok().flatten().expect("an entry has its proposal's writes") {
            return db;
        }
    }
}

impl Proposer {
    /// Adds blocked clients to the entry that was just closed. Returns whether the next entry must wait until this one
    /// is applied.
    ///
    /// `is_decided` marks an entry that the proposer has checked against the store, such as one of WATCH transactions.
    /// The clients then run after its last write, because they might change keys that a later transaction watches.
    pub(in crate::shard) fn offer_blocked_clients(&self, payload: &mut Vec<u8>, is_decided: bool) -> bool {
        let shard = &*self.shard;
        if !shard.events.blocked.any() || shard.counters.import.is_held() {
            return false;
        }
        let Ok((header, records)) = Header::read(payload) else { return false };
        let (databases, mut state) = (shard.shared().databases, shard.events.blocked.state.lock());
        let offered = shard.queue.with_proposal(header.sequence, |proposal| {
            let has_writes = proposal.ops.iter().any(|op| matches!(op, Op::Write { spec } if may_serve(spec)));
            let mut supplies =
                if has_writes { Supplies::of(&state, proposal, records, databases) } else { Supplies::default() };
            for ((db, key), supply) in proposal.calls.iter().flat_map(|call| &call.supplies.by_key) {
                supplies.add(&state, (*db, key), *supply);
            }
            let Supplies { by_key, mut points } = supplies;
            if is_decided {
                points = vec![proposal.ops.iter().filter(|op| matches!(op, Op::Write { .. })).count() as u64];
            }
            let (mut orders, is_guess) = state.choose(shard, by_key.into_iter().collect());
            orders.sort_unstable();
            let mut commands = Vec::new();
            for order in orders {
                let client = &state.clients[&order];
                commands.extend_from_slice(&client.batch.log);
                let submitted =
                    Submitted::new(&client.batch, &client.mailbox, client.options.protocol, client.options.touch);
                proposal.offers.push(Offer { order, submitted });
            }
            (!commands.is_empty()).then(|| (encode_waiters(&points, &commands), is_guess))
        });
        drop(state);
        let Some((waiters, is_guess)) = offered.flatten() else { return false };
        insert_settings(payload, WAITERS, [&waiters[..]].into_iter());
        is_guess
    }
}

impl State {
    /// Marks the first idle clients of each key as being served. Returns their positions, and whether any was chosen
    /// from a guessed supply.
    fn choose(&mut self, shard: &Shard, mut supplies: VecDeque<((Db, Vec<u8>), Supply)>) -> (Vec<u64>, bool) {
        let State { clients, keys, busy, claims, .. } = self;
        let (mut chosen, mut bytes, mut is_guess) = (Vec::new(), 0, false);
        while let Some(((db, key), supply)) = supplies.pop_front() {
            let mut by_group: BTreeMap<Option<Vec<u8>>, usize> = BTreeMap::new();
            for order in keys.get(db, &key).into_iter().flatten() {
                let Some(client) = clients.get_mut(order) else { continue };
                if client.stage != Stage::Idle
                    || client.has_own_task(shard)
                    || claims.precede_consumer(db, &key, *order, client)
                {
                    continue;
                }
                if *order > claims.first((db, &key, client.kind, None), None) {
                    break;
                }
                let count = by_group.entry(client.group.clone()).or_default();
                if *count == supply.clients && client.group.is_some() {
                    continue;
                }
                if *count == supply.clients || (supply.is_guess && bytes + client.batch.bytes() > ENTRY_TARGET_BYTES) {
                    break;
                }
                (*count, bytes, is_guess) = (*count + 1, bytes + client.batch.bytes(), is_guess || supply.is_guess);
                client.stage = Stage::Served;
                busy.insert(*order);
                chosen.push(*order);
                // A chosen BLMOVE may serve another client in turn. Cycles end because no client is chosen twice.
                let moved = Supply { clients: 1, ..supply };
                supplies.extend(client.batch.pushes().into_iter().map(|key| (key, moved)));
            }
        }
        (chosen, is_guess)
    }
}
