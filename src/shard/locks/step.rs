//! The steps of a transaction in a shard's log, and their answers.
//!
//! These types are stored in logs and snapshots and sent over the bus, so new variants must go at the end.

use super::names::LockName;
use crate::codec::{Decode, Encode};
use crate::shard::log_entry::RequestId;
use crate::types::{Db, NodeId, ShardId, Slot, UnixMs};

/// Identifies one attempt of a transaction. A retry gets a new ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub(crate) struct TransactionId {
    /// The low 16 bits of the driver's node ID, followed by 48 random bits that identify its process.
    pub(crate) origin: u64,
    /// Increases with each attempt of that process. Since level 8 it approximates the start time, in microseconds.
    pub(crate) number: u64,
}

impl TransactionId {
    const RANDOM_BITS: u32 = 48;

    pub(crate) fn rank(self) -> Rank {
        Rank { number: self.number, origin: self.origin }
    }

    /// `random` identifies the driver's process.
    pub(crate) fn new(node: NodeId, random: u64, number: u64) -> Self {
        Self { origin: (node.0 << Self::RANDOM_BITS) | (random % (1 << Self::RANDOM_BITS)), number }
    }

    /// Returns whether the attempt comes from the process identified by `random`.
    pub(crate) fn is_of_process(self, random: u64) -> bool {
        (self.origin ^ random).trailing_zeros() >= Self::RANDOM_BITS
    }

    /// Returns whether the driver may be on `node`. Only 16 bits are compared, so several nodes can match.
    pub(crate) fn may_come_from(self, node: NodeId) -> bool {
        (self.origin ^ (node.0 << Self::RANDOM_BITS)) >> Self::RANDOM_BITS == 0
    }
}

/// Decides which of two transactions may wait for the other: the one with the higher rank, which began later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    pub(crate) number: u64,
    origin: u64,
}

impl Rank {
    pub(crate) const LOWEST: Self = Self { number: 0, origin: 0 };
    /// The rank of a request that may wait for any transaction. No ranked transaction may wait for such a request.
    pub(crate) const UNRANKED: Self = Self { number: u64::MAX, origin: u64::MAX };
}

/// The precondition of a [`Step::Prepare`] on one shard. [`Step::Settle`] makes it permanently false.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub(crate) struct Basis {
    /// An epoch that the shard had reached before the transaction's first `Prepare` was sent.
    pub(crate) epoch: u64,
    /// Whether the transaction must already hold the locks. If not, they must be free and the shard still in `epoch`.
    pub(crate) is_locked: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) enum Operation {
    /// A command whose keys are on this shard. It may be a read if [`Work::answers`] is set.
    Command {
        db: Db,
        /// The command's name, followed by its arguments.
        args: Vec<Vec<u8>>,
    },
    /// Replaces a key with an encoded value.
    Put { db: Db, key: Vec<u8>, expires_at: Option<UnixMs>, object: Vec<u8> },
    /// Since level 6: aborts the migrations to this shard, so that a large flush can drop whole databases. The leader
    /// adds this operation, and it has no reply.
    EndArrivals,
    /// Since level 6: marks the end of a request that may have pushed elements, so that blocked clients are served at
    /// this point. Its reply is empty.
    EndRequest,
    /// Since level 7: all replicas keep the work's replies, whether the driver or a leader commits it. Has no reply.
    KeepReplies {
        /// The ID under which the driver can query the replies.
        id: RequestId,
        is_resp3: bool,
    },
}

impl Operation {
    /// Returns the size of the arguments, or of the key and value.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Command { args, .. } => args.iter().map(Vec::len).sum(),
            Self::Put { key, object, .. } => key.len() + object.len(),
            Self::EndArrivals | Self::EndRequest | Self::KeepReplies { .. } => 0,
        }
    }
}

/// The operations that a shard executes when a transaction commits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) struct Work {
    pub(crate) operations: Vec<Operation>,
    /// Set if there was no trial, so the commit must produce each operation's reply and publish its events.
    pub(crate) answers: bool,
}

impl Work {
    pub(crate) fn bytes(&self) -> usize {
        self.operations.iter().map(Operation::bytes).sum()
    }
}

/// A step in a shard's log. If its precondition fails, a step is a no-op unless stated otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) enum Step {
    /// Adds slots to an unprepared transaction's locks, either all or none. Answers `Locked`, `Busy`, `NotOwned` or
    /// `Refused`.
    ///
    /// A driver that locks a slot again must also read it again, because the lock may have been lost in between.
    Lock { id: TransactionId, slots: Vec<Slot> },
    /// Drops all locks of an unprepared transaction. Answers `Done` if it held all of `slots`, otherwise `Refused`.
    Release {
        id: TransactionId,
        /// The transaction's time. The entry's time is no earlier than this.
        time: UnixMs,
        /// The slots that the transaction has read.
        slots: Vec<Slot>,
    },
    /// Votes to commit and stores the work. Answers `Prepared`, `Busy`, `NotOwned` or `Refused`.
    ///
    /// This step is never resent once it may have been logged, so a refusal is final.
    Prepare {
        id: TransactionId,
        /// The slots that the transaction reads or writes on this shard.
        slots: Vec<Slot>,
        basis: Basis,
        /// All the transaction's shards, including this one, each with the basis of its `Prepare`.
        shards: Vec<(ShardId, Basis)>,
        work: Work,
        /// The earliest allowed commit time.
        not_before: UnixMs,
    },
    /// Executes the prepared work and frees its locks. Answers `Done` or `Refused`, or `Committed` or `CommittedAlone`
    /// if the work was already executed.
    Commit { id: TransactionId, time: UnixMs },
    /// Removes an uncommitted transaction. Answers `Done`, or `Committed` or `CommittedAlone` if it is too late.
    Abort { id: TransactionId },
    /// Queries the shard's vote: `Prepared`, `Committed` or `CommittedAlone`. A pipeline's vote then can no longer be
    /// withdrawn. If the shard has not voted, this drops the transaction's locks, rules out a later `Prepare`, and
    /// answers `No` or `Forgotten`.
    Settle {
        id: TransactionId,
        /// The basis of the transaction's `Prepare` on this shard.
        basis: Basis,
    },
    /// Removes a committed transaction's record after all its shards have finished it. Answers `Done` or `Refused`.
    Forget {
        id: TransactionId,
        /// Set if a leader proposes this on its own initiative, in which case the driver may still query the outcome.
        is_by_leader: bool,
    },
    /// Since level 7: follows a plain pipeline's `Prepare` in the same entry, and enables `Withdraw` and `CommitAlone`.
    /// Answers `Done` or `Refused`.
    MarkPipeline { id: TransactionId },
    /// Since level 7: like `Settle`, but revokes a pipeline's vote that only its driver has seen, and answers `No`.
    Withdraw {
        id: TransactionId,
        /// The basis of the transaction's `Prepare` on this shard.
        basis: Basis,
    },
    /// Since level 7: like `Commit`, for a pipeline whose other shards' votes cannot be obtained.
    CommitAlone {
        id: TransactionId,
        /// The time of this shard's vote.
        time: UnixMs,
    },
    /// Since level 8: an optional last step of a call or record. The `Lock`, `Prepare` or `Release` before it applies
    /// to these lock names instead of to whole slots. It has no answer.
    Keys { id: TransactionId, names: Vec<LockName> },
}

impl Step {
    pub(crate) fn id(&self) -> TransactionId {
        match *self {
            Self::Lock { id, .. }
            | Self::Release { id, .. }
            | Self::Prepare { id, .. }
            | Self::Commit { id, .. }
            | Self::Abort { id }
            | Self::Settle { id, .. }
            | Self::Forget { id, .. }
            | Self::MarkPipeline { id }
            | Self::Withdraw { id, .. }
            | Self::CommitAlone { id, .. }
            | Self::Keys { id, .. } => id,
        }
    }

    /// Removes a final [`Step::Keys`], and returns its names.
    pub(crate) fn take_keys(steps: &mut Vec<Self>) -> Vec<LockName> {
        match steps.pop_if(|step| matches!(step, Self::Keys { .. })) {
            Some(Self::Keys { names, .. }) => names,
            _ => Vec::new(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub(crate) enum Answer {
    Done,
    Locked {
        /// The time of the transaction's latest lock on this shard.
        time: UnixMs,
        epoch: u64,
    },
    /// The shard votes to commit.
    Prepared {
        /// The time of the transaction's latest lock on this shard, or its `not_before` if that is later.
        time: UnixMs,
    },
    /// The shard had already committed the transaction.
    Committed {
        time: UnixMs,
    },
    /// Another transaction holds a conflicting lock.
    Busy {
        epoch: u64,
    },
    /// The shard does not own one of the slots.
    NotOwned,
    /// Some other precondition failed.
    Refused {
        epoch: u64,
    },
    /// The shard will never vote for the transaction. It has not committed it either, unless the driver sent `Forget`.
    No,
    /// Like `No`, but the shard may have committed the transaction and forgotten it without the driver's knowledge.
    Forgotten,
    /// Since level 7: the shard has executed its part of a pipeline, whether or not the other shards have voted.
    CommittedAlone {
        /// The time of the shard's vote.
        time: UnixMs,
    },
}
