//! What nodes tell each other about an attempt. These types cross the bus, so new variants go at the end.

use crate::codec::{Decode, Encode};
use crate::pubsub::Channels;
use crate::shard::log_entry::RequestId;
use crate::types::{LogIndex, NodeId};

/// A point in a shard's history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Position {
    /// The leader's term.
    pub term: u64,
    /// A committed entry.
    pub index: LogIndex,
}

/// One attempt to have a write executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Attempt {
    /// Its ID.
    pub id: RequestId,
    /// It can be logged only in this term, and behind this entry.
    pub sent_at: Position,
    /// Its client is on another node than the leader.
    pub is_forwarded: bool,
}

/// What became of an attempt that can no longer be logged.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Fate {
    /// It was executed.
    Executed {
        /// The replies up to the last request that writes. There are fewer if some were handed back.
        replies: Vec<Vec<u8>>,
        /// The channels of its messages, unless the answering replica is the one that published them.
        unsent: Option<Channels>,
    },
    /// It was not executed, and never will be.
    NotExecuted,
    /// The table does not reach back far enough, or the replies were too long.
    Unknown,
}

/// The answer to a question about an attempt.
#[derive(Debug, Encode, Decode)]
pub enum Resolution {
    /// The attempt is over.
    Fenced(Fate),
    /// The leader is still executing it.
    Running,
    /// This replica does not lead. Who does, if known.
    NotLeader(Option<NodeId>),
}
