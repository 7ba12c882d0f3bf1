//! What a transaction's driver may ask of a shard, and the responses.
//!
//! These types cross the bus, so new variants go at the end.

pub use super::event::Event;
use super::step::{Answer, Step, TransactionId};
use crate::codec::{Decode, Encode};
use crate::pubsub::TrackerId;
use crate::resp::Protocol;
use crate::shard::{Probe, WatchId};
use crate::types::{Db, LogIndex, NodeId, ShardId, Slot, UnixMs};

/// The answer to a command that has waited too long for its slots.
pub const SLOTS_LOCKED: &str =
    "TRYAGAIN a transaction across shards has locked the slots of these keys; the command was not executed";

/// The refusal of a call whose replies exceed the client's limit.
pub const REPLIES_TOO_LONG: &str =
    "ERR the replies are longer than client-output-buffer-limit allows; the commands were not executed";

/// The keys of a watch, each with its database.
pub type WatchedKeys = Vec<(Db, Vec<u8>)>;

/// A request to one shard.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Call {
    /// To the leader. Responds with [`Response::Stepped`].
    Steps(Steps),
    /// To the leader: whether watches hold. That is final once their slots are locked. Responds with [`Response::Held`].
    Holds {
        /// The watches. They go on.
        watches: Vec<WatchId>,
        /// The transaction's time.
        time: UnixMs,
    },
    /// To any replica. Responds with [`Response::Tried`].
    Try(Try),
    /// To the leader: waits until the keys' slots are unlocked, then reads and watches the keys at one moment. Below level 6
    /// their notifications are published at once. Responds with [`Response::Observed`].
    Observe {
        /// The watch of an earlier call to add the keys to; `None` begins one. It ends by itself after some seconds.
        watch: Option<WatchId>,
        /// Who reads.
        client: Client,
        /// Most bytes of all fetched values.
        max_bytes: u64,
        /// Reads that name their keys, and fetches.
        actions: Vec<Action>,
    },
    /// To the leader: whether the keys of an [observation](Self::Observe) are unchanged and their slots unlocked. It ends the
    /// watch. Responds with [`Response::Validated`].
    Validate {
        /// The watch.
        watch: WatchId,
        /// The latest time at which any shard has read. A key that was there must not have expired by then.
        time: UnixMs,
    },
    /// To the leader: has the driver's `Forget` ride on a later entry. Responds with [`Response::Queued`] at once.
    Forget {
        /// The transaction, which all its shards have committed.
        id: TransactionId,
    },
    /// To the leader, since level 6: the driver is still at work, so its locks and its trial are not overdue. Responds with
    /// [`Response::Queued`], or with [`Response::Behind`] while a long script or a stalled disk blocks the leader.
    Renew {
        /// The transaction.
        id: TransactionId,
    },
    /// Since level 6: like `Steps`, but a `Prepare` that would overtake blocked clients gets [`Response::Claimed`].
    YieldingSteps(Steps),
    /// To the leader, since level 6: for which of some keys clients are blocked there. Responds with [`Response::Awaited`].
    Awaited(Vec<(Db, Vec<u8>)>),
    /// To the leader, since level 7: how many transactions it has prepared. Responds with [`Response::Votes`].
    CountVotes,
}

impl From<Step> for Call {
    /// One step that does not wait, has no client and brings no events.
    fn from(step: Step) -> Self {
        Self::Steps(Steps { steps: vec![step], ..Steps::default() })
    }
}

/// Steps for one log entry. They are all proposed or none is, and each is taken whatever the one before it has answered.
///
/// All keys of a prepared write are in the slots of its `Prepare`. Unless it divides by key, they are in one engine, and below
/// level 6 there is only one. A transaction that has all slots of all shards can prepare a flush or SWAPDB.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Steps {
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// How long a `Lock` or a `Prepare` without locks waits for its turn. After that all steps answer `Busy`, without the log.
    /// A `Commit` on its own waits so long for another entry to share, unless somebody needs its slots.
    pub wait_ms: u64,
    /// Who gets the replies of a `Commit`, and is the writer for client-side caching.
    pub client: Client,
    /// The trial's notifications. They are published when a `Commit` or a `Release` answers `Done`.
    pub events: Vec<Event>,
    /// Whether a `Prepare` may add data above `maxmemory`, as Redis lets RENAME, or a script that began with a deletion.
    pub is_admitted: bool,
}

/// A part of a trial: actions on a private fork of the keys that it writes. Nothing that others see is changed.
///
/// It ignores locks, so its results count only if the transaction holds the slots until its `Prepare` or `Release`. The calls of a
/// run go to one replica, one at a time. A trial ends with any step of its transaction but `Lock`, with any failed call, and when
/// it is idle for longer than an overdue transaction.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Try {
    /// The transaction.
    pub id: TransactionId,
    /// Counts the runs of the transaction. Each begins with an empty fork.
    pub run: u32,
    /// How many calls of this run the replica has answered with [`Response::Tried`].
    pub calls_before: u32,
    /// The entry that the replica must have applied: that of the transaction's last `Lock` on this shard.
    pub after: LogIndex,
    /// How long to wait for that entry before responding with [`Response::Behind`].
    pub wait_ms: u64,
    /// The transaction's time.
    pub time: UnixMs,
    /// Who gets the replies.
    pub client: Client,
    /// Most bytes of the fork and of all values that the run fetches from this shard.
    pub max_bytes: u64,
    /// The actions, in order.
    pub actions: Vec<Action>,
}

/// Something to do outside of the log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Action {
    /// Runs a read, or a write that could be [prepared](Steps). No script. For reads about all keys, see `actions/all_keys.rs`.
    Command {
        /// The database.
        db: Db,
        /// The declared name and the arguments.
        args: Vec<Vec<u8>>,
    },
    /// Gets a whole value.
    Fetch {
        /// The database.
        db: Db,
        /// The key.
        key: Vec<u8>,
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
}

/// What an [`Action`] has yielded.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Outcome {
    /// Of a command.
    Replied {
        /// The reply, which may be an error.
        reply: Vec<u8>,
        /// Whether it changed its keys, as WATCH counts it.
        has_changed: bool,
        /// Whether it has to be prepared. That includes changes that WATCH ignores, such as a new consumer. Other commands must
        /// not be prepared: one that failed at `proto-max-bulk-len` would succeed.
        must_prepare: bool,
        /// Its notifications.
        events: Vec<Event>,
    },
    /// Of a fetch; `None` if the key does not exist.
    Fetched(Option<Value>),
    /// Of a put.
    Stored,
}

/// A whole value.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Value {
    /// The encoded [`Object`](crate::storage::Object).
    pub object: Vec<u8>,
    /// Its expiry.
    pub expires_at: Option<UnixMs>,
}

/// What a shard needs to know of a client. The default speaks RESP2, tracks nothing and has no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Client {
    is_resp3: bool,
    no_touch: bool,
    tracker: u64,
    reply_max_bytes: usize,
}

impl Client {
    /// `reply_max_bytes` bounds the replies of one call together; 0 is no limit.
    pub fn new(protocol: Protocol, touch: bool, tracker: TrackerId, reply_max_bytes: usize) -> Self {
        Self { is_resp3: protocol == Protocol::Resp3, no_touch: !touch, tracker: tracker.0, reply_max_bytes }
    }

    /// The version of its replies.
    pub fn protocol(self) -> Protocol {
        if self.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 }
    }

    /// Whether its look-ups leave a trace.
    pub fn touch(self) -> bool {
        !self.no_touch
    }

    /// Its tracker.
    pub fn tracker(self) -> TrackerId {
        TrackerId(self.tracker)
    }

    /// The same client with one of so many equal shares of its limit.
    #[must_use]
    pub fn with_share(self, shares: usize) -> Self {
        Self { reply_max_bytes: self.reply_max_bytes.div_ceil(shares.max(1)), ..self }
    }

    /// The same client with what is left of its limit behind so many bytes.
    #[must_use]
    pub fn behind(self, bytes: usize) -> Self {
        Self { reply_max_bytes: self.room_behind(bytes), ..self }
    }

    /// The limit of a reply that follows so many bytes of others; 0 for none.
    pub(in crate::shard) fn room_behind(self, bytes: usize) -> usize {
        if self.reply_max_bytes == 0 { 0 } else { self.reply_max_bytes.saturating_sub(bytes).max(1) }
    }
}

/// The result of a [`Call`]. After every failure but [`Unknown`](Self::Unknown), no step of the call is or will be in the log.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Response {
    /// The steps are applied on the leader, or have all answered `Busy`.
    Stepped {
        /// One for each step.
        answers: Vec<Answer>,
        /// Their entry.
        index: LogIndex,
        /// One for each operation, if this call's `Commit` has executed work that answers. A put replies `+OK`.
        replies: Vec<Vec<u8>>,
    },
    /// For each watch its keys if it holds, else `None`.
    Held(Vec<Option<WatchedKeys>>),
    /// One outcome for each action.
    Tried(Vec<Outcome>),
    /// The keys are read and watched.
    Observed {
        /// The watch.
        watch: WatchId,
        /// The time at which they were read.
        time: UnixMs,
        /// One for each action.
        outcomes: Vec<Outcome>,
    },
    /// Whether the observation is still valid.
    Validated(bool),
    /// The `Forget` will be proposed, or the `Renew` is noted.
    Queued,
    /// This replica does not lead, or is out of service. Who leads, if known.
    NotLeader(Option<NodeId>),
    /// The shard does not own these slots. Each comes with the shard that got it from there last, as in
    /// [`Moved`](crate::shard::Moved).
    Moved(Vec<(Slot, Option<ShardId>)>),
    /// The call is refused with this error for the client, such as `OOM …` or [`SLOTS_LOCKED`].
    Refused(String),
    /// The call has exceeded its `max_bytes`, or the size of a log entry or of a watch.
    TooLarge,
    /// The trial or the watch that the call continues is gone. The run has to begin again.
    Lost,
    /// This replica has not applied the entry that a trial needs, and the trial is as it was. Also a response to `Renew`.
    Behind,
    /// The steps may or may not be applied, now or later.
    Unknown,
    /// Since level 6: like `Busy`, while a transaction on this shard is renewing its locks.
    Occupied,
    /// Blocked clients are about to pop from some keys. The probes wait for that.
    Claimed(Vec<Probe>),
    /// The keys that have blocked clients.
    Awaited(Vec<(Db, Vec<u8>)>),
    /// If two of these are equal, the shard has prepared nothing but plain pipelines in between.
    Votes {
        /// The leader's term. Each replica counts from its own start.
        term: u64,
        /// The number of votes.
        count: u64,
    },
}

impl Response {
    /// The vote in a response to `Settle` or `Withdraw`.
    pub fn vote(&self) -> Option<Answer> {
        match self {
            Self::Stepped { answers, .. } => answers.first().copied(),
            // A deleted shard may have committed, forgotten and retired.
            Self::Moved(slots) if slots.is_empty() => Some(Answer::Forgotten),
            _ => None,
        }
    }

    pub(super) fn refused(text: &str) -> Self {
        Self::Refused(text.to_owned())
    }
}
