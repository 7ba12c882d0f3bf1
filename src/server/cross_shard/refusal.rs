//! The errors with which a request across shards is refused. Nothing of the request is written.

use std::time::Duration;

use crate::cluster::participants::PAUSED;
use crate::shard::locks::REPLIES_TOO_LONG;

const ADVICE: &str = "nothing was written. Give the keys a common hash tag, or raise the limit";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "ERR the transaction across shards exceeds cross-shard-max-bytes ({0}), which is capped at an eighth of the \
         memory; {ADVICE}"
    )]
    TooLarge(u64),
    #[error("ERR the transaction across shards exceeds cross-shard-max-ms ({}); {ADVICE}", .0.as_millis())]
    TooSlow(Duration),
    #[error("ERR a shard's part of the transaction is too large for one log entry; it was not executed")]
    EntryTooLarge,
    /// The driver's own reply exceeds the client's limit.
    #[error("ERR the reply is longer than client-output-buffer-limit allows; nothing was written")]
    ReplyTooLong,
    /// A shard's replies exceed their share of `client-output-buffer-limit` or, in a script, twice `script-max-memory`.
    #[error("{REPLIES_TOO_LONG}")]
    ShardRepliesTooLong,
    #[error("ERR Script killed by user with SCRIPT KILL...")]
    Killed,
    #[error("LOADING the index is still being built; nothing was written")]
    IndexUnbuilt,
    #[error("{PAUSED}")]
    Paused,
    /// An error reply that is only passed on to the client.
    #[error("{0}")]
    Other(String),
}

impl Refusal {
    /// Decodes a shard's refusal, which the bus carries as the text of an error reply.
    pub(super) fn of_shard(reply: String) -> Self {
        match &reply[..] {
            REPLIES_TOO_LONG => Self::ShardRepliesTooLong,
            PAUSED => Self::Paused,
            _ => Self::Other(reply),
        }
    }

    /// Returns whether the request exceeds `cross-shard-max-ms` or `cross-shard-max-bytes`.
    pub(super) fn is_over_setting(&self) -> bool {
        matches!(self, Self::TooLarge(_) | Self::TooSlow(_))
    }

    /// Returns whether the exceeded limit is one that all members of a group share.
    pub(super) fn is_shared_limit(&self) -> bool {
        self.is_over_setting() || matches!(self, Self::ReplyTooLong | Self::ShardRepliesTooLong)
    }
}
