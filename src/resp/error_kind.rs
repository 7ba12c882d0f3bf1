//! Classifies an error reply that has arrived from a shard, another node or another server.
//!
//! RESP carries an error only as text. This module classifies that text by its code and, for some errors, by a prefix,
//! a word or the whole text. None of these may change: released versions send and match them, and
//! `docs/reference/errors.md` promises codes and prefixes to clients.

use super::ReplyReader;

pub(crate) const NO_LEADER: &str = "CLUSTERDOWN The shard has no leader now; the command was not executed";
pub(crate) const REPLY_TOO_LONG: &str = "ERR the command was executed, but its reply is too long to be sent by the shard's leader \
    to the node that you are connected to; ask for less, or ask the leader";
/// The error that replaces the replies of executed commands if they exceed the client's output buffer limit.
pub(crate) const REPLIES_OVER_LIMIT: &str =
    "ERR the replies are longer than client-output-buffer-limit allows; the commands were executed all the same";
/// The prefix of the error for a write that only some shards executed.
pub(crate) const IN_PART: &str = "ERR executed in part";
pub(crate) const OUTCOME_UNKNOWN: &str = "ERR outcome unknown";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorKind {
    /// No command of the batch was executed, because its shard has no leader.
    NoLeader,
    /// Any other `CLUSTERDOWN`, or `TRYAGAIN`.
    Unavailable,
    Loading,
    Moved,
    Ask,
    CrossSlot,
    NoAuth,
    NoPermission,
    WrongType,
    OutcomeUnknown,
    /// A `MISCONF` for a command whose outcome is unknown, because disk space or file descriptors ran out.
    InterruptedByDisk,
    ExecutedInPart,
    /// The command was executed, and the error replaces its reply.
    ReplyTooLong,
    Generic,
    OtherCode,
}

impl ErrorKind {
    pub(crate) fn of(error: &str) -> Self {
        match error.split([' ', '\r']).next().unwrap_or_default() {
            _ if error.trim_end() == NO_LEADER => Self::NoLeader,
            "CLUSTERDOWN" | "TRYAGAIN" => Self::Unavailable,
            "LOADING" => Self::Loading,
            "MOVED" => Self::Moved,
            "ASK" => Self::Ask,
            "CROSSSLOT" => Self::CrossSlot,
            "NOAUTH" => Self::NoAuth,
            "NOPERM" => Self::NoPermission,
            "WRONGTYPE" => Self::WrongType,
            "MISCONF" if error.contains("outcome") => Self::InterruptedByDisk,
            "ERR" if error.starts_with(OUTCOME_UNKNOWN) => Self::OutcomeUnknown,
            "ERR" if error.starts_with(IN_PART) => Self::ExecutedInPart,
            "ERR" if error.starts_with(REPLY_TOO_LONG) || error.starts_with(REPLIES_OVER_LIMIT) => Self::ReplyTooLong,
            "ERR" => Self::Generic,
            _ => Self::OtherCode,
        }
    }

    /// Returns `None` if the encoded reply is not an error.
    pub(crate) fn of_reply(reply: &[u8]) -> Option<Self> {
        ReplyReader::new(reply).error().map(|error| Self::of(&String::from_utf8_lossy(error)))
    }

    /// Returns whether the command was not executed, and may succeed once the cluster has recovered.
    pub(crate) fn is_unavailable(self) -> bool {
        matches!(self, Self::NoLeader | Self::Unavailable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_code_and_the_documented_prefixes_count() {
        for (error, kind) in [
            (NO_LEADER, ErrorKind::NoLeader),
            ("TRYAGAIN later", ErrorKind::Unavailable),
            ("ERR outcome unknown: the leader was lost", ErrorKind::OutcomeUnknown),
            (REPLY_TOO_LONG, ErrorKind::ReplyTooLong),
            ("ERR no such key 'outcome unknown'", ErrorKind::Generic),
            ("ASKING for trouble", ErrorKind::OtherCode),
        ] {
            assert_eq!(ErrorKind::of_reply(format!("-{error}\r\n").as_bytes()), Some(kind));
        }
    }
}
