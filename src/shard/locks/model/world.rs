//! The states and events of the model.

use std::hash::Hash;

use hashbrown::HashMap;

use super::super::step::{Answer, Basis};
use crate::types::UnixMs;

/// The number of shards, of slots, and of clients at most.
pub(super) const COUNT: usize = 3;
/// The attempts of a client at most.
pub(super) const ATTEMPTS: usize = 2;
/// The writer of plain writes. A client writes its index.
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
    /// Like `Direct`, but it withdraws its votes after a timeout, and repeats only confirmed aborts.
    Pipeline,
    LockedRead,
    ValidatedRead,
}

/// What a client wants.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) way: Way,
    pub(super) slots: Set,
    pub(super) attempts: usize,
    /// Whether its requests time out, its driver dies, and leaders settle its transactions.
    pub(super) has_faults: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Scenario {
    pub(super) clients: &'static [Plan],
    /// The number of plain writes to the first slot.
    pub(super) writes: u8,
    /// Whether the first slot may migrate to the second shard.
    pub(super) migrates: bool,
    /// Whether shards commit pipelines alone. Each slot then has a serial order of its own.
    pub(super) has_outage: bool,
}

/// A mistake that the search has to find.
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
    /// A shard has committed or the client is answered, and a shard has neither committed nor holds the slots.
    PartialCommit,
    LockedSlotChanged,
    NoIsNotFinal,
    /// A client has read something else than the serial order has at its place.
    NotSerial,
    /// A slot differs from the serial order.
    WrongData,
    DoubledWrite,
    /// The client heard of a success that is not applied everywhere, or of a failure that has written.
    WrongReply,
    TwoTimes,
    /// Two drivers wait for each other, until a timer fires.
    Deadlock,
    StuckLocks,
}

/// A request to a shard. Its attempt has the arguments.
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
    /// The read of a trial, which does not look at locks.
    Try,
    Observe,
    Validate,
}

impl Request {
    /// Those that are kept in [`Attempt::late`].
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

/// Names an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Id {
    pub(super) client: usize,
    pub(super) number: usize,
}

/// The arguments of an attempt's requests, and what the checks remember of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Attempt {
    pub(super) shards: Set,
    /// By shard.
    pub(super) slots: [Set; COUNT],
    /// By shard, once `Prepare` is sent.
    pub(super) bases: [Option<Basis>; COUNT],
    /// By slot.
    pub(super) reads: [Option<Data>; COUNT],
    /// The time of the first decision to commit.
    pub(super) time: Option<UnixMs>,
    /// By shard, the requests in flight whose responses nobody awaits.
    pub(super) late: [u16; COUNT],
    /// By shard, the answer of another shard with which its leader could not decide yet.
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
    /// A reader asks whether its reads count. They have to be those of the serial order if so.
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

/// A client with its driver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Client {
    pub(super) stage: Stage,
    /// Its current attempt.
    pub(super) number: usize,
    pub(super) met_conflict: bool,
    /// The slots of a pipeline whose outcome it has reported as unknown.
    pub(super) unknown: Set,
    /// By shard.
    pub(super) awaited: [Option<Request>; COUNT],
    /// By shard, in this stage.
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

/// Shards and clients are large and few, so a world has only their numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) shards: [u32; COUNT],
    pub(super) clients: [u32; COUNT],
    /// By slot, the data after the serial order so far.
    pub(super) serial: [Data; COUNT],
    pub(super) writes: u8,
    pub(super) migration: Migration,
}

/// Something that happens to an attempt at a shard.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// The awaited request is executed and answered.
    Answer,
    TimeOut,
    /// A request arrives whose answer nobody awaits.
    Late(Request),
    CommitAlone,
    /// The leader acts on an overdue transaction, after the answer of another shard if it has one.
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

/// Gives each distinct value a number.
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
