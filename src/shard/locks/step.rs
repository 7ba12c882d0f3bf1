//! The steps of a transaction in a shard's log, and their answers.
//!
//! These types are stored in logs and snapshots and cross the bus, so new variants go at the end.

use crate::codec::{Decode, Encode};
use crate::shard::log_entry::RequestId;
use crate::types::{Db, NodeId, ShardId, Slot, UnixMs};

/// Names one attempt of a transaction. A retry has a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct TransactionId {
    /// The lowest 16 bits of the driver's node, above 48 random bits of its process.
    pub origin: u64,
    /// Counts the attempts of that process.
    pub number: u64,
}

impl TransactionId {
    const RANDOM_BITS: u32 = 48;

    /// An attempt of the process with these random bits, on a node.
    pub fn new(node: NodeId, random: u64, number: u64) -> Self {
        Self { origin: (node.0 << Self::RANDOM_BITS) | (random % (1 << Self::RANDOM_BITS)), number }
    }

    /// Whether it is an attempt of the process with these random bits.
    pub fn is_of_process(self, random: u64) -> bool {
        (self.origin ^ random).trailing_zeros() >= Self::RANDOM_BITS
    }

    /// Whether its driver may be on a node. Now and then two nodes qualify.
    pub fn may_come_from(self, node: NodeId) -> bool {
        (self.origin ^ (node.0 << Self::RANDOM_BITS)) >> Self::RANDOM_BITS == 0
    }
}

/// The condition of a [`Step::Prepare`] on one shard. [`Step::Settle`] makes it false for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Basis {
    /// An epoch that the shard had reached before the first `Prepare` of the transaction was sent.
    pub epoch: u64,
    /// Whether the transaction must hold the slots already. Otherwise they must be free, and the shard still in `epoch`.
    pub is_locked: bool,
}

/// A part of a transaction's work on one shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Operation {
    /// A command whose keys are on this shard. It may be a read if [`Work::answers`].
    Command {
        /// The database.
        db: Db,
        /// The name and the arguments.
        args: Vec<Vec<u8>>,
    },
    /// Replaces a key.
    Put {
        /// The database.
        db: Db,
        /// The key.
        key: Vec<u8>,
        /// Its expiry.
        expires_at: Option<UnixMs>,
        /// Its encoded value.
        object: Vec<u8>,
    },
    /// Since level 6: ends the migrations to this shard, so that a large flush can drop whole databases. The leader adds it,
    /// and it has no reply.
    EndArrivals,
    /// Since level 6: ends a request that may have pushed, so blocked clients are served here. Its reply is empty.
    EndRequest,
    /// Since level 7: all replicas keep the replies to the work, whoever commits it. It has no reply itself.
    KeepReplies {
        /// By which the driver asks for them.
        id: RequestId,
        /// Their protocol.
        is_resp3: bool,
    },
}

impl Operation {
    /// The bytes of its arguments, or of its key and value.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Command { args, .. } => args.iter().map(Vec::len).sum(),
            Self::Put { key, object, .. } => key.len() + object.len(),
            Self::EndArrivals | Self::EndRequest | Self::KeepReplies { .. } => 0,
        }
    }
}

/// What a shard executes when a transaction commits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Work {
    /// The operations, in order.
    pub operations: Vec<Operation>,
    /// Whether they had no trial, so that the commit yields a reply for each and publishes their events itself.
    pub answers: bool,
}

impl Work {
    /// The bytes of all operations.
    pub fn bytes(&self) -> usize {
        self.operations.iter().map(Operation::bytes).sum()
    }
}

/// A step in a shard's log. One whose condition does not hold does nothing, unless its description says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Step {
    /// Adds slots to the locks of a transaction that is not prepared: all or none. Answers `Locked`, `Busy`, `NotOwned` or
    /// `Refused`.
    ///
    /// A driver that names a slot again must read it again, because the lock may have been lost in between.
    Lock {
        /// The transaction.
        id: TransactionId,
        /// The slots.
        slots: Vec<Slot>,
    },
    /// Drops all locks of a transaction that is not prepared. Answers `Done` if it held all of `slots`, else `Refused`.
    Release {
        /// The transaction.
        id: TransactionId,
        /// The transaction's time. The entry is not earlier.
        time: UnixMs,
        /// The slots that it has read.
        slots: Vec<Slot>,
    },
    /// Votes for the commit and keeps the work. Answers `Prepared`, `Busy`, `NotOwned` or `Refused`.
    ///
    /// It is never sent twice, which makes a refusal final.
    Prepare {
        /// The transaction.
        id: TransactionId,
        /// The slots that it reads or writes on this shard.
        slots: Vec<Slot>,
        /// The condition on this shard.
        basis: Basis,
        /// All its shards, this one included, each with the basis of its `Prepare`.
        shards: Vec<(ShardId, Basis)>,
        /// The work on this shard.
        work: Work,
        /// The earliest time at which it may commit.
        not_before: UnixMs,
    },
    /// Yields the work of a prepared transaction and unlocks. Answers `Done`, `Committed` if it had before, or `Refused`.
    Commit {
        /// The transaction.
        id: TransactionId,
        /// The transaction's time.
        time: UnixMs,
    },
    /// Removes a transaction that has not committed. Answers `Done`, or `Committed`.
    Abort {
        /// The transaction.
        id: TransactionId,
    },
    /// Asks for the shard's vote: `Prepared` or `Committed`. Otherwise it drops the transaction's locks, bars its `Prepare`, and
    /// answers `No` or `Forgotten`.
    Settle {
        /// The transaction.
        id: TransactionId,
        /// The basis of its `Prepare` on this shard.
        basis: Basis,
    },
    /// Removes a committed transaction, once all its shards have committed. Answers `Done` or `Refused`.
    Forget {
        /// The transaction.
        id: TransactionId,
        /// Whether a leader proposes it by itself, so that the driver may still ask for the outcome.
        is_by_leader: bool,
    },
    /// Since level 7: follows the `Prepare` of plain pipelines in its entry, and allows the next two steps. Answers `Done` or
    /// `Refused`.
    MarkPipeline {
        /// The transaction.
        id: TransactionId,
    },
    /// Since level 7: like `Settle`, but takes back a pipeline's vote that only its driver knows, and then answers `No`.
    Withdraw {
        /// The transaction.
        id: TransactionId,
        /// The basis of its `Prepare` on this shard.
        basis: Basis,
    },
    /// Since level 7: like `Commit`, for a pipeline whose other votes cannot be learned.
    CommitAlone {
        /// The transaction.
        id: TransactionId,
        /// The time of this shard's vote.
        time: UnixMs,
    },
}

impl Step {
    /// The transaction.
    pub fn id(&self) -> TransactionId {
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
            | Self::CommitAlone { id, .. } => id,
        }
    }
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Answer {
    /// The step has taken effect.
    Done,
    /// The transaction holds the slots.
    Locked {
        /// The latest time at which it took a lock on this shard.
        time: UnixMs,
        /// The shard's epoch.
        epoch: u64,
    },
    /// The shard votes for the commit.
    Prepared {
        /// The latest time at which the transaction took a lock on this shard, or its `not_before` if that is later.
        time: UnixMs,
    },
    /// The shard has committed before this step.
    Committed {
        /// The transaction's time.
        time: UnixMs,
    },
    /// Another transaction holds one of the slots.
    Busy {
        /// The shard's epoch.
        epoch: u64,
    },
    /// The shard does not own one of the slots.
    NotOwned,
    /// Another condition does not hold.
    Refused {
        /// The shard's epoch.
        epoch: u64,
    },
    /// The shard is not prepared and never will be. It has not committed either, unless the driver has told it to forget.
    No,
    /// Like `No`, but the shard may have committed the transaction and forgotten it without the driver's knowledge.
    Forgotten,
    /// Since level 7: the shard has executed its part of a pipeline. Unlike `Committed`, it says nothing about the other votes.
    CommittedAlone {
        /// The time of the shard's vote.
        time: UnixMs,
    },
}
