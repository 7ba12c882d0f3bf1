//! A shard: a raft state machine made of commands and storage, and the way into it.
//!
//! Connections submit [`CommandBatch`]s of commands. The proposer drains everything that is queued into one
//! log entry; raft replicates the entry; the machine applies it under the store's write lock, fills
//! the reply buffers and wakes the connections. Reads that need not wait for a write run at once,
//! on the connection's own task, under the read lock ([`Shard::read`]).
//!
//! # Parts
//! [`Shard`] holds the store, the log, the raft group and one struct for each part. Only a part's own folder or file can
//! access the fields of its struct. A method that needs one part belongs to that part, as in `shard.slots.owns(slot)`. The steps
//! of a longer job belong to the job's struct. `Shard` keeps the methods that combine several parts.
//!
//! | folder or file | state | jobs | purpose |
//! |---|---|---|---|
//! | `lifecycle/` | `Lifecycle` | | opening, joining a cluster, the ticker, shutdown |
//! | `queue/` | `Queue` | | command batches, their mailboxes, and the entries in flight |
//! | `write/` | | `Proposer`, `DryRun`, `ScratchRun` | submitting, the proposer, conditional transactions, writes across engines |
//! | [`log_entry`] | | | the format of an entry |
//! | `apply/` | | `Machine`, `Execution` | the state machine, and the guard that checks slot ownership and locks |
//! | [`outcomes`] | `Outcomes` | | what became of writes whose replies were lost |
//! | `applied.rs` | `Applied` | | how far the log is applied |
//! | `read/` | `Reads` | | the store's lock, reads, cold reads, read barriers, [`Shard::execute`] |
//! | `time/` | `Time` | | the time of entries and reads |
//! | `expiry.rs` | `ActiveExpiry` | | sweeps of expired keys |
//! | `events/` | `Events` | `BlockingRequest`, [`Probe`] | WATCH, blocked clients, invalidations, notifications, feeds to Redis replicas |
//! | `scratch.rs` | | | commands on copies of values, for transactions across shards |
//! | `scripts/` | `Scripts` | `Run`, `LoggedScript` | execution, limits and texts of scripts |
//! | `search/` | `Indexes` | `View`, `Walk` | keeps search indexes up to date, and runs queries on them |
//! | `snapshot/` | `SnapshotSchedule` | [`Frozen`], [`ShardImage`] | when snapshots are taken, their format, images for SAVE |
//! | `space/` | `Space` | `Admission` | eviction, and which writes fit into memory and on disk |
//! | `recovery/` | `Recovery` | `Reconciliation` | divergence, panics, damaged files, the scrub |
//! | [`slots`] | `Slots` | `SlotCopy` | slot ownership and migration |
//! | [`locks`] | `Locking` | `StepAdmission`, `Trial` | the shard's part in transactions across shards |
//! | `moving.rs` | `Keyspaces` | | migration of keys between engines |
//! | [`offline`], [`resolution`] | | | replay outside of a server, and which shard's keys count in a restore |
//! | `fault_injection.rs` | | | the effects of [planted bugs](crate::stats::planted) |
//!
//! # Invariants
//! - Only the machine changes the store, and only while it applies a log entry or restores a
//!   snapshot.
//! - Entries carry their time. It does not go back from one entry to the next, except by an entry that says so (`clock`).
//! - No lock is held across an await.
//! - A batch whose entry was lost in flight is reported as lost, never as failed.

mod applied;
mod apply;
mod events;
mod expiry;
mod fault_injection;
mod lifecycle;
pub mod locks;
pub mod log_entry;
mod moving;
pub mod offline;
pub mod outcomes;
mod queue;
mod read;
mod recovery;
pub mod resolution;
mod scratch;
mod scripts;
pub(crate) mod search;
pub mod slots;
mod snapshot;
mod space;
#[cfg(test)]
mod tests;
mod time;
mod write;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;

pub use apply::guard::{Moved, NOT_OWNED, Needs, SentTo, owns_keys, serves_keys};
pub use events::Events;
#[doc(hidden)]
pub use events::blocked_clients::claims::QueuePosition as Turn;
pub use events::blocked_clients::claims::{IdleClaim, PATIENCE, QueuePosition, arrival_order};
pub use events::blocked_clients::probes::{Finding, PROBE_WAIT_MAX, Probe, Probed};
pub use events::blocked_clients::yielding::{adds_elements, pushed_keys, sees_elements};
pub use events::blocked_clients::{Blocked, BlockedClients, CallOff, Unserved};
pub use events::feed::{Change, Feed};
pub(crate) use events::key_events::{ChangedKeys, changed_keys, used_keys};
pub use events::watch::{REMOTE_WATCH_LASTS, WatchId};
pub use expiry::{ActiveExpiry, may_have_met_expired};
pub use moving::{Keyspaces, Progress};
pub(crate) use queue::command_batch::Step;
pub use queue::command_batch::{CommandBatch, Request, Submission, is_heavy};
pub(crate) use queue::encoding;
pub use queue::mailbox::Mailbox;
pub use queue::replies::Replies;
pub(crate) use queue::requester::{CLIENT_LEFT, Requester};
pub use read::Reads;
pub(crate) use read::cold::serve_unless_cold;
pub use read::replica::{EngineReport, ExecuteOptions, Executed};
pub use read::serve::Read;
pub use read::together::Together;
pub(crate) use read::wait_done_or_give_up;
pub use recovery::Recovery;
pub use recovery::departure::Departure;
pub use recovery::remedy::{Remedy, ShardError};
pub use recovery::scrub::DigestState;
pub use scratch::Scratch;
pub use scripts::Scripts;
pub use slots::{Claim, Holdings};
pub use snapshot::SnapshotSchedule;
pub use snapshot::frozen::Frozen;
pub use snapshot::image::{ShardImage, VisitValue};
pub use space::Space;
pub use space::admission::{Admission, Write};
pub use space::compaction::compact_memory;
pub use space::eviction::{Candidate, Inquiry, Offer};
pub(crate) use space::full_disk::{begin_reclaiming, disk_demand, reclaim_deleted};
pub(crate) use space::large_values::needs_trial;
pub use time::Time;
pub use write::cross_engine::spans_engines;
pub use write::proposer::DISK_FULL;
pub use write::transactions::Watched;

use crate::command::{CommandOutcome, Shared};
use crate::pubsub::PubSub;
use crate::raft::{ClusterOptions, FsyncPolicy, Group, GroupStatus, SharedLog};
use crate::resp::ReplyBuffer;
use crate::stats::{Counters, ShardStats};
use crate::storage::KeyspaceRules;
use crate::storage::rows::RowOptions;
use crate::storage::settings::EncodingSettings;
use crate::storage::store::Store;
use crate::types::{NodeId, ShardId, SlotSet};

/// What a shard needs to open.
pub struct ShardOptions {
    /// Its number.
    pub id: ShardId,
    /// This node.
    pub node: NodeId,
    /// Its own directory, for engines and snapshots.
    pub dir: PathBuf,
    /// The node's write-ahead log.
    pub log: Arc<SharedLog>,
    /// Which engine kept which key when the shard began; see [`Shard::want_keyspaces`].
    pub rules: Arc<KeyspaceRules>,
    /// The slots with which the shard began. A snapshot and the log say what has become of them.
    pub first_slots: SlotSet,
    /// Thresholds of encodings at start.
    pub encoding: EncodingSettings,
    /// Budgets of the row engines.
    pub rows: RowOptions,
    /// Settings that handlers use.
    pub shared: Shared,
    /// Take a snapshot when the log has grown by so many bytes since the last.
    pub snapshot_log_bytes: u64,
    /// Take a snapshot when the log has grown by so many entries since the last.
    pub snapshot_log_entries: u64,
    /// Where commands are counted.
    pub counters: Arc<Counters>,
    /// The subscribers of the process.
    pub pubsub: Arc<PubSub>,
    /// What the shard's group needs to have peers; `None` for the only replica there is.
    pub cluster: Option<ClusterOptions>,
}

/// Why a batch cannot be submitted now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The queue is full; wait for [`Shard::room`] and retry.
    Full,
    /// The log cannot be written: the disk is full.
    DiskFull,
    /// The shard has stopped.
    Stopped,
}

/// A shard of this node.
pub struct Shard {
    id: ShardId,
    node: NodeId,
    /// Which engine keeps which key, for those without a hold of the store.
    pub keyspaces: moving::Keyspaces,
    /// The slots that it owns, and their migrations.
    pub slots: slots::Slots,
    /// Its part in transactions across shards.
    pub locks: locks::Locking,
    store: RwLock<Store>,
    shared: RwLock<Shared>,
    queue: queue::Queue,
    outcomes: outcomes::Outcomes,
    /// Its watches, blocked clients and other subscribers to changes.
    pub events: events::Events,
    group: OnceLock<Group>,
    pub(crate) log: Arc<SharedLog>,
    applied: applied::Applied,
    /// The time of its entries and reads.
    pub time: time::Time,
    /// The sweeps of its expired keys.
    pub expiry: expiry::ActiveExpiry,
    /// When it takes snapshots.
    pub snapshots: snapshot::SnapshotSchedule,
    /// Its memory and disk space.
    pub space: space::Space,
    /// What is known of its divergence and of damage to its files.
    pub recovery: recovery::Recovery,
    /// The texts and notes that it keeps of scripts.
    pub scripts: scripts::Scripts,
    pub(crate) search: search::Indexes,
    /// What its readers share.
    pub reads: read::Reads,
    lifecycle: lifecycle::Lifecycle,
    /// What all shards of the process count together.
    pub counters: Arc<Counters>,
    /// The subscribers of the process.
    pub pubsub: Arc<PubSub>,
    /// Its own counters.
    pub stats: ShardStats,
}

impl Shard {
    /// The shard's raft group.
    pub fn group(&self) -> &Group {
        self.group.get().expect("the group is set before the shard is handed out")
    }

    /// The shard's number.
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// The raft group's view of itself.
    pub fn status(&self) -> GroupStatus {
        self.group().status()
    }

    /// Settings that handlers use.
    pub fn shared(&self) -> Shared {
        *self.shared.read()
    }

    /// Replaces the settings that handlers use.
    pub fn set_shared(&self, shared: Shared) {
        self.queue.change_settings(|settings| settings.bulk_max_bytes = shared.bulk_max_bytes);
        *self.shared.write() = shared;
    }

    /// Whether the log is in memory only, so that nothing outlives the process.
    fn is_cache(&self) -> bool {
        self.log.policy() == FsyncPolicy::Memory
    }
}

/// Waits for a submitted batch, whose replies are appended to `out`. Returns the outcome of its last command; `None` when it
/// was not executed and never will be, because this replica does not lead, or when it is [lost](Mailbox::take_lost).
pub async fn wait_done(mailbox: &Mailbox, out: &mut ReplyBuffer) -> Option<CommandOutcome> {
    std::future::poll_fn(|cx| mailbox.poll_done(cx, out)).await
}

/// The durability policy that two of Redis's settings add up to.
pub fn fsync_policy(append_only: bool, append_fsync: &str) -> FsyncPolicy {
    match (append_only, append_fsync) {
        (false, _) => FsyncPolicy::Memory,
        (true, "always") => FsyncPolicy::Always,
        (true, "no") => FsyncPolicy::No,
        (true, _) => FsyncPolicy::EverySec,
    }
}
