//! A shard's transactions and the slots and keys that they lock.
//!
//! ```text
//!          Lock            Prepare             Commit              Forget
//! absent ───────► locked ─────────► prepared ─────────► committed ───────► absent
//!    └───── Prepare in an epoch ──────┘
//! ```
//!
//! `Release`, `Settle`, `Withdraw` and `Abort` remove a locked transaction; only `Abort` removes a prepared one. No
//! record of a removed transaction is kept. Two numbers replace such records. The lock epoch is a counter: a `Prepare`
//! without locks names its value, so raising it rejects a late `Prepare`. The epoch in which a leader last forgot a
//! commit tells a driver whether a missing record proves that nothing was written.
//!
//! A *plain pipeline* has only simple commands, with one slot per request (see `docs/reference/errors.md`). It needs
//! ordering but not atomicity, so it has two ways to finish when another shard does not respond:
//!
//! ```text
//!          MarkPipeline             Settle
//! prepared ────────────► revocable ────────► promised
//!                         │     └───────────────┴──── CommitAlone ───► committed alone
//!                         └── Withdraw ───► absent
//! ```
//!
//! The state depends only on the log, never on the engines, whose files may be ahead of the log in a replay.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use super::names::LockName;
use super::step::{Answer, Basis, Rank, Step, TransactionId, Work};
use crate::codec::{Decode, DecodeValueError, Decoder, Encode, EncodeError, Encoder};
use crate::types::{SLOT_COUNT, ShardId, Slot, SlotSet, UnixMs};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub(crate) enum Phase {
    /// Holds locks, which it may lose at any time.
    Locked,
    /// Holds its locks until the votes of all its shards decide the outcome.
    Prepared,
    /// Executed and unlocked. The record remains because other shards may still query it.
    Committed,
    /// Since level 7: a prepared pipeline whose vote only its driver has seen.
    Revocable,
    /// Since level 7: a prepared pipeline whose vote another shard may have acted on.
    Promised,
    /// Since level 7: a pipeline that was executed on this shard, and possibly on no other.
    CommittedAlone,
}

impl Phase {
    /// Returns whether the transaction has voted and still holds its locks and work.
    pub(crate) fn is_prepared(self) -> bool {
        matches!(self, Self::Prepared | Self::Revocable | Self::Promised)
    }

    pub(crate) fn is_committed(self) -> bool {
        matches!(self, Self::Committed | Self::CommittedAlone)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) struct Transaction {
    pub id: TransactionId,
    pub(crate) phase: Phase,
    /// The distinct slots in which it holds locks.
    pub slots: Vec<Slot>,
    /// All the transaction's shards, including this one. Empty until it is prepared.
    pub shards: Vec<(ShardId, Basis)>,
    /// The time of the transaction's first lock on this shard.
    pub(crate) since: UnixMs,
    /// The earliest possible commit time, or the actual one once committed.
    pub time: UnixMs,
    /// Empty unless the transaction is prepared.
    pub(crate) work: Work,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Applied {
    pub(crate) answer: Answer,
    /// The slots that had no lock before the step and have one now.
    pub(crate) taken: Vec<Slot>,
    /// The slots whose last lock the step freed.
    pub(crate) freed: Vec<Slot>,
    /// The work that a `Commit` must execute, at the updated [`Transaction::time`].
    pub(crate) work: Option<Work>,
}

impl From<Answer> for Applied {
    fn from(answer: Answer) -> Self {
        Self { answer, taken: Vec::new(), freed: Vec::new(), work: None }
    }
}

/// The encoded fields of [`Locks`]: the epoch, `forgot_in` and the transactions.
pub(in crate::shard) type StoredLocks = (u64, Option<u64>, Vec<Transaction>);
/// The lock names of each transaction that has locked single keys.
pub(in crate::shard) type KeyLocks = Vec<(TransactionId, Vec<LockName>)>;

/// The transactions of one shard. Locks are exclusive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Locks {
    epoch: u64,
    /// The last epoch in which a leader forgot a commit on its own initiative.
    forgot_in: Option<u64>,
    transactions: BTreeMap<TransactionId, Transaction>,
    /// The locks of each uncommitted transaction, in the order taken. They are encoded only by [`Self::key_locks`].
    held: BTreeMap<TransactionId, Vec<LockName>>,
    // The remaining fields are derived from the others and are not encoded.
    holders: BTreeMap<LockName, TransactionId>,
    /// The uncommitted transactions, ordered by [`Transaction::since`].
    by_age: BTreeSet<(UnixMs, TransactionId)>,
    prepared_bytes: usize,
}

impl Locks {
    /// Returns whether there are no transactions, including committed ones. The epoch may still be nonzero.
    pub(crate) fn is_empty(&self) -> bool {
        self.transactions.is_empty()
    }

    /// Returns the lock epoch, which never decreases.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(crate) fn oldest(&self) -> Option<UnixMs> {
        self.by_age.first().map(|(since, _)| *since)
    }

    #[cfg(test)]
    pub(crate) fn prepared_bytes(&self) -> usize {
        self.prepared_bytes
    }

    /// Returns whether a slot, or any key in it, is locked.
    pub(crate) fn is_locked(&self, slot: Slot) -> bool {
        self.holder(slot).is_some()
    }

    /// Returns a transaction that has locked a slot or a key in it.
    pub(crate) fn holder(&self, slot: Slot) -> Option<TransactionId> {
        self.holders_of(LockName::of_slot(slot)).next()
    }

    /// Returns the slots that have any lock, in ascending order.
    pub(crate) fn locked_slots(&self) -> impl ExactSizeIterator<Item = Slot> + '_ {
        let mut slots = Vec::from_iter(self.names().map(LockName::slot));
        slots.dedup();
        slots.into_iter()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = LockName> {
        self.holders.keys().copied()
    }

    pub(super) fn names_of(&self, id: TransactionId) -> &[LockName] {
        self.held.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Returns the holder of each lock that conflicts with `name`.
    pub(super) fn holders_of(&self, name: LockName) -> impl Iterator<Item = TransactionId> {
        name.rivals(&self.holders).copied()
    }

    /// Returns the highest rank among the holders of `names`. An unprepared holder counts as `UNRANKED`.
    pub(super) fn rank_of_holders(&self, names: &[LockName]) -> Rank {
        let rank = |id| self.get(id).filter(|it| it.phase.is_prepared()).map_or(Rank::UNRANKED, |it| it.id.rank());
        names.iter().flat_map(|&name| self.holders_of(name)).map(rank).fold(Rank::LOWEST, Rank::max)
    }

    /// Returns the locks of the transactions that have locked keys, for a snapshot.
    pub(super) fn key_locks(&self) -> KeyLocks {
        let of_keys = self.held.iter().filter(|(_, names)| names.iter().any(|name| name.is_key()));
        of_keys.map(|(&id, names)| (id, names.clone())).collect()
    }

    pub(crate) fn get(&self, id: TransactionId) -> Option<&Transaction> {
        self.transactions.get(&id)
    }

    /// Returns all transactions, ordered by ID.
    pub(crate) fn transactions(&self) -> impl ExactSizeIterator<Item = &Transaction> {
        self.transactions.values()
    }

    /// Applies a step. `now` is the time of its entry, and `owned` is the set of the shard's slots.
    #[cfg(test)]
    pub(crate) fn apply(&mut self, step: Step, now: UnixMs, owned: &SlotSet) -> Applied {
        self.apply_to_keys(step, &[], now, owned)
    }

    /// Like `apply`, with the names of a [`Step::Keys`], if there is one.
    pub(super) fn apply_to_keys(&mut self, step: Step, keys: &[LockName], now: UnixMs, owned: &SlotSet) -> Applied {
        let refused = Answer::Refused { epoch: self.epoch };
        let known = self.get(step.id()).map(|transaction| (transaction.phase, transaction.time));
        match (step, known) {
            (Step::Lock { id, slots }, None | Some((Phase::Locked, _))) => {
                let names = keys_or_slots(keys, &slots);
                if let Some(obstacle) = self.obstacle(id, &names, owned) {
                    return obstacle.into();
                }
                let (taken, transaction) = self.take(id, names, now);
                Applied { taken, ..Answer::Locked { time: transaction.time, epoch: self.epoch }.into() }
            }
            (Step::Release { id, slots, .. }, Some((Phase::Locked, _))) => {
                let names = keys_or_slots(keys, &slots);
                let has_held = self.holds(id, &names) && are_owned(&names, owned);
                self.remove(id, if has_held { Answer::Done } else { refused })
            }
            (Step::Prepare { id, slots, basis, shards, work, not_before }, None | Some((Phase::Locked, _))) => {
                let names = keys_or_slots(keys, &slots);
                if let Some(obstacle) = self.obstacle(id, &names, owned) {
                    return obstacle.into();
                }
                let (has_basis, taken_at) = match known {
                    Some((_, time)) => (basis.is_locked && self.holds(id, &names), time),
                    // An epoch of `u64::MAX` cannot be raised, so it could not be used to reject a late `Prepare`.
                    None => (!basis.is_locked && basis.epoch == self.epoch && self.epoch < u64::MAX, now),
                };
                if !has_basis {
                    return refused.into();
                }
                self.prepared_bytes += work.bytes();
                let time = taken_at.max(not_before);
                let (taken, transaction) = self.take(id, names, taken_at);
                (transaction.phase, transaction.time) = (Phase::Prepared, time);
                (transaction.shards, transaction.work) = (shards, work);
                Applied { taken, ..Answer::Prepared { time }.into() }
            }
            (Step::MarkPipeline { id }, Some((Phase::Prepared, _))) => self.enter(id, Phase::Revocable, Answer::Done),
            (Step::Withdraw { id, .. }, Some((Phase::Revocable, _))) => self.remove(id, Answer::No),
            (Step::Settle { id, .. }, Some((Phase::Revocable, time))) => {
                self.enter(id, Phase::Promised, Answer::Prepared { time })
            }
            (
                Step::Prepare { .. } | Step::Settle { .. } | Step::Withdraw { .. },
                Some((Phase::Prepared | Phase::Revocable | Phase::Promised, time)),
            ) => Answer::Prepared { time }.into(),
            (
                Step::Prepare { .. }
                | Step::Commit { .. }
                | Step::Abort { .. }
                | Step::Settle { .. }
                | Step::Withdraw { .. },
                Some((phase @ (Phase::Committed | Phase::CommittedAlone), time)),
            ) => if phase == Phase::Committed { Answer::Committed { time } } else { Answer::CommittedAlone { time } }
                .into(),
            (Step::Commit { id, time }, Some((phase, _))) if phase.is_prepared() => {
                self.commit(id, time, Phase::Committed).unwrap_or(refused.into())
            }
            (Step::CommitAlone { id, time }, Some((Phase::Revocable | Phase::Promised, _))) => {
                self.commit(id, time, Phase::CommittedAlone).unwrap_or(refused.into())
            }
            (Step::Abort { id }, _) => self.remove(id, Answer::Done),
            (Step::Settle { id, basis } | Step::Withdraw { id, basis }, None | Some((Phase::Locked, _))) => {
                if !basis.is_locked {
                    self.epoch = self.epoch.max(basis.epoch.saturating_add(1));
                }
                let may_have_committed = known.is_none() && self.forgot_in >= Some(basis.epoch);
                self.remove(id, if may_have_committed { Answer::Forgotten } else { Answer::No })
            }
            (Step::Forget { id, is_by_leader }, Some((Phase::Committed | Phase::CommittedAlone, _))) => {
                if is_by_leader {
                    self.forgot_in = Some(self.epoch);
                    self.epoch = self.epoch.saturating_add(1);
                }
                self.remove(id, Answer::Done)
            }
            (
                Step::Lock { .. }
                | Step::Release { .. }
                | Step::Commit { .. }
                | Step::Forget { .. }
                | Step::MarkPipeline { .. }
                | Step::CommitAlone { .. }
                | Step::Keys { .. },
                _,
            ) => refused.into(),
        }
    }

    /// Returns the answer that explains why the transaction cannot lock `names`, if it cannot.
    fn obstacle(&self, id: TransactionId, names: &[LockName], owned: &SlotSet) -> Option<Answer> {
        if !are_owned(names, owned) {
            return Some(Answer::NotOwned);
        }
        let is_busy = names.iter().flat_map(|&name| self.holders_of(name)).any(|holder| holder != id);
        is_busy.then_some(Answer::Busy { epoch: self.epoch })
    }

    pub(super) fn holds(&self, id: TransactionId, names: &[LockName]) -> bool {
        names.iter().all(|name| self.holders.get(name) == Some(&id))
    }

    /// Takes locks. Returns the slots that had no lock before.
    fn take(&mut self, id: TransactionId, mut names: Vec<LockName>, now: UnixMs) -> (Vec<Slot>, &mut Transaction) {
        debug_assert!(names.iter().flat_map(|&name| self.holders_of(name)).all(|it| it == id), "locks are exclusive");
        let mut taken = Vec::new();
        // Building a map from sorted names is much faster than inserting them one by one.
        if self.holders.is_empty() && names.is_sorted_by(|one, next| one < next) {
            self.holders = names.iter().map(|&name| (name, id)).collect();
            taken.extend(names.iter().map(|name| name.slot()));
            taken.dedup();
        } else {
            names.retain(|&name| {
                taken.extend(Some(name.slot()).filter(|&slot| !self.is_locked(slot)));
                self.holders.insert(name, id).is_none()
            });
        }
        let transaction = self.transactions.entry(id).or_insert_with(|| {
            self.by_age.insert((now, id));
            let (slots, shards, work) = Default::default();
            Transaction { id, phase: Phase::Locked, slots, shards, since: now, time: now, work }
        });
        transaction.slots.extend(names.iter().map(|name| name.slot()));
        let held = self.held.entry(id).or_default();
        held.extend(names);
        if held.iter().any(|name| name.is_key()) {
            transaction.slots.sort_unstable();
            transaction.slots.dedup();
        }
        transaction.time = transaction.time.max(now);
        (taken, transaction)
    }

    fn enter(&mut self, id: TransactionId, phase: Phase, answer: Answer) -> Applied {
        self.transactions.entry(id).and_modify(|transaction| transaction.phase = phase);
        answer.into()
    }

    fn commit(&mut self, id: TransactionId, time: UnixMs, phase: Phase) -> Option<Applied> {
        let mut transaction = self.transactions.remove(&id)?;
        assert!(transaction.phase.is_prepared(), "only a prepared transaction can commit");
        let (freed, work) = self.unlock(&mut transaction);
        // A `Commit` in the same entry as its `Prepare` was built before the vote's time was known.
        let time = time.max(transaction.time);
        self.transactions.insert(id, Transaction { phase, time, ..transaction });
        Some(Applied { freed, work: Some(work), ..Answer::Done.into() })
    }

    fn remove(&mut self, id: TransactionId, answer: Answer) -> Applied {
        let freed = self.transactions.remove(&id).map(|mut transaction| self.unlock(&mut transaction).0);
        Applied { freed: freed.unwrap_or_default(), ..answer.into() }
    }

    /// Frees a transaction's locks. Returns the slots that have no lock now, and the transaction's work.
    fn unlock(&mut self, transaction: &mut Transaction) -> (Vec<Slot>, Work) {
        let names = self.held.remove(&transaction.id).unwrap_or_default();
        debug_assert!(self.holds(transaction.id, &names), "a transaction frees only its own locks");
        let mut freed = mem::take(&mut transaction.slots);
        if names.len() == self.holders.len() {
            self.holders.clear();
        } else {
            for name in &names {
                self.holders.remove(name);
            }
            freed.retain(|&slot| !self.is_locked(slot));
        }
        self.by_age.remove(&(transaction.since, transaction.id));
        debug_assert_eq!(self.by_age.len(), self.held.len(), "both list the uncommitted transactions");
        self.prepared_bytes -= transaction.work.bytes();
        (freed, mem::take(&mut transaction.work))
    }

    /// Rebuilds the state from the sections of a snapshot.
    pub(in crate::shard) fn restore(stored: StoredLocks, key_locks: KeyLocks) -> Result<Self, &'static str> {
        let (epoch, forgot_in, transactions) = stored;
        let mut locks = Self { epoch, forgot_in, ..Self::default() };
        locks.held.extend(key_locks);
        for transaction in transactions {
            let id = transaction.id;
            let names = keys_or_slots(&locks.held.remove(&id).unwrap_or_default(), &transaction.slots);
            if locks.obstacle(id, &names, &SlotSet::all()).is_some()
                || names.iter().any(|&name| locks.holders.insert(name, id).is_some())
            {
                return Err("a slot or key that is locked twice, or a slot beyond the last");
            }
            if !transaction.phase.is_committed() {
                locks.by_age.insert((transaction.since, id));
                locks.held.insert(id, names);
            }
            locks.prepared_bytes += transaction.work.bytes();
            if locks.transactions.insert(id, transaction).is_some() {
                return Err("two transactions with the same id");
            }
        }
        Ok(locks)
    }
}

/// Returns the lock names that a step applies to: `keys`, or the whole `slots` if there are no keys.
pub(super) fn keys_or_slots(keys: &[LockName], slots: &[Slot]) -> Vec<LockName> {
    if keys.is_empty() { LockName::of_slots(slots.iter().copied()) } else { keys.to_vec() }
}

fn are_owned(names: &[LockName], owned: &SlotSet) -> bool {
    names.iter().all(|name| name.slot().0 < SLOT_COUNT && owned.contains(name.slot()))
}

impl Encode for Locks {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.epoch, self.forgot_in, self.transactions().collect::<Vec<_>>()).encode(encoder)
    }
}

impl<Context> Decode<Context> for Locks {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeValueError> {
        Self::restore(Decode::decode(decoder)?, KeyLocks::new()).map_err(DecodeValueError::Other)
    }
}

crate::codec::impl_borrow_decode!(Locks);

#[cfg(test)]
mod tests;
