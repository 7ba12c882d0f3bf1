//! Messages about one attempt to execute a write. They are sent between nodes, so new variants must go at the end.

use crate::codec::{Decode, Encode};
use crate::pubsub::Channels;
use crate::shard::log_entry::RequestId;
use crate::types::{LogIndex, NodeId};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Position {
    pub(crate) term: u64,
    /// The index of a committed entry.
    pub(crate) index: LogIndex,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Attempt {
    pub(crate) id: RequestId,
    /// The attempt can be logged only in this term, and after this index.
    pub(crate) sent_at: Position,
    /// Whether the client is on a different node than the leader.
    pub(crate) is_forwarded: bool,
}

/// The outcome of an attempt that can no longer be logged.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Fate {
    Executed {
        /// The replies up to the last request that writes. Requests that were returned unexecuted have none.
        replies: Vec<Vec<u8>>,
        /// The channels of the attempt's pub/sub messages, or `None` if the responding replica published them.
        unsent: Option<Channels>,
    },
    /// The attempt was not executed and never will be.
    NotExecuted,
    /// The outcome table may lack the attempt's entry, or the replies were not kept or have been overwritten.
    Unknown,
}

#[derive(Debug, Encode, Decode)]
pub(crate) enum Resolution {
    /// The attempt can no longer be logged, so its outcome is final.
    Fenced(Fate),
    /// The leader is still executing the attempt.
    Running,
    /// This replica is not the leader, or could not confirm that it is. Contains the leader, if another one is known.
    NotLeader(Option<NodeId>),
}
