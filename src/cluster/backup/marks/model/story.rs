//! Scenarios: the logs of two shards, each entry's dependency on the other shard, and the writes as clients see them.
//!
//! The first shard owns slots 0 and 1, the second all others. Faults in migrations and transactions have their own
//! models.

use std::collections::BTreeMap;

use super::{Mistake, Violation};
use crate::shard::locks::{self, Basis, Locks, Operation, TransactionId, Work};
use crate::shard::resolution::{Standing, resolve};
use crate::shard::slots::{self, Holdings, Migration, MigrationId};
use crate::types::{Db, ShardId, Slot, SlotSet, UnixMs};

pub(super) const SHARDS: [ShardId; 2] = [ShardId(1), ShardId(2)];
const TRANSACTION: TransactionId = TransactionId { origin: 1, number: 1 };
const MIGRATION: MigrationId = MigrationId(1, 1);
const BASIS: Basis = Basis { epoch: 0, is_locked: false };
const TRANSACTION_WRITER: u16 = 7;

/// The contents of slots 0 to 2. Each write appends its writer's number to the slot's value as an octal digit.
pub(super) type Data = [u16; 3];
/// A number of entries for each shard.
pub(super) type Counts = [u8; 2];

#[derive(Clone)]
enum Record {
    Write { slot: usize, writer: u16 },
    Locks(locks::Step),
    Slots(slots::Step),
}

pub(super) struct Story {
    pub(super) name: &'static str,
    /// For each shard, its records, each with the number of entries that the other shard must have applied first.
    logs: [Vec<(u8, Record)>; 2],
    /// The writes in serial order: the entry counts at which each takes effect, its slot and its writer.
    writes: Vec<(Counts, usize, u16)>,
}

fn only(slot: u16) -> SlotSet {
    SlotSet::range(Slot(slot), Slot(slot))
}

fn write(slot: usize, writer: u16) -> Record {
    Record::Write { slot, writer }
}

fn prepare(slot: u8) -> Record {
    let operation = Operation::Put { db: Db(0), key: vec![slot], expires_at: None, object: Vec::new() };
    let (work, shards) = (Work { operations: vec![operation], answers: false }, SHARDS.map(|it| (it, BASIS)).to_vec());
    let (slots, not_before) = (vec![Slot(slot.into())], UnixMs(0));
    Record::Locks(locks::Step::Prepare { id: TRANSACTION, slots, basis: BASIS, shards, work, not_before })
}

/// The steps with which slot 0 begins to migrate: on the source, and on the target.
fn give_and_expect() -> (Record, Record) {
    let migration = Migration { id: MIGRATION, slots: only(0), generation: 1 };
    let expect = slots::Step::Expect { source: SHARDS[0], slots: only(0), generation: 1 };
    (Record::Slots(slots::Step::Give { target: SHARDS[1], migration }), Record::Slots(expect))
}

fn part(number: u64) -> Record {
    Record::Slots(slots::Step::Part { source: SHARDS[0], id: MIGRATION, number })
}

fn close(is_taken: bool) -> Record {
    Record::Slots(slots::Step::Close { target: SHARDS[1], id: MIGRATION, is_taken })
}

impl Story {
    /// Each write begins after the previous one was acknowledged.
    pub(super) fn writes() -> Self {
        let logs = [vec![(0, write(0, 1)), (1, write(1, 3))], vec![(1, write(2, 2))]];
        Self { name: "successive writes", logs, writes: vec![([1, 0], 0, 1), ([0, 1], 2, 2), ([2, 0], 1, 3)] }
    }

    pub(super) fn commit() -> Self {
        let commit = Record::Locks(locks::Step::Commit { id: TRANSACTION, time: UnixMs(0) });
        let forget = Record::Locks(locks::Step::Forget { id: TRANSACTION, is_by_leader: false });
        let log = |slot| vec![(0, prepare(slot)), (1, commit.clone()), (2, forget.clone())];
        let mut logs = [log(0), log(2)];
        logs[0].push((0, write(0, 1)));
        let writes = vec![([1, 1], 0, TRANSACTION_WRITER), ([1, 1], 2, TRANSACTION_WRITER), ([4, 0], 0, 1)];
        Self { name: "a transaction that commits", logs, writes }
    }

    pub(super) fn abort() -> Self {
        let abort = Record::Locks(locks::Step::Abort { id: TRANSACTION });
        let settle = Record::Locks(locks::Step::Settle { id: TRANSACTION, basis: BASIS });
        let logs = [vec![(0, prepare(0)), (1, abort)], vec![(1, settle), (0, prepare(2)), (0, write(2, 1))]];
        Self { name: "a transaction that is settled", logs, writes: vec![([0, 3], 2, 1)] }
    }

    /// Slot 0 migrates in two parts, each of which copies one write.
    pub(super) fn migration() -> Self {
        let (give, expect) = give_and_expect();
        let take = Record::Slots(slots::Step::Take { source: SHARDS[0], id: MIGRATION, parts: 2 });
        let cleared = Record::Slots(slots::Step::Cleared { slots: only(0) });
        let logs = [
            vec![(0, write(0, 1)), (0, write(0, 2)), (1, give), (4, close(true)), (0, cleared)],
            vec![(0, expect), (1, part(0)), (2, part(1)), (3, take), (0, write(0, 3))],
        ];
        Self { name: "a migration", logs, writes: vec![([1, 0], 0, 1), ([2, 0], 0, 2), ([0, 5], 0, 3)] }
    }

    pub(super) fn declined_migration() -> Self {
        let (give, expect) = give_and_expect();
        let settle = Record::Slots(slots::Step::Settle { source: SHARDS[0], id: MIGRATION });
        let logs = [
            vec![(0, write(0, 1)), (1, give), (3, close(false)), (0, write(0, 2))],
            vec![(0, expect), (1, part(0)), (2, settle)],
        ];
        Self { name: "a declined migration", logs, writes: vec![([1, 0], 0, 1), ([4, 0], 0, 2)] }
    }

    pub(super) fn may_apply(&self, side: usize, applied: Counts) -> bool {
        self.logs[side].get(usize::from(applied[side])).is_some_and(|(waits, _)| applied[1 - side] >= *waits)
    }

    /// Returns a bit for each write that has taken effect.
    pub(super) fn written(&self, applied: Counts) -> u8 {
        let counts = |from: &Counts| applied[0] >= from[0] && applied[1] >= from[1];
        self.writes.iter().enumerate().map(|(bit, (from, ..))| u8::from(counts(from)) << bit).sum()
    }

    /// Returns the data as clients see it after the writes in `written`.
    pub(super) fn data(&self, written: u8) -> Data {
        let mut data = Data::default();
        for (_, (_, slot, writer)) in self.writes.iter().enumerate().filter(|(bit, _)| written >> bit & 1 == 1) {
            data[*slot] = data[*slot] * 8 + writer;
        }
        data
    }

    /// Replays both logs up to a mark, then resolves open transactions and migrations as a restore would.
    pub(super) fn restore(&self, mark: Counts, mistake: Option<Mistake>) -> Result<Data, Violation> {
        let owned = [SlotSet::range(Slot(0), Slot(1)), SlotSet::range(Slot(2), Slot(16383))];
        let mut shards = [0, 1].map(|side| {
            let holdings = Holdings::new(SHARDS[side], owned[side].clone());
            let mut shard = Shard { holdings, locks: Locks::default(), data: Data::default() };
            self.logs[side][..usize::from(mark[side])].iter().for_each(|(_, record)| shard.apply(record));
            shard
        });
        let standings = shards.iter().map(|shard| Standing::new(&shard.holdings, &shard.locks, true));
        let standings: BTreeMap<_, _> = SHARDS.into_iter().zip(standings).collect();
        let shares = resolve(&standings).map_err(|_| Violation::SlotWithoutSource)?;
        let mut data = [None; 3];
        for (shard, mut share) in shards.iter_mut().zip(shares.into_values()) {
            match mistake {
                Some(Mistake::GivenSlotsLeftOut) => share.slots = shard.holdings.owned().clone(),
                Some(Mistake::PreparedAlwaysDropped) => share.commits.clear(),
                _ => {}
            }
            for (id, time) in share.commits {
                shard.apply(&Record::Locks(locks::Step::Commit { id, time }));
            }
            for slot in (0..3).filter(|slot| share.slots.contains(Slot(*slot))).map(usize::from) {
                assert!(data[slot].replace(shard.data[slot]).is_none(), "slot {slot} has two sources");
            }
        }
        let [Some(first), Some(second), Some(third)] = data else { return Err(Violation::SlotWithoutSource) };
        Ok([first, second, third])
    }
}

struct Shard {
    holdings: Holdings,
    locks: Locks,
    data: Data,
}

impl Shard {
    fn write(&mut self, slot: usize, writer: u16) {
        self.data[slot] = self.data[slot] * 8 + writer;
    }

    fn apply(&mut self, record: &Record) {
        match record {
            &Record::Write { slot, writer } => {
                assert!(self.holdings.owned().contains(Slot(slot as u16)) && !self.locks.is_locked(Slot(slot as u16)));
                self.write(slot, writer);
            }
            Record::Locks(step) => {
                let applied = self.locks.apply(step.clone(), UnixMs(0), self.holdings.owned());
                for operation in applied.work.into_iter().flat_map(|work| work.operations) {
                    let Operation::Put { key, .. } = operation else { unreachable!() };
                    self.write(key[0].into(), TRANSACTION_WRITER);
                }
            }
            Record::Slots(step) => {
                assert_ne!(self.holdings.apply(step, MIGRATION), slots::Answer::Refused);
                match step {
                    slots::Step::Part { number, .. } => self.write(0, *number as u16 + 1),
                    slots::Step::Cleared { .. } => self.data[0] = 0,
                    _ => {}
                }
            }
        }
    }
}
