//! The states and events of the model.

use std::hash::Hash;

use hashbrown::HashMap;

use super::super::step::{Answer, Basis};
use crate::types::UnixMs;

/// The maximum number of shards, slots and clients.
pub(super) const COUNT: usize = 3;
pub(super) const ATTEMPTS: usize = 2;
/// The writer ID of non-transactional writes. Each client uses its index.
pub(super) const PLAIN_WRITER: usize = COUNT;

/// A set of shards or slots, as bits.
pub(super) type Set = u8;

pub(super) fn members(set: Set) -> impl Iterator<Item = usize> + Clone {
    const MEMBERS: [&[usize]; 1 << COUNT] = [&[], &[0], &[1], &[0, 1], &[2], &[0, 2], &[1, 2], &[0, 1, 2]];
    MEMBERS[usize::from(set)].iter().copied()
}

/// The writers of a slot in order, as octal digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Data(u16);

impl Data {
    pub(super) fn with(self, writer: usize) -> Self {
        Self(self.0 * 8 + writer as u16 + 1)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// Writes without reading, and locks after a conflict.
    Direct,
    /// Locks, reads and writes.
    Locked,
    /// Like `Direct`, but it withdraws its votes after a timeout, and retries only the parts whose abort is confirmed.
    Pipeline,
    LockedRead,
    ValidatedRead,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) way: Way,
    pub(super) slots: Set,
    pub(super) attempts: usize,
    /// Whether the client's requests can time out, its driver can crash, and leaders can settle its transactions.
    pub(super) has_faults: bool,
    /// Whether it locks keys instead of slots, so that its direct `Prepare` may wait.
    pub(super) locks_keys: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Scenario {
    pub(super) clients: &'static [Plan],
    /// The maximum number of non-transactional writes to the first slot.
    pub(super) writes: u8,
    /// Whether the first slot may migrate to the second shard.
    pub(super) migrates: bool,
    /// Whether shards may commit pipelines alone. Each slot then has its own serial order.
    pub(super) has_outage: bool,
    /// Whether the third key is in the first slot.
    pub(super) shares_slot: bool,
}

/// An injected bug that the search must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mistake {
    TimerAborts,
    ForgetsEarly,
    NoKeepsTheEpoch,
    NoKeepsTheLocks,
    EpochIsReadForEachPrepare,
    PrepareIsRepeated,
    PrepareIgnoresLostLock,
    ReleaseIgnoresLostLock,
    RetriesAfterForgotten,
    WaitsWithHigherShard,
    PrepareWaitsForAnyone,
    GiveIgnoresLocks,
    WriteIgnoresLocks,
    ReadIgnoresLocks,
    LeaderWaitsForTheDriver,
    AnswersBeforeTheVotes,
    WithdrawsPromisedVote,
    CountsWithdrawnVote,
    RepeatsUnconfirmedPart,
    LoneCommitDecides,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Violation {
    /// One shard has committed or the client has its reply, but another shard has neither committed nor kept its locks.
    PartialCommit,
    LockedSlotChanged,
    NoIsNotFinal,
    /// A client's reads differ from the data at its position in the serial order.
    NotSerial,
    /// A slot's data differs from the serial order.
    WrongData,
    DoubledWrite,
    /// The client was told of a success that not all shards applied, or of a failure although something was written.
    WrongReply,
    TwoTimes,
    /// Two drivers wait for each other until a timeout.
    Deadlock,
    StuckLocks,
}

/// A request to a shard. The arguments are stored in its `Attempt`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Request {
    Lock,
    /// A `Lock` that waits until its slots are free.
    Queue,
    Release,
    Prepare,
    Commit,
    Abort,
    Settle,
    Forget,
    ForgetByLeader,
    Withdraw,
    ConfirmedAbort,
    /// A trial's read, which ignores locks.
    Try,
    Observe,
    Validate,
}

impl Request {
    /// The requests that can be stored in [`Attempt::late`].
    pub(super) const LATE: [Self; 8] = [
        Self::Lock,
        Self::Release,
        Self::Prepare,
        Self::Commit,
        Self::Abort,
        Self::Forget,
        Self::ForgetByLeader,
        Self::Withdraw,
    ];

    pub(super) fn bit(self) -> u16 {
        1 << self as u16
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Id {
    pub(super) client: usize,
    pub(super) number: usize,
}

/// The arguments of an attempt's requests, and its history for the invariant checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Attempt {
    pub(super) shards: Set,
    /// Indexed by shard.
    pub(super) slots: [Set; COUNT],
    /// Indexed by shard; set once `Prepare` is sent.
    pub(super) bases: [Option<Basis>; COUNT],
    /// Indexed by slot.
    pub(super) reads: [Option<Data>; COUNT],
    /// The commit time: that of the latest lock for a driver that locks first, or else of the first decision to commit.
    pub(super) time: Option<UnixMs>,
    /// For each shard, a bit set of the requests in flight whose responses are no longer awaited.
    pub(super) late: [u16; COUNT],
    /// For each shard, another shard's answer that its leader has received but could not yet decide on.
    pub(super) heard: [Option<(usize, Answer)>; COUNT],
    pub(super) executed: Set,
    pub(super) said_no: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    #[default]
    Idle,
    Locking,
    Reading,
    /// A reader is validating its reads. If validation succeeds, they must match the serial order.
    Confirming {
        is_serial: bool,
    },
    Preparing,
    Withdrawing,
    Aborting,
    Committing,
    Succeeded,
    Failed,
    Unknown,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Client {
    pub(super) stage: Stage,
    pub(super) number: usize,
    pub(super) met_conflict: bool,
    /// The pipeline's slots for which an unknown outcome was reported.
    pub(super) unknown: Set,
    /// Indexed by shard.
    pub(super) awaited: [Option<Request>; COUNT],
    /// Indexed by shard; reset with each stage, except from `Locking` to `Reading`.
    pub(super) answers: [Option<Answer>; COUNT],
    pub(super) attempts: [Attempt; ATTEMPTS],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Migration {
    #[default]
    Planned,
    Given,
    Closed,
}

/// A global state. Shard and client states are large and few, so they are interned and stored as numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) shards: [u32; COUNT],
    pub(super) clients: [u32; COUNT],
    /// For each slot, the data that the serial order has produced so far.
    pub(super) serial: [Data; COUNT],
    pub(super) writes: u8,
    pub(super) migration: Migration,
}

/// An event that affects one attempt at one shard.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// The awaited request is executed and answered.
    Answer,
    TimeOut,
    /// A request arrives whose response is no longer awaited.
    Late(Request),
    CommitAlone,
    /// The leader acts on an overdue transaction, after querying the shard `asks` if that is set.
    Settle {
        asks: Option<usize>,
        is_late: bool,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Begin(usize),
    At(usize, Id, Action),
    Write(usize),
    Give,
    Close { is_taken: bool },
}

pub(super) struct Numbered<T> {
    pub(super) values: Vec<T>,
    numbers: HashMap<T, u32>,
}

impl<T: Clone + Eq + Hash> Numbered<T> {
    pub(super) fn new() -> Self {
        Self { values: Vec::new(), numbers: HashMap::new() }
    }

    pub(super) fn number(&mut self, value: T) -> u32 {
        *self.numbers.entry(value).or_insert_with_key(|value| {
            self.values.push(value.clone());
            self.values.len() as u32 - 1
        })
    }
}
