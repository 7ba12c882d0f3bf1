//! A replica's search indexes. The state machine only records which keys change, and background threads index them.
//!
//! `Watcher` (`table.rs`) observes the store, and adds each changed key to the backlog of every index that covers it
//! (`indexed.rs`). `maintenance.rs` works through the backlogs, and scans whole slots (`walk.rs`). A query (`query.rs`)
//! takes a snapshot, indexes the remaining changes and reads documents as of that snapshot (`view.rs`). See
//! `docs/internals/search.md`.
//!
//! # Invariants
//! - An index also contains the keys of arriving slots, and for a while those of lost slots. Queries see only owned
//!   slots.
//! - A running query holds a version of its index, but not the index's lock.
//! - The state machine never waits for an index. Lock order: index, store, table, walks, backlog.

mod contents;
mod files;
mod indexed;
mod maintenance;
mod query;
mod records;
mod snapshot;
mod table;
mod uncommitted;
mod view;
mod walk;

use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

pub(super) use maintenance::{close, start_if_due};
pub(crate) use query::{Answer, KEYS_PER_ANSWER, Output, Question, Task};
pub(crate) use table::Build;
pub(crate) use uncommitted::Uncommitted;

use super::locks::Work;
use super::{CommandBatch, Shard, Space};
use crate::clock;
use crate::command::keys_of;
use crate::limits::LARGE_WRITE_BYTES;
use crate::search::{Catalog, Definition, Summary};
use crate::storage::Address;
use crate::types::{Db, UnixMs};
use indexed::Backlog;
use table::Watcher;

/// Maximum delay of a write to an index that is behind.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// A replica whose backlog exceeds its limit by this factor leaves searches to the other replicas.
const LAG_FACTOR_MAX: usize = 20;
/// `built_count` allows an index this many vectors outside its graph, or a tenth of its documents if that is more.
/// Scanning this many costs about one graph search.
const UNLINKED_MAX: u64 = 2000;
const DELAY_POLL: Duration = Duration::from_millis(2);

pub(crate) struct Indexes {
    watcher: Arc<Watcher>,
    dir: PathBuf,
    opened: UnixMs,
    shard: OnceLock<Weak<Shard>>,
    large_writes: tokio::sync::Mutex<()>,
    /// Held while background maintenance runs.
    maintaining: Arc<tokio::sync::Mutex<()>>,
}

/// Installs a catalog's indexes unless a newer catalog is installed. Returns false on a follower with a stalled disk.
pub(crate) async fn define(shard: &Arc<Shard>, catalog: &Catalog) -> bool {
    let watcher = &shard.search.watcher;
    if watcher.epoch() >= catalog.epoch || shard.lifecycle.is_stopped() {
        return true;
    }
    let dropped = {
        let Some(store) = shard.wait_for_read().await else { return false };
        store.observe(Arc::clone(watcher) as _);
        watcher.define(catalog, &store, shard.search.opened)
    };
    shard.search.shard.get_or_init(|| Arc::downgrade(shard));
    if !dropped.is_empty() {
        dropped.iter().for_each(|indexed| indexed.retire(&shard.space));
        let shard = Arc::clone(shard);
        // Freeing an index is slow too, so drop it on the blocking thread.
        crate::runtime::run_blocking(move || {
            dropped.into_iter().for_each(|it| files::remove(&shard.search.dir, it.id))
        });
    }
    start_if_due(shard);
    true
}

impl Indexes {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self {
            watcher: Arc::default(),
            dir,
            opened: clock::now(),
            shard: OnceLock::new(),
            large_writes: Default::default(),
            maintaining: Arc::default(),
        }
    }

    /// Sets whether the store's current changes belong to an atomic transaction across shards.
    pub(super) fn set_is_committing(&self, is_committing: bool) {
        self.watcher.is_committing.store(is_committing, Relaxed);
    }

    /// Returns the combined summary of all indexes, as of the last work on each.
    pub(crate) fn summary(&self) -> Summary {
        self.watcher.all().iter().map(|indexed| self.watcher.summary(indexed)).sum()
    }

    /// Returns the number of indexes that can serve queries at about full speed.
    pub(crate) fn built_count(&self) -> usize {
        let summaries = self.watcher.all().into_iter().map(|indexed| self.watcher.summary(&indexed));
        summaries.filter(|it| it.unread == 0.0 && it.unlinked <= UNLINKED_MAX.max(it.documents / 10)).count()
    }

    /// Returns the most urgent build in progress. Until the replica has the definitions, all of `catalog` is pending.
    pub(crate) fn build(&self, catalog: &Catalog) -> Option<Build> {
        if self.shard.get().is_none() {
            return catalog.indexes().map(|definition| Build::of(definition, self.opened)).max();
        }
        self.watcher.all().iter().filter_map(|indexed| self.watcher.build(indexed)).max()
    }

    /// Returns whether an index can serve a query without a long wait.
    pub(crate) fn is_built(&self, id: u64) -> bool {
        self.watcher.get(id).filter(|indexed| !self.watcher.awaits_walk(indexed)).is_some_and(|indexed| {
            let backlog = indexed.backlog.lock();
            backlog.waiting() + backlog.stale.as_ref().map_or(0, |_| backlog.deferred)
                <= LAG_FACTOR_MAX * backlog.keys_max
        })
    }

    pub(crate) fn summary_of(&self, index: &Definition) -> Option<Summary> {
        self.watcher.get(index.id).map(|indexed| self.watcher.summary(&indexed))
    }

    /// Returns a key's estimated share of the indexes' memory.
    pub(super) fn bytes_of(&self, db: Db, key: &[u8]) -> u64 {
        let mut bytes = 0;
        self.watcher.table.read().for_each_of(key, |indexed| bytes += indexed.backlog.lock().bytes_per_key());
        if db == Db(0) { bytes } else { 0 }
    }

    /// Counts an evicted key's index memory as freed at once, or eviction would go on until the indexes catch up.
    pub(super) fn credit_eviction(&self, space: &Space, at: Address<'_>) {
        if at.db == Db(0) {
            self.watcher.table.read().for_each_of(at.key, |indexed| indexed.credit_eviction(space));
        }
    }

    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.watcher.is_behind.load(Relaxed)
    }

    /// Applies backpressure: delays a batch for up to `DELAY_MAX` if it writes to an index that is behind.
    pub(super) async fn delay_batch(&self, batch: &CommandBatch) {
        let steps = Vec::from_iter(batch.requests().into_iter().flat_map(|request| request.steps));
        let writes = steps.iter().filter(|step| step.db == Db(0) && step.spec.is_write());
        let keys = writes.flat_map(|step| {
            keys_of(step.spec, &step.borrowed()).unwrap_or_default().into_iter().map(|(at, _)| &step.args[at])
        });
        let keys = Vec::from_iter(keys);
        self.delay_while(batch.bytes(), || keys.iter().any(|key| self.watcher.is_behind_for(key))).await;
    }

    /// Like `delay_batch`, for a transaction's work.
    pub(super) async fn delay_work(&self, work: &Work) {
        self.delay_while(work.bytes(), || {
            !work.replaces_databases() && work.writes_to(|key| self.watcher.is_behind_for(key))
        })
        .await;
    }

    /// Paces a migration to this shard, so that its keys are indexed when their slots are handed over.
    pub(crate) async fn delay_arrival(&self) {
        let all = self.watcher.all();
        let is_behind = |backlog: &Backlog| {
            backlog.arriving.is_some() && backlog.waiting() + backlog.deferred > 2 * backlog.keys_max
        };
        self.delay_while(0, || all.iter().any(|indexed| is_behind(&indexed.backlog.lock()))).await;
    }

    async fn delay_while(&self, bytes: usize, is_behind: impl Fn() -> bool) {
        let waiting = async {
            // Large writes proceed one at a time, and each gets a moment to reach the backlog.
            let turn = if bytes >= LARGE_WRITE_BYTES { Some(self.large_writes.lock().await) } else { None };
            loop {
                if let Some(shard) =
                    self.shard.get().and_then(Weak::upgrade).filter(|_| self.maintaining.try_lock().is_ok())
                {
                    start_if_due(&shard);
                }
                tokio::time::sleep(DELAY_POLL).await;
                if !is_behind() {
                    return drop(turn);
                }
            }
        };
        if is_behind() {
            let _ = tokio::time::timeout(DELAY_MAX, waiting).await;
        }
    }
}
