//! Opens a shard: builds its parts, starts its raft group, then its tasks. Also lets a standalone shard join a cluster.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;

use super::{Lifecycle, ticker};
use crate::clock;
use crate::command::Shared;
use crate::raft::{ClusterOptions, Group, GroupError, GroupOptions};
use crate::runtime::{self, block_in_place};
use crate::shard::applied::Applied;
use crate::shard::apply::Machine;
use crate::shard::events::Events;
use crate::shard::expiry::ActiveExpiry;
use crate::shard::locks::Locking;
use crate::shard::moving::Keyspaces;
use crate::shard::outcomes::Outcomes;
use crate::shard::queue::{Queue, encoding};
use crate::shard::read::Reads;
use crate::shard::recovery::Recovery;
use crate::shard::recovery::history::History;
use crate::shard::recovery::integrity::Integrity;
use crate::shard::recovery::panics::Panics;
use crate::shard::scripts::Scripts;
use crate::shard::scripts::slow_scripts::SlowScripts;
use crate::shard::slots::{FailedParts, Holdings, Slots};
use crate::shard::snapshot::SnapshotSchedule;
use crate::shard::space::Space;
use crate::shard::time::Time;
use crate::shard::write::proposer::Proposer;
use crate::shard::{Shard, ShardError, ShardOptions};
use crate::stats::ShardStats;
use crate::storage::keyed_hash;
use crate::storage::rows::{LogSync, RowOptions};
use crate::storage::store::Store;
use crate::types::{LogIndex, SlotSet, UnixMs};

impl Shard {
    /// Opens the store, restores the last snapshot, replays the log and starts the proposer. On a standalone server,
    /// the shard can serve as soon as this returns.
    pub async fn open(options: ShardOptions) -> Result<Arc<Self>, ShardError> {
        let log_end = options.log.view(options.id).last_index().unwrap_or_default();
        let shard = Self::assemble(&options, SlowScripts::open(&options.dir, log_end)?, log_end)?;
        if shard.is_replicated() {
            block_in_place(|| encoding::inherit_from_log(&shard));
        }
        let machine = Machine::new(Arc::clone(&shard));
        let group_options = GroupOptions {
            id: options.id,
            node: options.node,
            dir: options.dir.clone(),
            log: options.log,
            cluster: options.cluster,
        };
        let group = Group::open(group_options, machine).await?;
        group.delay_commit_notices();
        shard.install_read_time_source(&group);
        let _ = shard.group.set(group);
        shard.snapshots.set_last_index(shard.status().snapshot_index.unwrap_or(0));
        shard.keep_running("the log proposer task", runtime::queued(Proposer::new(Arc::clone(&shard)).run()));
        if !shard.is_replicated() {
            shard.advance_log_past_engines().await;
        }
        shard.keep_running("the shard maintenance task", ticker::tick_forever(Arc::clone(&shard)));
        Ok(shard)
    }

    /// Opens the store and builds the shard, without a raft group or tasks.
    pub(in crate::shard) fn assemble(
        options: &ShardOptions,
        slow_scripts: SlowScripts,
        log_end: LogIndex,
    ) -> Result<Arc<Self>, ShardError> {
        keyed_hash::draw_secret(clock::entropy());
        let panics = Panics::open(&options.dir, options.cluster.is_some(), log_end)?;
        let failed_parts = FailedParts::open(&options.dir)?;
        let history = History::open(&options.dir, options.cluster.is_some())?;
        let keyspaces = Keyspaces::new(Arc::clone(&options.rules));
        let log = Arc::clone(&options.log);
        let rows = RowOptions { log: LogSync::new(move || log.sync()), ..options.rows.clone() };
        // Opening can be slow, so let other tasks serve clients meanwhile.
        let mut store =
            block_in_place(|| Store::open(&options.dir, Arc::clone(&options.rules), &options.encoding, &rows))?;
        store.set_slots(options.first_slots.clone(), SlotSet::new(), false);
        if options.cluster.is_some() {
            store.join_cluster();
        }
        let queue = Queue::new(clock::entropy(), options.cluster.is_some());
        let Shared { databases, bulk_max_bytes, .. } = options.shared;
        queue.change_settings(|settings| {
            (settings.databases, settings.bulk_max_bytes) = (databases, bulk_max_bytes);
            settings.encoding = options.encoding.clone();
        });
        let integrity = Integrity::open(&options.dir, options.cluster.is_some());
        Ok(Arc::new(Self {
            id: options.id,
            node: options.node,
            keyspaces,
            slots: Slots::new(
                Holdings::new(options.id, options.first_slots.clone()),
                failed_parts,
                options.dir.clone(),
            ),
            locks: Locking::default(),
            space: Space::new(options, &mut store),
            store: RwLock::new(store),
            shared: RwLock::new(options.shared),
            queue,
            events: Events::new(clock::entropy(), Arc::clone(&options.pubsub)),
            group: OnceLock::new(),
            log: Arc::clone(&options.log),
            applied: Applied::new(log_end),
            time: Time::new(Arc::clone(&options.counters)),
            expiry: ActiveExpiry::new(),
            snapshots: SnapshotSchedule::new(options.snapshot_log_bytes, options.snapshot_log_entries),
            lifecycle: Lifecycle::new(options.cluster.is_some(), history.is_foreign()),
            recovery: Recovery::new(options.id, history, integrity, panics),
            scripts: Scripts::new(slow_scripts),
            search: crate::shard::search::Indexes::new(options.dir.clone()),
            reads: Reads::default(),
            outcomes: Outcomes::new(Arc::clone(&options.counters)),
            counters: Arc::clone(&options.counters),
            pubsub: Arc::clone(&options.pubsub),
            stats: ShardStats::default(),
        }))
    }

    /// Runs a task for the lifetime of the shard. Clients depend on the task, so a panic stops the shard: waiting
    /// clients get an error, and the shard can be reopened.
    fn keep_running(self: &Arc<Self>, what: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let task = runtime::spawn(work);
        let (abort, shard) = (task.abort_handle(), Arc::clone(self));
        let watcher = runtime::spawn(async move {
            if task.await.is_err_and(|error| error.is_panic()) {
                shard.fail_after_panic(what);
            }
        });
        self.lifecycle.tasks.lock().push((abort, watcher));
    }

    /// Makes a standalone server's shard a replicated one. It keeps only `first_slots`, which must contain all its
    /// keys.
    pub async fn join(self: &Arc<Self>, cluster: &ClusterOptions, first_slots: SlotSet) -> Result<(), GroupError> {
        self.group().join(&cluster.bus).await?;
        self.install_read_time_source(self.group());
        self.slots.begin_with(&mut self.lock_for_machine(), Holdings::new(self.id, first_slots));
        self.note_conversion();
        self.queue.fence_entries();
        self.lifecycle.replicated.store(true, Ordering::Release);
        // Wait for an empty sweep, because the entries without a fence must be applied before another replica can lead.
        self.queue.submit_and_wait(|encoder| encoder.expire(UnixMs(i64::MIN), 0)).await;
        Ok(())
    }

    /// Installs the callback through which the group reports this shard's read time to other replicas.
    fn install_read_time_source(self: &Arc<Self>, group: &Group) {
        let weak = Arc::downgrade(self);
        group.set_time(move || weak.upgrade().map_or(i64::MIN, |shard| shard.time.of_read(clock::now()).0));
    }

    /// Records that a backup must not replay past this point, because a cluster's shard has different initial slots.
    /// Blocks on I/O.
    pub(crate) fn note_conversion(&self) {
        self.recovery.note_departure(LogIndex(self.applied_index().0 + 1), "the server became a cluster");
    }
}
