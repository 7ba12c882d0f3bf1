//! The requests that a transaction's driver sends to a shard, and their responses.
//!
//! These types are sent over the bus, so new variants must go at the end.

pub(crate) use super::event::Event;
use super::step::{Answer, Step, TransactionId};
use crate::codec::{Decode, Encode};
use crate::pubsub::TrackerId;
use crate::resp::Protocol;
use crate::shard::{Probe, WatchId};
use crate::types::{Db, LogIndex, NodeId, ShardId, Slot, UnixMs};

pub(crate) const SLOTS_LOCKED: &str =
    "TRYAGAIN a transaction across shards has locked the slots of these keys; the command was not executed";

pub(crate) const REPLIES_TOO_LONG: &str =
    "ERR the replies are longer than client-output-buffer-limit allows; the commands were not executed";

pub(crate) type WatchedKeys = Vec<(Db, Vec<u8>)>;

#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) enum Call {
    /// Proposes steps at the leader. Returns [`Response::Stepped`].
    Steps(Steps),
    /// Asks the leader whether watches are still valid. The result is final once their keys are locked. Returns
    /// [`Response::Held`].
    Holds {
        /// The watches to check. They are not removed.
        watches: Vec<WatchId>,
        /// The transaction's time.
        time: UnixMs,
    },
    /// Runs part of a trial on any replica. Returns [`Response::Tried`].
    Try(Try),
    /// Waits at the leader until the keys are unlocked, then atomically reads and watches them. Returns
    /// [`Response::Observed`].
    Observe {
        /// The watch of an earlier call to extend, or `None` to create one. It expires after a few seconds.
        watch: Option<WatchId>,
        client: Client,
        /// Limit on the total size of the fetched values.
        max_bytes: u64,
        /// Only fetches, and reads with explicit keys.
        actions: Vec<Action>,
    },
    /// Asks the leader whether the keys of an [observation](Self::Observe) are unchanged and unlocked, and removes the
    /// watch. Returns [`Response::Validated`].
    Validate {
        watch: WatchId,
        /// The latest time at which any shard read. A key that existed must not have expired by then.
        time: UnixMs,
    },
    /// Asks the leader to add the driver's `Forget` to a later entry. Returns [`Response::Queued`] immediately.
    Forget {
        /// A transaction that all its shards have committed.
        id: TransactionId,
    },
    /// Tells the leader that the driver is still active, so that its locks and trial do not become overdue. Returns
    /// [`Response::Queued`], or [`Response::Behind`] while a long script or a stalled disk blocks the leader.
    Renew { id: TransactionId },
    /// Like `Steps`, but a `Prepare` that would overtake blocked clients gets [`Response::Claimed`].
    YieldingSteps(Steps),
    /// Asks the leader which of these keys have blocked clients. Returns [`Response::Awaited`].
    Awaited(Vec<(Db, Vec<u8>)>),
    /// Asks the leader how many transactions it has prepared, excluding plain pipelines. Returns
    /// [`Response::Votes`].
    CountVotes,
}

impl From<Step> for Call {
    /// Builds a call with one step, and no wait, client or events.
    fn from(step: Step) -> Self {
        Self::Steps(Steps { steps: vec![step], ..Steps::default() })
    }
}

/// Steps for one log entry. Either all are proposed or none, and each is applied regardless of the previous step's
/// answer.
///
/// All keys of a prepared write must be covered by the locks of its `Prepare`. Unless the command can be split by key,
/// its keys must be in one engine. A transaction that has locked all slots of all shards can prepare a flush or SWAPDB.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(crate) struct Steps {
    pub(crate) steps: Vec<Step>,
    /// How long a `Lock`, or a `Prepare` without locks, waits in line. A timeout logs nothing, and gives `Busy` or
    /// `Occupied`. A lone `Commit` waits this long to share an entry, unless others wait for locks or are blocked.
    pub(crate) wait_ms: u64,
    /// The client that receives a `Commit`'s replies and counts as the writer for client-side caching.
    pub(crate) client: Client,
    /// The trial's notifications. They are published when a `Commit` or a `Release` answers `Done`.
    pub(crate) events: Vec<Event>,
    /// Whether a `Prepare` may exceed `maxmemory`, as Redis allows for RENAME or after a script's first write.
    pub(crate) is_admitted: bool,
}

/// One call of a trial: actions on a private fork of the written keys. No other client sees the changes.
///
/// A trial ignores locks, so its results are valid only if the transaction holds its locks until its `Prepare` or
/// `Release`. The calls of a run go to one replica, one at a time. A trial ends when any step of its transaction other
/// than `Lock` is applied, when a call fails other than with `Behind`, when it has been idle long enough to be overdue,
/// or when the replica's data is replaced.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Try {
    pub(crate) id: TransactionId,
    /// The number of this run of the transaction. Each run starts with an empty fork.
    pub(crate) run: u32,
    /// The number of earlier calls of this run for which the replica returned [`Response::Tried`].
    pub(crate) calls_before: u32,
    /// The entry that the replica must have applied: that of the transaction's last `Lock` on this shard.
    pub(crate) after: LogIndex,
    /// How long to wait for entry `after` before responding with [`Response::Behind`].
    pub(crate) wait_ms: u64,
    pub(crate) time: UnixMs,
    pub(crate) client: Client,
    /// Limit on the combined size of the fork and all values that the run fetches from this shard.
    pub(crate) max_bytes: u64,
    pub(crate) actions: Vec<Action>,
}

/// An operation that runs outside the log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Action {
    /// A read, or a write that could be [prepared](Steps), but no script. See also `actions/all_keys.rs`.
    Command {
        db: Db,
        /// The command's declared name, followed by its arguments.
        args: Vec<Vec<u8>>,
    },
    /// Returns a key's whole value.
    Fetch { db: Db, key: Vec<u8> },
    /// Replaces a key with an encoded value.
    Put { db: Db, key: Vec<u8>, expires_at: Option<UnixMs>, object: Vec<u8> },
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Outcome {
    Replied {
        /// The reply, which may be an error.
        reply: Vec<u8>,
        /// Whether the command changed its keys, by the rules of WATCH.
        has_changed: bool,
        /// Whether the command must be part of the `Prepare`'s work. This includes changes that WATCH ignores, such as
        /// a new consumer. Other commands must be left out: one that failed because of `proto-max-bulk-len` would
        /// succeed in the commit.
        must_prepare: bool,
        /// The command's keyspace notifications.
        events: Vec<Event>,
    },
    /// `None` if the key does not exist.
    Fetched(Option<Value>),
    Stored,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Value {
    /// The encoded [`Object`](crate::storage::Object).
    pub object: Vec<u8>,
    pub expires_at: Option<UnixMs>,
}

/// The client properties that a shard needs. The default is RESP2, with no tracking and no reply limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Client {
    is_resp3: bool,
    no_touch: bool,
    tracker: u64,
    reply_max_bytes: usize,
}

impl Client {
    /// `reply_max_bytes` limits the total size of one call's replies; 0 means no limit.
    pub(crate) fn new(protocol: Protocol, touch: bool, tracker: TrackerId, reply_max_bytes: usize) -> Self {
        Self { is_resp3: protocol == Protocol::Resp3, no_touch: !touch, tracker: tracker.0, reply_max_bytes }
    }

    pub(crate) fn protocol(self) -> Protocol {
        if self.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 }
    }

    /// Returns whether the client's lookups count as key accesses.
    pub(crate) fn touch(self) -> bool {
        !self.no_touch
    }

    pub(crate) fn tracker(self) -> TrackerId {
        TrackerId(self.tracker)
    }

    /// Returns this client with its reply limit divided by `shares`.
    #[must_use]
    pub(crate) fn with_share(self, shares: usize) -> Self {
        Self { reply_max_bytes: self.reply_max_bytes.div_ceil(shares.max(1)), ..self }
    }

    /// Returns this client with its reply limit reduced by `bytes`.
    #[must_use]
    pub(crate) fn behind(self, bytes: usize) -> Self {
        Self { reply_max_bytes: self.room_behind(bytes), ..self }
    }

    /// Returns the limit for a reply that follows `bytes` of earlier replies; 0 means no limit.
    pub(in crate::shard) fn room_behind(self, bytes: usize) -> usize {
        if self.reply_max_bytes == 0 { 0 } else { self.reply_max_bytes.saturating_sub(bytes).max(1) }
    }
}

/// The result of a [`Call`]. After any failure except `Unknown`, no step of the call was or will be applied.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) enum Response {
    /// The steps were applied on the leader, or nothing was logged and all answers are `Busy`.
    Stepped {
        /// One answer for each step. An applied `Keys` step has none.
        answers: Vec<Answer>,
        /// The index of the steps' entry, or the applied index if nothing was logged.
        index: LogIndex,
        /// The operations' replies, if this call's `Commit` executed work with `answers` set. A put replies `+OK`, and
        /// `EndArrivals` and `KeepReplies` have no reply.
        replies: Vec<Vec<u8>>,
    },
    /// For each watch, its keys if it is still valid, otherwise `None`.
    Held(Vec<Option<WatchedKeys>>),
    /// One outcome for each action.
    Tried(Vec<Outcome>),
    /// The keys were read and are now watched.
    Observed {
        watch: WatchId,
        /// The time at which the keys were read.
        time: UnixMs,
        /// One outcome for each action.
        outcomes: Vec<Outcome>,
    },
    Validated(bool),
    /// The `Forget` will be proposed, or the `Renew` was recorded.
    Queued,
    /// This replica is not the leader, or is out of service. Contains the leader, if known.
    NotLeader(Option<NodeId>),
    /// The slots that the shard lacks, each with the shard to which it last went. Empty if the shard is deleted, or if
    /// a flush must wait for a hand-over.
    Moved(Vec<(Slot, Option<ShardId>)>),
    /// The call was rejected with this error for the client, such as `OOM …` or [`SLOTS_LOCKED`].
    Refused(String),
    /// The call exceeded its `max_bytes`, or the size limit of a log entry or watch. `Observe` also returns this for
    /// hash commands if a key has expiring fields.
    TooLarge,
    /// The trial or watch that the call continues no longer exists. The run must restart.
    Lost,
    /// This replica has not applied the entry that the trial needs; the trial is unchanged. Also a response to `Renew`.
    Behind,
    /// The steps may or may not be applied, now or later.
    Unknown,
    /// Like `Busy`, but the transactions on this shard are making progress.
    Occupied,
    /// Blocked clients are about to pop from some of the keys. Each probe, when run, returns after those pops.
    Claimed(Vec<Probe>),
    Awaited(Vec<(Db, Vec<u8>)>),
    /// If two of these responses are equal, the shard prepared only plain pipelines in between.
    Votes {
        /// The leader's term. Each replica counts from its own start, so counts are comparable only within a term.
        term: u64,
        count: u64,
    },
    /// Like `Busy`, for a `Prepare` that would have had to wait for a transaction with this higher
    /// [number](TransactionId::number).
    Outranked(u64),
}

impl Response {
    /// Returns the vote in a response to `Settle` or `Withdraw`.
    pub(crate) fn vote(&self) -> Option<Answer> {
        match self {
            Self::Stepped { answers, .. } => answers.first().copied(),
            // A deleted shard may have committed and forgotten the transaction before it was retired.
            Self::Moved(slots) if slots.is_empty() => Some(Answer::Forgotten),
            _ => None,
        }
    }

    pub(super) fn refused(text: &str) -> Self {
        Self::Refused(text.to_owned())
    }
}
