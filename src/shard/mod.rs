//! One replica of a shard: its queue, proposer and state machine, with snapshots, expiry, eviction, blocked clients and
//! watched keys.
//!
//! A raft log entry costs far more than a SET, so a shard puts many clients' commands into one entry. Connections
//! submit [`CommandBatch`]es to the queue, and the proposer drains the queue into entries. Once raft has committed an
//! entry, the state machine applies it under the store's write lock, fills each batch's `Mailbox` and wakes the
//! connections. Followers and restarts apply the same entries, and so reach the same state. A read that need not wait
//! for a write runs directly on its connection's task, under the read lock ([`Shard::read`]).
//!
//! # Structure
//! [`Shard`] holds the store, the log, the raft group and one struct for each part, whose fields are private to that
//! part's module. A method that needs one part belongs to that part, as in `shard.slots.owns(slot)`. The steps of a
//! longer job belong to the job's struct, such as `Proposer` or `Execution`. `Shard` has the methods that combine
//! several parts.
//!
//! | module | state | responsibility |
//! |---|---|---|
//! | `queue`, `write`, [`log_entry`] | `Queue` | batches and mailboxes, the proposer, the format of an entry |
//! | `apply`, `applied` | `Applied` | the state machine, and guards that check slot ownership and locks |
//! | `read` | `Reads` | the store's lock, read barriers, prefetching, [`Shard::execute`] |
//! | `time`, `expiry` | `Time`, `ActiveExpiry` | the time of entries and reads, sweeps of expired keys |
//! | `events` | `Events` | WATCH, blocked clients, invalidations, notifications, Redis replicas |
//! | [`outcomes`] | `Outcomes` | the outcomes of writes whose replies were lost |
//! | [`slots`], `moving` | `Slots`, `Keyspaces` | migrating slots between shards, moving keys between engines |
//! | [`locks`], `scratch` | `Locking` | the shard's side of transactions across shards |
//! | `scripts`, `search` | `Scripts`, `Indexes` | script execution, limits and sources; search indexes |
//! | `snapshot`, `space` | `SnapshotSchedule`, `Space` | snapshots and images; eviction, memory and disk admission |
//! | `lifecycle`, `recovery` | `Lifecycle`, `Recovery` | opening, ticker, shutdown; divergence, panics, corruption |
//! | [`offline`], [`resolution`] | | replaying and combining shards for a restore |
//!
//! # Invariants
//! - Only the state machine changes values, and only when it applies an entry or restores a snapshot.
//! - Applying an entry is deterministic. Its changes depend on the entry, the shard's state and its `offline::Origin`,
//!   not on the node's other settings or its build. `recovery/departure.rs` lists the exceptions.
//! - Each entry carries its time, which goes back only through an explicit entry (`write/deciding.rs`).
//! - A decision that depends on the leader's state reflects all earlier entries. For example, the proposer decides EXEC
//!   after WATCH only while no entry is in flight (`write/deciding.rs`).
//! - No logged command reads one engine to change another. The leader logs its effects instead
//!   (`write/cross_engine.rs`).
//! - One check decides whether a write fits, for commands, blocks, scripts, transactions and imports
//!   (`space/admission.rs`).
//! - In a cluster, only migration steps in the log change which slots the shard owns (`slots/`). A step's answer does
//!   not depend on which keys the engines contain.
//! - Only steps in the log lock and unlock keys and slots (`locks/`). Guards in the log keep other writes off locked
//!   keys; the leader's queue of waiting requests only adds fairness.
//! - A request that is answered without a log entry first passes `Shard::barrier` with its read policy. Under the lease
//!   policy, a check of the leader's lease is enough.
//! - No attempt of a write begins for a client that has abandoned it (`queue/requester.rs`).
//! - A batch whose entry was lost in flight is reported as lost, never as failed.
//! - A prefetch never changes a result. It only reads a batch's rows from disk before the batch runs, on other threads
//!   and without the lock (`read/prefetch.rs`).
//! - One place determines which keys changed, and in which order (`events/key_events.rs`).
//! - A damaged replica serves nothing and sends no copy while another replica exists (`recovery/integrity.rs`).
//! - No blocking lock, such as the store's, is held across an await.
//!
//! # Caveats
//! - After a restart, a row engine's files may be *ahead of the log*: they already contain entries that are being
//!   replayed. Such an engine appears empty until the replay catches up, which is why the holdings and the locks never
//!   depend on an engine's contents.
//! - Watches and blocked clients exist only in the leader's memory. After a leader change, EXEC returns nil, and
//!   blocked clients register again.
//!
//! The protocols are described in `docs/internals/`: `log.md`, `transactions.md`, `cross-shard.md`, `blocking.md`,
//! `failover.md`, `migration.md` and `snapshots.md`.

mod applied;
mod apply;
mod events;
mod expiry;
mod fault_injection;
mod lifecycle;
pub(crate) mod locks;
pub(crate) mod log_entry;
mod moving;
pub(crate) mod offline;
pub(crate) mod outcomes;
mod queue;
mod read;
mod recovery;
pub(crate) mod resolution;
mod scratch;
mod scripts;
pub(crate) mod search;
pub(crate) mod slots;
mod snapshot;
mod space;
#[cfg(test)]
mod tests;
mod time;
mod write;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;

pub(crate) use apply::guard::{Moved, NOT_OWNED, Needs, SentTo, owns_keys, serves_keys};
pub(crate) use events::blocked_clients::Unserved;
pub(crate) use events::blocked_clients::claims::{PATIENCE, QueuePosition, arrival_order};
pub(crate) use events::blocked_clients::probes::{Finding, PROBE_WAIT_MAX, Probe, Probed};
pub(crate) use events::blocked_clients::yielding::pushed_keys;
pub use events::blocked_clients::yielding::{adds_elements, sees_elements};
pub use events::blocked_clients::{Blocked, CallOff};
pub(crate) use events::feed::{Change, Feed};
pub(crate) use events::key_events::{ChangedKeys, changed_keys, used_keys};
pub(crate) use events::watch::{REMOTE_WATCH_LASTS, WatchId};
pub(crate) use expiry::may_have_met_expired;
pub(crate) use queue::command_batch::Step;
pub use queue::command_batch::{CommandBatch, Request};
pub(crate) use queue::command_batch::{Submission, is_heavy};
pub(crate) use queue::encoding;
pub use queue::mailbox::Mailbox;
pub(crate) use queue::replies::Replies;
pub(crate) use queue::requester::{CLIENT_LEFT, Requester};
pub(crate) use read::cold::serve_unless_cold;
pub use read::replica::{ExecuteOptions, Executed};
pub use read::serve::Read;
pub(crate) use read::together::Together;
pub(crate) use read::wait_done_or_give_up;
pub(crate) use recovery::integrity::check_only_copy_is_lost;
pub(crate) use recovery::remedy::{Remedy, ShardError};
pub(crate) use recovery::scrub::DigestState;
pub(crate) use scratch::Scratch;
pub(crate) use slots::Claim;
pub(crate) use snapshot::frozen::Frozen;
pub(crate) use snapshot::image::ShardImage;
pub(crate) use space::Space;
pub(crate) use space::admission::Admission;
pub use space::admission::Write;
pub(crate) use space::cleaning::clean_values;
pub(crate) use space::compaction::compact_memory;
pub(crate) use space::eviction::{Candidate, Inquiry, Offer};
pub(crate) use space::forecast::needs_memory_check;
pub(crate) use space::free_memory::MEMORY_BYTES;
pub(crate) use space::full_disk::{begin_reclaiming, disk_demand, reclaim_deleted};
pub(crate) use write::cross_engine::spans_engines;
pub(crate) use write::proposer::DISK_FULL;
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

pub struct ShardOptions {
    pub id: ShardId,
    pub node: NodeId,
    /// The shard's own directory, for engine files and snapshots.
    pub dir: PathBuf,
    pub log: Arc<SharedLog>,
    /// The keyspace rules with which the shard was created. See [`Shard::want_keyspaces`] for changing them.
    pub rules: Arc<KeyspaceRules>,
    /// The slots that the shard owned when it was created. Its snapshot and log record later changes.
    pub first_slots: SlotSet,
    /// The initial thresholds of the compact encodings.
    pub encoding: EncodingSettings,
    pub rows: RowOptions,
    pub shared: Shared,
    /// Log growth in bytes that triggers a snapshot. The last snapshot's size is used instead if that is larger.
    pub snapshot_log_bytes: u64,
    /// Log growth in entries that triggers a snapshot, provided that a quarter of the byte limit is reached too.
    pub snapshot_log_entries: u64,
    pub counters: Arc<Counters>,
    pub pubsub: Arc<PubSub>,
    /// Replication options; `None` on a standalone server.
    pub cluster: Option<ClusterOptions>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The queue is full; wait for [`Shard::room`] and retry.
    Full,
    DiskFull,
    Stopped,
}

pub struct Shard {
    id: ShardId,
    node: NodeId,
    /// The assignment of keys to engines, readable without the store's lock.
    pub keyspaces: moving::Keyspaces,
    pub slots: slots::Slots,
    pub(crate) locks: locks::Locking,
    store: RwLock<Store>,
    shared: RwLock<Shared>,
    queue: queue::Queue,
    outcomes: outcomes::Outcomes,
    pub events: events::Events,
    group: OnceLock<Group>,
    pub(crate) log: Arc<SharedLog>,
    applied: applied::Applied,
    pub time: time::Time,
    pub expiry: expiry::ActiveExpiry,
    pub snapshots: snapshot::SnapshotSchedule,
    pub space: space::Space,
    pub(crate) recovery: recovery::Recovery,
    pub(crate) scripts: scripts::Scripts,
    pub(crate) search: search::Indexes,
    pub reads: read::Reads,
    lifecycle: lifecycle::Lifecycle,
    /// Process-wide counters, shared by all shards.
    pub counters: Arc<Counters>,
    pub pubsub: Arc<PubSub>,
    pub stats: ShardStats,
}

impl Shard {
    pub fn group(&self) -> &Group {
        self.group.get().expect("the group is set before the shard is handed out")
    }

    pub fn id(&self) -> ShardId {
        self.id
    }

    pub fn status(&self) -> GroupStatus {
        self.group().status()
    }

    pub fn shared(&self) -> Shared {
        Shared { clock_step: crate::clock::step(), ..*self.shared.read() }
    }

    pub fn set_shared(&self, shared: Shared) {
        self.queue.change_settings(|settings| settings.bulk_max_bytes = shared.bulk_max_bytes);
        *self.shared.write() = shared;
    }

    /// Returns whether the log is kept in memory only, so that no data outlives the process.
    fn is_cache(&self) -> bool {
        self.log.policy() == FsyncPolicy::Memory
    }
}

/// Waits for a submitted batch, appends its replies to `out` and returns the outcome of its last command.
///
/// Returns `None` if the batch was not executed and never will be, for example because this replica is not the leader,
/// or if the batch was [lost](Mailbox::take_lost).
pub async fn wait_done(mailbox: &Mailbox, out: &mut ReplyBuffer) -> Option<CommandOutcome> {
    std::future::poll_fn(|cx| mailbox.poll_done(cx, out)).await
}

/// Maps Redis's `appendfsync` setting to an fsync policy. `append_only` is set by `appendonly` or by save points.
pub(crate) fn fsync_policy(append_only: bool, append_fsync: &str) -> FsyncPolicy {
    match (append_only, append_fsync) {
        (false, _) => FsyncPolicy::Memory,
        (true, "always") => FsyncPolicy::Always,
        (true, "no") => FsyncPolicy::No,
        (true, _) => FsyncPolicy::EverySec,
    }
}
