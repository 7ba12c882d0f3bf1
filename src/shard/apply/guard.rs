//! A shard executes a batch only if it serves the slots of all its keys: it owns them, and no transaction has locked them.
//!
//! Among other replicas, a *guard* stands in the log before the writes of each batch. It names the slots of the batch's keys,
//! also those of its reads. If the shard lacks one when the guard is applied, every replica skips the whole batch, and the
//! client's node routes it again. Reads outside of the log look at the slots under the read lock that they hold anyway.
//!
//! A batch that is skipped because of a lock waits at the leader and is submitted again. The shards of a standalone server
//! own all slots, so they write guards only from their first lock on.

use smallvec::SmallVec;

use crate::codec::{Decode, Encode};
use crate::command::{CommandError, CommandSpec, Flags, keys_of, slot_of_only_key};
use crate::script::Invocation;
use crate::shard::log_entry::{Encoder, Guard, Records};
use crate::shard::queue::command_batch::Op;
use crate::shard::{CommandBatch, Shard};
use crate::storage::store::Store;
use crate::types::slot::slot_of;
use crate::types::{ShardId, Slot, SlotSet};

/// The answer to a script's command on keys of another shard.
pub const NOT_OWNED: &str = "ERR Script attempted to access a non local key in a cluster node";

/// The answer to a script's command on a key that it has not declared, in a locked slot.
const LOCKED_IN_SCRIPT: &str = "TRYAGAIN Script attempted to access an undeclared key that a transaction has locked";

/// A batch was not executed and never will be, because the shard does not own its slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moved {
    /// The shard that was asked.
    pub shard: ShardId,
    /// The slots that it lacks, each with the shard that got it from there last. Empty if the shard could not say.
    pub slots: Vec<(Slot, Option<ShardId>)>,
}

/// The shard that got a slot last from the one that answers, if that knows any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SentTo(pub Option<ShardId>);

/// The slots that a shard must own to execute some commands.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Needs {
    /// In the order of the keys; one may come again.
    slots: SmallVec<[Slot; 32]>,
    is_all: bool,
    /// The slots that commands about all keys name. There are no others then.
    scope: Option<SlotSet>,
    only_whole: bool,
    /// It is for a standalone server's shard, which owns all slots only until a conversion. Its log is replayed after that too.
    pub(in crate::shard) is_standalone: bool,
}

impl Needs {
    /// Adds a command. One about all keys needs all slots if it writes, or `is_inner`: in a transaction or a script.
    #[inline]
    pub fn add(&mut self, spec: &CommandSpec, args: &[&[u8]], is_inner: bool) {
        match slot_of_only_key(spec, args) {
            Some(slot) => self.add_slot(slot),
            None if spec.lacks_a_value(args.len()) => {}
            None => {
                keys_of(spec, args).unwrap_or_default().iter().for_each(|&(at, _)| self.add_slot(slot_of(args[at])))
            }
        }
        // Such a script would stop half way at a key that it has not declared.
        let may_cross_slots = || Invocation::split(args).is_some_and(|(invocation, _)| invocation.may_cross_slots);
        self.is_all |= (spec.is_about_all_keys() && (is_inner || spec.is_write()))
            || (spec.flags.has(Flags::SCRIPT) && may_cross_slots());
    }

    #[inline]
    fn add_slot(&mut self, slot: Slot) {
        if self.slots.last() != Some(&slot) {
            self.slots.push(slot);
        }
    }

    /// The slots, each once.
    pub fn to_set(&self) -> SlotSet {
        match &self.scope {
            Some(scope) => scope.clone(),
            None if self.is_all => SlotSet::all(),
            None => self.slots.iter().copied().collect(),
        }
    }

    /// Whether a store's shard owns them all.
    pub(in crate::shard) fn are_owned(&self, store: &Store) -> bool {
        if let Some(scope) = &self.scope {
            return scope.is_subset(store.owned());
        }
        store.owns_all() || (!self.is_all && self.slots.iter().all(|&slot| store.owns(slot)))
    }

    /// Whether it serves them all.
    pub(in crate::shard) fn are_served(&self, store: &Store) -> bool {
        if let Some(scope) = &self.scope {
            return scope.is_subset(store.served());
        }
        store.serves_all() || (!self.is_all && self.slots.iter().all(|&slot| store.serves(slot)))
    }

    /// The slots. One may come again.
    pub(in crate::shard) fn to_vec(&self) -> Vec<Slot> {
        if self.scope.is_some() || self.is_all { self.to_set().iter().collect() } else { self.slots.to_vec() }
    }

    /// Appends the guard of so many writes.
    pub(in crate::shard) fn encode(&self, writes: usize, out: &mut Vec<u8>) {
        match &self.scope {
            Some(scope) => Encoder(out).scope(writes, scope, self.only_whole),
            None if self.is_all && self.is_standalone => Encoder(out).guard_of_owned(writes),
            None => Encoder(out).guard(writes, (!self.is_all).then_some(&self.slots[..])),
        }
    }
}

impl CommandBatch {
    /// The slots that a shard must own to execute the batch.
    pub fn needs(&self) -> Needs {
        if self.scope.is_some() {
            return Needs { scope: self.scope.clone(), only_whole: self.only_whole, ..Needs::default() };
        }
        if self.slots.len() < self.ops.len() {
            return self.needs_of_keys();
        }
        let mut needs = Needs::default();
        self.slots.iter().for_each(|&slot| needs.add_slot(slot));
        debug_assert_eq!(needs, self.needs_of_keys());
        needs
    }

    /// Whether it changes all keys of its shard and names no scope. Below level 4 each shard gets such a batch, so its needs say
    /// nothing about where it belongs.
    pub fn has_unscoped_write(&self) -> bool {
        self.scope.is_none() && self.ops.iter().any(|op| matches!(op, Op::Write { spec } if spec.is_about_all_keys()))
    }

    /// Whether it has a command about all keys.
    pub(in crate::shard) fn is_about_all_keys(&self) -> bool {
        self.ops.iter().any(|op| matches!(op, Op::Write { spec } | Op::Read { spec, .. } if spec.is_about_all_keys()))
    }

    fn needs_of_keys(&self) -> Needs {
        let (mut log, mut local) = (Records::over(&self.log), Records::over(&self.local));
        let (mut needs, mut args, mut inner) = (Needs::default(), Vec::new(), 0u32);
        for op in &self.ops {
            let (spec, records) = match *op {
                Op::Transaction { commands } => {
                    inner = commands;
                    continue;
                }
                Op::Write { spec } => (spec, &mut log),
                Op::Read { spec, .. } => (spec, &mut local),
            };
            records.next(&mut args).expect("a batch holds the records that were encoded or checked for it");
            needs.add(spec, &args, inner > 0);
            inner = inner.saturating_sub(1);
        }
        self.watched_slots.iter().for_each(|&slot| needs.add_slot(slot));
        needs
    }
}

/// Whether the batch behind a guard is executed.
#[inline]
pub(super) fn admits(store: &Store, guard: Guard<'_>) -> bool {
    store.serves_all()
        || match guard.slots() {
            Some(mut slots) => slots.all(|slot| store.serves(slot)),
            None => guard.is_of_owned && !store.has_locks(),
        }
}

/// Whether a store's shard may execute a command now; see [`Needs::add`].
#[inline]
pub fn serves_keys(store: &Store, spec: &CommandSpec, args: &[&[u8]], is_inner: bool) -> bool {
    if store.serves_all() {
        return true;
    }
    if let Some(slot) = slot_of_only_key(spec, args) {
        return store.serves(slot);
    }
    let mut needs = Needs::default();
    needs.add(spec, args, is_inner);
    needs.are_served(store)
}

/// Whether a store's shard owns the slots of a command, locked or not.
#[inline]
pub fn owns_keys(store: &Store, spec: &CommandSpec, args: &[&[u8]], is_inner: bool) -> bool {
    if store.owns_all() {
        return true;
    }
    if let Some(slot) = slot_of_only_key(spec, args) {
        return store.owns(slot);
    }
    let mut needs = Needs::default();
    needs.add(spec, args, is_inner);
    needs.are_owned(store)
}

/// The error for a command of a script, if the shard may not execute it. Only a stale read `ignores_locks`.
#[inline]
pub(in crate::shard) fn refusal_in_script(
    store: &Store,
    spec: &CommandSpec,
    args: &[&[u8]],
    ignores_locks: bool,
) -> Option<CommandError> {
    if serves_keys(store, spec, args, true) {
        None
    } else if owns_keys(store, spec, args, true) {
        (!ignores_locks).then_some(CommandError::Static(LOCKED_IN_SCRIPT))
    } else {
        Some(CommandError::Static(NOT_OWNED))
    }
}

impl Shard {
    /// The slots of a batch that the shard lacks, if it lacks any and this replica leads. A follower may lag behind.
    pub fn moved(&self, batch: &CommandBatch) -> Option<Moved> {
        if batch.has_unscoped_write() && !self.knows_migrations() {
            return None;
        }
        let lacking = batch.needs().to_set().difference(&self.slots.owned());
        let slots = lacking.iter().map(|slot| (slot, self.slots.sent_to(slot)));
        (self.is_leader() && !lacking.is_empty()).then(|| Moved { shard: self.id, slots: slots.collect() })
    }

    /// Whether a batch has a command about all keys that names no slots, although some have migrated. Only a node that has not
    /// heard of migrations yet sends one.
    pub fn lacks_scope(&self, batch: &CommandBatch) -> bool {
        batch.scope.is_none()
            && batch.is_about_all_keys()
            && !self.slots.has_first_holdings()
            && !self.slots.owned().is_all()
    }
}
