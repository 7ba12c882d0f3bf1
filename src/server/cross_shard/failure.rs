//! The reasons why an attempt ends without a commit, and their errors for clients.

use std::borrow::Cow;

use super::refusal::Refusal;
use crate::cluster::node::errors::{NO_LEADER, STILL_MIGRATING};
use crate::shard::locks::{Response, SLOTS_LOCKED};
use crate::shard::{CLIENT_LEFT, Moved, Probe};
use crate::types::{ShardId, Slot};

pub(super) const UNDECIDED: &str = "ERR outcome unknown: a shard of the transaction has not answered; the transaction \
    may or may not be executed, but not in part";
pub(super) const INTERRUPTED: &str = "ERR outcome unknown: the transaction was interrupted by an internal error or a \
    shutdown; it may or may not be executed, but not in part";
pub(super) const REPLY_LOST: &str =
    "ERR outcome unknown: the transaction across shards was committed, but a shard's reply was lost";
pub(super) const ENDING: &str = "TRYAGAIN the server is shutting down; the command was not executed";
const LOCKS_LOST_ERROR: &str = "TRYAGAIN the transaction kept losing its locks, to changes of leader or because a step took \
    longer than two seconds or twice cross-shard-max-ms; the command was not executed";

/// A large key and its new name are on different shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NeedsMigration {
    /// The slot of one of the two names, which is to migrate to the shard of the other.
    pub(super) moving: Slot,
    pub(super) staying: Slot,
    pub(super) bytes: u64,
}

/// Why an attempt failed. Except after `Stalled` and `Unknown`, nothing is or will be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// Another transaction holds a lock, or a key that was read without locks has changed.
    Conflict,
    /// The attempt is no longer valid: for example, it has lost a lock or a trial's state, or used a stale lock epoch.
    Void,
    /// A shard does not own some of the slots, or has been deleted.
    Moved(Moved),
    /// A shard's leader was not found, or did not respond.
    NoLeader(ShardId),
    /// The run must be repeated with these slots locked too, or with all slots if `None`. A read without locks instead
    /// starts over with locks on its declared keys or slots.
    NeedsMoreLocks(Option<Vec<Slot>>),
    /// An error that is not attributed to one member. A batch of several members is then usually retried one by one.
    Refused(Refusal),
    /// The member at this position gets this error, unless a smaller batch may avoid it.
    Stopped(usize, Refusal),
    /// The member at this position has to wait for a [migration](super::colocation).
    NeedsMigration(usize, NeedsMigration),
    /// Clients that are blocked on the keys must pop first. Sending these probes waits until they have.
    Claimed(Vec<Probe>),
    /// The member at this position has delayed the others for too long, and must [run alone](super::turns).
    Slow(usize),
    /// The client of a member has disconnected while its request was delayed.
    ClientLeft,
    /// A pipeline must wait for a shard. A request may have run if its [stall](super::stalls) resolves to an error.
    Stalled,
    /// The transaction may be committed, now or later.
    Unknown,
}

impl Failure {
    /// Converts an unexpected response into a failure. Use it only for calls that cannot have led to a commit.
    pub(super) fn of(shard: ShardId, response: Response, max_bytes: u64) -> Self {
        match response {
            Response::NotLeader(_) | Response::Unknown => Self::NoLeader(shard),
            Response::Moved(slots) => Self::Moved(Moved { shard, slots }),
            Response::Refused(text) if text == SLOTS_LOCKED => Self::Conflict,
            Response::Refused(text) => Self::Refused(Refusal::of_shard(text)),
            Response::TooLarge => Self::Refused(Refusal::TooLarge(max_bytes)),
            Response::Claimed(probes) => Self::Claimed(probes),
            _ => Self::Void,
        }
    }

    /// Returns whether the same batch should simply get another attempt.
    pub(super) fn is_transient(&self) -> bool {
        !matches!(
            self,
            Self::Refused(_)
                | Self::Stopped(..)
                | Self::NeedsMigration(..)
                | Self::Claimed(_)
                | Self::Slow(_)
                | Self::ClientLeft
                | Self::Stalled
                | Self::Unknown
        )
    }

    /// Returns the more serious of two shards' failures, which determines how to retry.
    pub(super) fn or_worse(self, other: Option<Self>) -> Self {
        let rank = |failure: &Self| match failure {
            Self::Void => 0,
            Self::Conflict | Self::NeedsMoreLocks(_) | Self::Claimed(_) => 1,
            Self::Moved(_) => 2,
            Self::NoLeader(_) => 3,
            Self::Refused(_) | Self::Stopped(..) | Self::NeedsMigration(..) | Self::Slow(_) | Self::ClientLeft => 4,
            Self::Stalled | Self::Unknown => 5,
        };
        other.filter(|other| rank(other) >= rank(&self)).unwrap_or(self)
    }

    /// Returns the error for the client if there is no further attempt.
    pub(super) fn text(&self) -> Cow<'static, str> {
        Cow::Borrowed(match self {
            Self::Conflict | Self::NeedsMoreLocks(_) | Self::Claimed(_) | Self::Slow(_) => SLOTS_LOCKED,
            Self::Void => LOCKS_LOST_ERROR,
            Self::ClientLeft => CLIENT_LEFT,
            Self::Moved(_) | Self::NeedsMigration(..) => STILL_MIGRATING,
            Self::NoLeader(_) => NO_LEADER,
            Self::Refused(why) | Self::Stopped(_, why) => return why.to_string().into(),
            Self::Stalled | Self::Unknown => UNDECIDED,
        })
    }
}
