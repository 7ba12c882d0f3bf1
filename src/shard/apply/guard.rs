//! Guards: a shard executes a batch only if it owns all the batch's slots and no lock conflicts with the batch. A shard
//! *serves* a slot that it owns and in which nothing is locked.
//!
//! In a cluster, a guard record precedes the writes of each batch in the log. It lists the slots of all the batch's
//! keys, including those that are only read. If the shard does not own one of them when the guard is applied, every
//! replica skips the whole batch, and the client's node routes it again. Reads that bypass the log check their slots
//! under the store's read lock.
//!
//! While transactions lock single keys, a guard lists the lock names of the batch's keys instead, so that locks on
//! other keys in the same slots do not stop the batch.
//!
//! A batch that is skipped because of a lock waits at the leader and is resubmitted. A standalone server's shards own
//! all slots, so they write guards only after their first lock.

use smallvec::SmallVec;

use crate::codec::{Decode, Encode};
use crate::command::{CommandError, CommandSpec, Flags, keys_of, slot_of_only_key};
use crate::script::Invocation;
use crate::shard::locks::{LockName, Locking};
use crate::shard::log_entry::{Encoder, Guard, Records};
use crate::shard::queue::command_batch::Op;
use crate::shard::{CommandBatch, Shard};
use crate::storage::store::Store;
use crate::types::slot::slot_of;
use crate::types::{ShardId, Slot, SlotSet};

/// Error for a script, a commit or a cross-engine command that uses another shard's keys.
pub(crate) const NOT_OWNED: &str = "ERR Script attempted to access a non local key in a cluster node";

/// Error for a script's command on an undeclared key in a locked slot.
pub(in crate::shard) const LOCKED_IN_SCRIPT: &str =
    "TRYAGAIN Script attempted to access an undeclared key that a transaction has locked";

/// Reports that a batch was not executed, and must be routed again. Usually the shard does not own its slots, but the
/// batch may also have an outdated scope, or combine keys inside and outside the slots being copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moved {
    /// The shard that rejected the batch.
    pub(crate) shard: ShardId,
    /// The slots that the shard does not own, each with the shard to which it last went. May be empty.
    pub(crate) slots: Vec<(Slot, Option<ShardId>)>,
}

/// The shard to which the responding shard last gave a slot, if known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SentTo(pub Option<ShardId>);

/// The slots that a shard must own to execute some commands.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Needs {
    /// In key order; may contain duplicates.
    slots: SmallVec<[Slot; 32]>,
    is_all: bool,
    /// The slots to which commands on all keys are restricted. If set, the other slot fields are unused.
    scope: Option<SlotSet>,
    only_whole: bool,
    /// The lock names of the commands' keys; computed only while the shard has, or recently had, locks on keys. If not
    /// empty, only locks that conflict with these names stop the commands.
    pub(in crate::shard) names: Vec<LockName>,
    /// Set on a standalone server, where a guard for all slots is logged as one for all *owned* slots. The log may be
    /// replayed after the server has become a cluster, whose shards own fewer slots.
    pub(in crate::shard) is_standalone: bool,
}

impl Needs {
    /// Adds a command's slots. A command on all keys needs all slots if it writes or `is_inner` (in a block or script).
    #[inline]
    pub(crate) fn add(&mut self, spec: &CommandSpec, args: &[&[u8]], is_inner: bool) {
        match slot_of_only_key(spec, args) {
            Some(slot) => self.add_slot(slot),
            None if spec.lacks_a_value(args.len()) => {}
            None => {
                keys_of(spec, args).unwrap_or_default().iter().for_each(|&(at, _)| self.add_slot(slot_of(args[at])))
            }
        }
        // A script that may cross slots needs all of them, or it could fail halfway on an undeclared key.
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

    pub(crate) fn to_set(&self) -> SlotSet {
        match &self.scope {
            Some(scope) => scope.clone(),
            None if self.is_all => SlotSet::all(),
            None => self.slots.iter().copied().collect(),
        }
    }

    /// Returns whether the shard owns all these slots.
    pub(in crate::shard) fn are_owned(&self, store: &Store) -> bool {
        if let Some(scope) = &self.scope {
            return scope.is_subset(store.owned());
        }
        store.owns_all() || (!self.is_all && self.slots.iter().all(|&slot| store.owns(slot)))
    }

    /// Returns whether the shard owns all these slots and none is locked.
    pub(in crate::shard) fn are_served(&self, store: &Store) -> bool {
        if let Some(scope) = &self.scope {
            return scope.is_subset(store.served());
        }
        store.serves_all() || (!self.is_all && self.slots.iter().all(|&slot| store.serves(slot)))
    }

    /// Like `are_served`, but if `names` is filled in, only locks that conflict with those names count.
    pub(in crate::shard) fn are_free(&self, store: &Store, locks: &Locking) -> bool {
        self.are_served(store) || (self.names_keys() && locks.are_free(store, self.names.iter().copied()))
    }

    #[inline]
    fn names_keys(&self) -> bool {
        !self.names.is_empty() && !self.is_all && self.scope.is_none()
    }

    /// Appends a guard record that covers the next `writes` commands.
    pub(in crate::shard) fn encode(&self, writes: usize, out: &mut Vec<u8>) {
        match &self.scope {
            Some(scope) => Encoder(out).scope(writes, scope, self.only_whole),
            None if self.names_keys() => Encoder(out).guard_of_names(writes, self.names.iter().map(|name| name.0)),
            None if self.is_all && self.is_standalone => Encoder(out).guard_of_owned(writes),
            None => Encoder(out).guard(writes, (!self.is_all).then_some(&self.slots[..])),
        }
    }
}

impl CommandBatch {
    /// Returns the slots that a shard must own to execute the batch.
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

    /// Returns whether the batch has a write to all keys but no scope.
    pub(crate) fn has_unscoped_write(&self) -> bool {
        self.scope.is_none() && self.ops.iter().any(|op| matches!(op, Op::Write { spec } if spec.is_about_all_keys()))
    }

    pub(in crate::shard) fn is_about_all_keys(&self) -> bool {
        self.ops.iter().any(|op| matches!(op, Op::Write { spec } | Op::Read { spec, .. } if spec.is_about_all_keys()))
    }

    /// Returns the names of the locks that the batch must wait for.
    pub(in crate::shard) fn lock_names(&self) -> Vec<LockName> {
        let needs = self.needs();
        if needs.is_all || needs.scope.is_some() {
            return LockName::of_slots(needs.to_set().iter());
        }
        let mut names = LockName::of_slots(self.watched_slots.iter().copied());
        self.for_each_command(|spec, args, _| names.extend(LockName::of_command(spec, args)));
        names
    }

    fn needs_of_keys(&self) -> Needs {
        let mut needs = Needs::default();
        self.for_each_command(|spec, args, is_inner| needs.add(spec, args, is_inner));
        self.watched_slots.iter().for_each(|&slot| needs.add_slot(slot));
        needs
    }

    /// Calls `visit` with each command, and whether it is inside a transaction.
    fn for_each_command(&self, mut visit: impl FnMut(&CommandSpec, &[&[u8]], bool)) {
        let (mut log, mut local) = (Records::over(&self.log), Records::over(&self.local));
        let (mut args, mut inner) = (Vec::new(), 0u32);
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
            visit(spec, &args, inner > 0);
            inner = inner.saturating_sub(1);
        }
    }
}

/// Returns whether the batch after `guard` may be executed.
#[inline]
pub(super) fn admits(store: &Store, locks: &Locking, guard: Guard<'_>) -> bool {
    store.serves_all()
        || match guard.slots() {
            Some(mut slots) => slots.all(|slot| store.serves(slot)),
            None => guard.is_of_owned && !store.has_locks(),
        }
        || guard.lock_names().is_some_and(|names| locks.are_free(store, names.map(LockName)))
}

/// Returns whether the shard owns all of a command's slots and none is locked. See [`Needs::add`] for `is_inner`.
#[inline]
pub(crate) fn serves_keys(store: &Store, spec: &CommandSpec, args: &[&[u8]], is_inner: bool) -> bool {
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

/// Returns whether the shard owns all of a command's slots, locked or not.
#[inline]
pub(crate) fn owns_keys(store: &Store, spec: &CommandSpec, args: &[&[u8]], is_inner: bool) -> bool {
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

/// Returns the error for a script's command that the shard may not execute. Only stale reads set `ignores_locks`.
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
    /// Returns the batch's slots that the shard does not own, if any. Returns `None` on a follower, which may lag.
    pub fn moved(&self, batch: &CommandBatch) -> Option<Moved> {
        let lacking = batch.needs().to_set().difference(&self.slots.owned());
        let slots = lacking.iter().map(|slot| (slot, self.slots.sent_to(slot)));
        (self.is_leader() && !lacking.is_empty()).then(|| Moved { shard: self.id, slots: slots.collect() })
    }

    /// Returns whether a batch has an unscoped command on all keys although slots have migrated. Release 0.8.0 may
    /// send such a batch until it has read its metadata.
    pub(crate) fn lacks_scope(&self, batch: &CommandBatch) -> bool {
        batch.scope.is_none()
            && batch.is_about_all_keys()
            && !self.slots.has_first_holdings()
            && !self.slots.owned().is_all()
    }
}
