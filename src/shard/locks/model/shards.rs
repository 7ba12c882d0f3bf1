//! The shards of the model: their logs, and how their leaders settle transactions.

use hashbrown::HashMap;

use super::super::decision::{confirmed_abort, settle};
use super::super::names::LockName;
use super::super::state::{Locks, Phase, Transaction};
use super::super::step::{Answer, Basis, Operation, Rank, Step, TransactionId, Work};
use super::search::Search;
use super::world::{
    ATTEMPTS, Attempt, COUNT, Data, Id, Migration, Mistake, Numbered, PLAIN_WRITER, Request, Set, Violation, Way,
    World, members,
};
use crate::shard::slots::{self, Holdings, MigrationId};
use crate::types::{Db, ShardId, Slot, SlotSet, UnixMs};

const MIGRATION: MigrationId = MigrationId(1, 1);

pub(super) fn transaction_id(id: Id) -> TransactionId {
    TransactionId { origin: id.client as u64, number: id.number as u64 }
}

fn only(slot: usize) -> SlotSet {
    SlotSet::range(Slot(slot as u16), Slot(slot as u16))
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Shard {
    locks: Locks,
    holdings: u32,
    data: [Data; COUNT],
}

#[derive(Clone, Copy, Default)]
pub(super) struct Facts {
    pub(super) data: [Data; COUNT],
    pub(super) owned: Set,
    pub(super) locked: Set,
    pub(super) holders: [Option<Id>; COUNT],
    /// For each key, [`Locks::rank_of_holders`].
    pub(super) ranks: [Option<Rank>; COUNT],
    /// Whether the first slot has any lock.
    pub(super) is_first_slot_locked: bool,
    /// Indexed by client and attempt.
    pub(super) phases: [[Option<Phase>; ATTEMPTS]; COUNT],
    pub(super) epoch: u64,
    pub(super) is_empty: bool,
}

/// All shard states seen so far, with memoized transitions.
pub(super) struct Shards {
    states: Numbered<Shard>,
    holdings: Numbered<Holdings>,
    pub(super) facts: Vec<Facts>,
    names: [LockName; COUNT],
    steps: HashMap<(u32, Step, Vec<LockName>), (u32, Answer)>,
    hand_overs: HashMap<(u32, Migration, bool), u32>,
}

impl Shards {
    /// Shard `n` starts in state number `n`.
    pub(super) fn new(shares_slot: bool) -> Self {
        let slots = [0, 1, if shares_slot { 0 } else { 2 }];
        let names = [0, 1, 2].map(|key| LockName::of_slot(Slot(slots[key])).with_hash(2 * key as u64));
        let (facts, steps, hand_overs) = Default::default();
        let mut shards = Self { states: Numbered::new(), holdings: Numbered::new(), names, facts, steps, hand_overs };
        for shard in 0..COUNT {
            let holdings = shards.holdings.number(Holdings::new(ShardId(shard as u32), only(shard)));
            shards.number(Shard { locks: Locks::default(), holdings, data: Default::default() });
        }
        shards
    }

    fn number(&mut self, shard: Shard) -> u32 {
        let number = self.states.number(shard);
        if number as usize == self.facts.len() {
            let Shard { locks, holdings, data } = &self.states.values[number as usize];
            let id = |id: TransactionId| Id { client: id.origin as usize, number: id.number as usize };
            let mut facts = Facts { data: *data, epoch: locks.epoch(), is_empty: locks.is_empty(), ..Facts::default() };
            facts.is_first_slot_locked = locks.is_locked(Slot(0));
            for (index, name) in self.names.into_iter().enumerate() {
                let (slot, holder) = (name.slot(), locks.holders_of(name).next());
                facts.owned |= Set::from(self.holdings.values[*holdings as usize].owned().contains(slot)) << index;
                facts.locked |= Set::from(holder.is_some()) << index;
                (facts.holders[index], facts.ranks[index]) = (holder.map(id), Some(locks.rank_of_holders(&[name])));
            }
            locks.transactions().for_each(|it| facts.phases[id(it.id).client][id(it.id).number] = Some(it.phase));
            self.facts.push(facts);
        }
        number
    }

    fn change(&mut self, state: &mut u32, change: impl FnOnce(&mut Shard)) {
        let mut shard = self.states.values[*state as usize].clone();
        change(&mut shard);
        *state = self.number(shard);
    }

    fn transaction(&self, world: &World, shard: usize, id: Id) -> &Transaction {
        self.states.values[world.shards[shard] as usize].locks.get(transaction_id(id)).unwrap()
    }

    /// Applies a step. Each shard's clock is fixed at the shard's index.
    fn apply(&mut self, world: &mut World, shard: usize, step: Step, keys: Vec<LockName>) -> Answer {
        let key = (world.shards[shard], step, keys);
        let (next, answer) = self.steps.get(&key).copied().unwrap_or_else(|| {
            let mut next = self.states.values[key.0 as usize].clone();
            let owned = self.holdings.values[next.holdings as usize].owned();
            let applied = next.locks.apply_to_keys(key.1.clone(), &key.2, UnixMs(shard as i64), owned);
            for operation in applied.work.into_iter().flat_map(|work| work.operations) {
                let Operation::Put { key, object, .. } = operation else { unreachable!() };
                next.data[usize::from(key[0])] = next.data[usize::from(key[0])].with(object[0].into());
            }
            let result = (self.number(next), applied.answer);
            self.steps.insert(key, result);
            result
        });
        world.shards[shard] = next;
        answer
    }

    pub(super) fn write(&mut self, world: &mut World, shard: usize) {
        self.change(&mut world.shards[shard], |shard| shard.data[0] = shard.data[0].with(PLAIN_WRITER));
        world.serial[0] = world.serial[0].with(PLAIN_WRITER);
    }

    /// Advances the first slot's migration by one stage. The model in `slots` covers the event orders within a stage.
    pub(super) fn migrate(&mut self, world: &mut World, is_taken: bool) {
        let (source, target, id, stage) = (ShardId(0), ShardId(1), MIGRATION, world.migration);
        let (image, names) = (self.facts[world.shards[0] as usize].data, self.names);
        for shard in [0, 1] {
            let before = self.states.values[world.shards[shard] as usize].holdings;
            let after = *self.hand_overs.entry((before, stage, is_taken)).or_insert_with(|| {
                let migration = slots::Migration { id, slots: only(0), generation: 1 };
                let step = match (stage, shard) {
                    (Migration::Planned, 0) => slots::Step::Give { target, migration },
                    (Migration::Planned, _) => slots::Step::Expect { source, slots: migration.slots, generation: 1 },
                    (_, 0) => slots::Step::Close { target, id, is_taken },
                    _ if is_taken => slots::Step::Take { source, id, parts: 0 },
                    _ => slots::Step::Settle { source, id },
                };
                let mut holdings = self.holdings.values[before as usize].clone();
                assert_ne!(holdings.apply(&step, id), slots::Answer::Refused);
                self.holdings.number(holdings)
            });
            self.change(&mut world.shards[shard], |shard| {
                shard.holdings = after;
                if stage == Migration::Planned {
                    (0..COUNT).filter(|&key| names[key].slot() == Slot(0)).for_each(|key| shard.data[key] = image[key]);
                }
            });
        }
        world.migration = if stage == Migration::Planned { Migration::Given } else { Migration::Closed };
    }
}

impl Attempt {
    /// Records a decision to commit, and checks that all decisions use the same time.
    pub(super) fn commit_at(&mut self, time: UnixMs) -> Result<(), Violation> {
        if *self.time.get_or_insert(time) == time { Ok(()) } else { Err(Violation::TwoTimes) }
    }

    pub(super) fn slots_on(&self, shards: Set) -> Set {
        members(shards).map(|shard| self.slots[shard]).sum()
    }

    pub(super) fn has_read(&self, serial: &[Data; COUNT]) -> bool {
        self.reads.iter().zip(serial).all(|(read, data)| read.is_none_or(|read| read == *data))
    }

    fn step(&self, shard: usize, name: Id, request: Request, names: [LockName; COUNT]) -> Step {
        let (id, time) = (transaction_id(name), self.time.unwrap_or_default());
        let slots = || members(self.slots[shard]).map(|key| names[key].slot()).collect();
        let basis = |shard: usize| self.bases[shard].unwrap();
        match request {
            Request::Lock | Request::Queue => Step::Lock { id, slots: slots() },
            Request::Release => Step::Release { id, time, slots: slots() },
            Request::Prepare => {
                let put = |slot| {
                    let (key, object) = (vec![slot as u8], vec![name.client as u8]);
                    Operation::Put { db: Db(0), key, expires_at: None, object }
                };
                let work = Work { operations: members(self.slots[shard]).map(put).collect(), answers: false };
                let shards = members(self.shards).map(|shard| (ShardId(shard as u32), basis(shard))).collect();
                Step::Prepare { id, slots: slots(), basis: basis(shard), shards, work, not_before: time }
            }
            Request::Commit => Step::Commit { id, time },
            Request::Abort => Step::Abort { id },
            Request::Settle => Step::Settle { id, basis: basis(shard) },
            Request::Withdraw => Step::Withdraw { id, basis: basis(shard) },
            Request::ConfirmedAbort => unreachable!("it has two steps"),
            Request::Forget => Step::Forget { id, is_by_leader: false },
            Request::ForgetByLeader => Step::Forget { id, is_by_leader: true },
            Request::Try | Request::Observe | Request::Validate => unreachable!("{request:?} is not logged"),
        }
    }
}

/// One attempt at one shard.
pub(super) struct Place<'a> {
    pub(super) world: &'a mut World,
    pub(super) attempt: &'a mut Attempt,
    pub(super) id: Id,
    pub(super) shard: usize,
}

impl Search {
    /// Executes a request. Requests that are not logged answer `Done` or `No`.
    pub(super) fn execute(&mut self, at: &mut Place<'_>, request: Request) -> Result<Answer, Violation> {
        let (facts, slots) = (self.facts(at.world, at.shard), at.attempt.slots[at.shard]);
        if matches!(request, Request::Try | Request::Observe | Request::Validate) {
            let mut holds = facts.owned & slots == slots;
            if request == Request::Validate {
                holds &= facts.locked & slots == 0 || self.has(Mistake::ReadIgnoresLocks);
                holds &= members(slots).all(|slot| at.attempt.reads[slot] == Some(facts.data[slot]));
            } else {
                members(slots).for_each(|slot| at.attempt.reads[slot] = Some(facts.data[slot]));
            }
            return Ok(if holds { Answer::Done } else { Answer::No });
        }
        let id = transaction_id(at.id);
        if request == Request::ConfirmedAbort {
            let [ask, abort] = confirmed_abort(id, at.attempt.bases[at.shard].unwrap());
            let answer = self.log(at, ask)?;
            return self.log(at, abort).map(|_| answer);
        }
        let mut step = at.attempt.step(at.shard, at.id, request, self.shards.names);
        match (&mut step, self.mistake) {
            (Step::Prepare { basis, .. }, Some(Mistake::EpochIsReadForEachPrepare)) => basis.epoch = facts.epoch,
            (Step::Withdraw { .. }, Some(Mistake::WithdrawsPromisedVote)) => _ = self.execute(at, Request::Abort)?,
            (Step::Prepare { .. }, Some(Mistake::PrepareIgnoresLostLock))
            | (Step::Release { .. }, Some(Mistake::ReleaseIgnoresLostLock)) => _ = self.execute(at, Request::Lock)?,
            _ => {}
        }
        let answer = self.log(at, step)?;
        // A single-shard transaction logs `Prepare` and `Commit` in one entry.
        if request == Request::Prepare
            && at.attempt.shards == 1 << at.shard
            && self.execute(at, Request::Commit)? == Answer::Done
        {
            return Ok(Answer::Committed { time: self.shards.transaction(at.world, at.shard, at.id).time });
        }
        if request == Request::Prepare && self.scenario.clients[at.id.client].way == Way::Pipeline {
            self.log(at, Step::MarkPipeline { id })?;
        }
        Ok(answer)
    }

    pub(super) fn commit_alone(&mut self, at: &mut Place<'_>) -> Result<(), Violation> {
        let &Transaction { id, time, .. } = self.shards.transaction(at.world, at.shard, at.id);
        self.log(at, Step::CommitAlone { id, time }).map(drop)
    }

    /// Applies a step, and checks it against the history of its attempt.
    fn log(&mut self, at: &mut Place<'_>, step: Step) -> Result<Answer, Violation> {
        let (before, bit) = (at.world.shards[at.shard], 1 << at.shard);
        let is_alone = matches!(step, Step::CommitAlone { .. });
        let is_commit = is_alone || matches!(step, Step::Commit { .. });
        let does_nothing = match step {
            Step::Settle { basis: Basis { is_locked, .. }, .. } => {
                self.has(if is_locked { Mistake::NoKeepsTheLocks } else { Mistake::NoKeepsTheEpoch })
            }
            _ => false,
        };
        let keys = if self.scenario.clients[at.id.client].locks_keys { at.attempt.slots[at.shard] } else { 0 };
        let keys = members(keys).map(|key| self.shards.names[key]).collect();
        let answer = self.shards.apply(at.world, at.shard, step, keys);
        if does_nothing {
            at.world.shards[at.shard] = before;
        }
        match answer {
            Answer::No | Answer::Forgotten if at.attempt.bases[at.shard].is_some() => at.attempt.said_no |= bit,
            Answer::Prepared { .. } if at.attempt.said_no & bit != 0 => return Err(Violation::NoIsNotFinal),
            Answer::Done if is_commit => {
                if at.attempt.executed & bit != 0 {
                    return Err(Violation::DoubledWrite);
                }
                if !is_alone {
                    at.attempt.commit_at(self.shards.transaction(at.world, at.shard, at.id).time)?;
                }
                if at.attempt.executed == 0 && !at.attempt.has_read(&at.world.serial) {
                    return Err(Violation::NotSerial);
                }
                let taking_effect = match at.attempt.executed {
                    _ if self.scenario.has_outage => bit,
                    0 => at.attempt.shards,
                    _ => 0,
                };
                for slot in members(at.attempt.slots_on(taking_effect)) {
                    at.world.serial[slot] = at.world.serial[slot].with(at.id.client);
                }
                at.attempt.executed |= bit;
            }
            _ => {}
        }
        Ok(answer)
    }

    /// Models a leader whose timer for an overdue transaction fires.
    pub(super) fn settle(&mut self, at: &mut Place<'_>, asks: Option<usize>, is_late: bool) -> Result<(), Violation> {
        let (shard, own) = (at.shard, self.shards.transaction(at.world, at.shard, at.id));
        let (id, phase, time, shards) = (own.id, own.phase, own.time, own.shards.clone());
        let mut answers = [None; COUNT];
        if let Some((other, answer)) = at.attempt.heard[shard].take() {
            answers[other] = Some(answer);
        }
        if let Some((other, &(_, basis))) = asks.zip(shards.iter().find(|it| Some(it.0.0 as usize) == asks)) {
            let there = &mut Place { world: at.world, attempt: at.attempt, id: at.id, shard: other };
            answers[other] = Some(self.log(there, Step::Settle { id, basis })?);
        }
        let others = shards.iter().map(|(other, _)| other.0 as usize).filter(|other| *other != shard);
        let step = match (phase, self.mistake) {
            (Phase::Prepared, Some(Mistake::TimerAborts)) => Some(Step::Abort { id }),
            (Phase::Prepared, Some(Mistake::LeaderWaitsForTheDriver)) => None,
            (Phase::Committed, Some(Mistake::ForgetsEarly)) => Some(Step::Forget { id, is_by_leader: true }),
            _ => settle(id, phase, time, others.clone().map(|other| answers[other])),
        };
        let Some(step) = step else {
            at.attempt.heard[shard] = asks.filter(|_| others.count() > 1).and_then(|it| Some((it, answers[it]?)));
            return Ok(());
        };
        if let Step::Commit { time, .. } = step {
            at.attempt.commit_at(time)?;
        }
        if !is_late {
            return self.log(at, step).map(drop);
        }
        at.attempt.late[shard] |= match step {
            Step::Commit { .. } => Request::Commit.bit(),
            Step::Abort { .. } => Request::Abort.bit(),
            Step::Forget { is_by_leader: true, .. } => Request::ForgetByLeader.bit(),
            // A `Settle` can arrive at any time anyway.
            Step::Settle { .. } => 0,
            _ => unreachable!("a leader proposes {step:?}"),
        };
        Ok(())
    }
}
