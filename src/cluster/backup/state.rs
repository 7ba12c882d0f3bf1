//! The state that the backup tasks of one process share.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use super::error::BackupError;
use super::knowledge::{ExchangeState, Fence, Phase, StorageState};
use super::marks::state::Marks;
use super::options::Options;
use super::progress::{ImageDone, Pending, Point, Progress};
use super::record::{self, FullJob, Record};
use crate::backup::{Archive, ChainId, Mark};
use crate::clock;
use crate::cluster::metadata::{Metadata, MetadataError, Transaction};
use crate::cluster::node::{ClusterNode, OptionalNode};
use crate::codec::{Decode, Encode};
use crate::raft::SharedLog;
use crate::runtime;
use crate::settings::Settings;
use crate::shard::Shard;
use crate::stats::Counters;
use crate::types::{LogIndex, ShardId, UnixMs};

/// How long a change of the record, or of another metadata value, is retried.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(4);

/// The parts of a server that backups use.
pub(crate) struct Parts {
    pub(crate) dir: PathBuf,
    pub(crate) settings: Arc<Settings>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) log: Arc<SharedLog>,
    /// The cluster node, if the server is part of a cluster or is later converted to one.
    pub(crate) cluster: OptionalNode,
    /// The metadata and shards of a server that started as a standalone one.
    pub(crate) standalone: Option<Standalone>,
}

/// Maximum number of segments that a node has in memory.
const SEGMENTS_AT_ONCE: usize = 2;

/// Limits the concurrent uploads of a node's shards.
pub(super) struct UploadLimits {
    pub(super) segments: Semaphore,
    pub(super) image: Semaphore,
}

impl Default for UploadLimits {
    fn default() -> Self {
        Self { segments: Semaphore::new(SEGMENTS_AT_ONCE), image: Semaphore::new(1) }
    }
}

type Standalone = (Arc<Metadata>, Vec<Arc<Shard>>);

/// This process's backup state.
pub(crate) struct Backups {
    pub(crate) archive: Arc<Archive>,
    pub(crate) options: Options,
    pub(crate) settings: Arc<Settings>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) log: Arc<SharedLog>,
    pub(super) dir: PathBuf,
    cluster: OptionalNode,
    /// Cleared at the conversion to a cluster, so that it does not keep alive the replicas that later leave this node.
    standalone: Mutex<Option<Standalone>>,
    /// The record, and the metadata epoch at which it was read.
    cached: Mutex<(u64, Option<Arc<Record>>)>,
    progress: Mutex<(Progress, Pending)>,
    changed: Notify,
    is_ending: AtomicBool,
    pub(super) phase: Mutex<Phase>,
    pub(super) started: Instant,
    pub(super) storage: StorageState,
    pub(super) fence: Fence,
    pub(super) exchange: ExchangeState,
    pub(super) archiver: UploadLimits,
    pub(super) marks: Marks,
    /// The full backup for which this node has uploaded image bytes, and how many.
    pub(super) uploaded: Mutex<(Option<FullJob>, u64)>,
    pub(super) held_bytes: AtomicU64,
}

impl Backups {
    pub(super) fn new(archive: Archive, options: Options, parts: Parts) -> Self {
        let Parts { dir, settings, counters, log, cluster, standalone } = parts;
        Self {
            archive: Arc::new(archive),
            fence: Fence::of(&dir),
            dir,
            options,
            settings,
            counters,
            log,
            cluster,
            standalone: Mutex::new(standalone),
            cached: Mutex::default(),
            progress: Mutex::default(),
            changed: Notify::new(),
            is_ending: AtomicBool::new(false),
            phase: Mutex::default(),
            started: Instant::now(),
            storage: StorageState::default(),
            exchange: ExchangeState::default(),
            archiver: UploadLimits::default(),
            marks: Marks::default(),
            uploaded: Mutex::default(),
            held_bytes: AtomicU64::new(0),
        }
    }

    /// Returns `None` on a standalone server.
    pub(crate) fn node(&self) -> Option<&Arc<ClusterNode>> {
        self.cluster.as_ref()
    }

    /// Returns `None` on a node that is not in a cluster yet.
    pub(crate) fn metadata(&self) -> Option<Arc<Metadata>> {
        match self.node() {
            Some(node) => node.state().and(node.metadata().cloned()),
            None => self.standalone.lock().as_ref().map(|(metadata, _)| Arc::clone(metadata)),
        }
    }

    pub(crate) fn replicas(&self) -> Vec<Arc<Shard>> {
        match self.node() {
            Some(node) => node.shards.all(),
            None => self.standalone.lock().as_ref().map(|(_, shards)| shards.clone()).unwrap_or_default(),
        }
    }

    /// Returns all shards of the server or cluster.
    pub(crate) fn shard_ids(&self) -> Vec<ShardId> {
        match self.node() {
            Some(node) => node.state().map(|state| state.shards.keys().copied().collect()).unwrap_or_default(),
            None => self.replicas().iter().map(|shard| shard.id()).collect(),
        }
    }

    /// Returns whether this process takes marks and runs the jobs.
    pub(crate) fn is_coordinator(&self) -> bool {
        let leads = || self.metadata().is_some_and(|metadata| metadata.group().read_gate());
        !self.is_ending() && (self.node().is_none() || leads())
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.is_ending.load(Relaxed)
    }

    /// Ends the tasks. They outlast the rest of a planned stop, which needs them for its last mark.
    pub(crate) fn end(&self) {
        self.is_ending.store(true, Relaxed);
        self.wake();
    }

    pub(super) fn forget_standalone(&self) {
        *self.standalone.lock() = None;
    }

    /// Waits for the next `wake`, such as after a change of the record. Earlier wakes are missed, so use a timeout.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Like [`changed`](Self::changed), with a timeout.
    pub(super) async fn changed_within(&self, timeout: Duration) {
        let _ = tokio::time::timeout(timeout, self.changed()).await;
    }

    pub(super) fn wake(&self) {
        self.changed.notify_waiters();
    }
}

impl Backups {
    /// Returns this node's copy of the record.
    pub(crate) fn record(&self) -> Option<Arc<Record>> {
        let metadata = self.metadata()?;
        let (epoch, mut cached) = (metadata.epoch(), self.cached.lock());
        if cached.0 != epoch {
            // The coordinator reports a corrupt record when it tries to change it.
            *cached = (epoch, read(&metadata, record::NAME).ok().flatten().map(Arc::new));
        }
        cached.1.clone()
    }

    /// Returns the record, if the last successful check of the archive allowed this node to write.
    fn active(&self) -> Option<Arc<Record>> {
        self.record().filter(|record| self.storage.is_verified(record))
    }

    /// Returns the current chain, if the last successful check of the archive allowed this node to write.
    pub(crate) fn chain(&self) -> Option<ChainId> {
        self.active()?.chain_id()
    }

    /// Returns the current chain, even if this node is not allowed to write to the archive.
    pub(super) fn recorded_chain(&self) -> Option<ChainId> {
        self.record()?.chain_id()
    }

    /// Returns the full backup for which leaders must upload images.
    pub(crate) fn running_full(&self) -> Option<FullJob> {
        self.active()?.running
    }

    /// Returns whether replicas must keep unarchived entries, which they do even while the storage is unreachable.
    pub(crate) fn wants_log(&self) -> bool {
        let is_wanted = |record: Arc<Record>| record.chain.is_some();
        self.metadata().is_none() || self.record().is_some_and(is_wanted)
    }

    /// Ends a chain, unless it has already ended. The coordinator then begins a new one.
    ///
    /// # Errors
    /// If the metadata cannot be changed. The caller must not archive past the break, and should retry.
    pub(crate) async fn break_chain(&self, chain: ChainId, why: String) -> Result<(), BackupError> {
        let current = self.record().filter(|record| record.chain_id() == Some(chain));
        let restorable = current.as_ref().and_then(|record| self.restorable(record));
        self.change(|record| record.break_chain(chain, &why, restorable, clock::wall())).await?;
        if current.is_some() {
            tracing::error!(%chain, "the backup has a gap until the next full backup: {why}");
        }
        Ok(())
    }

    /// If `old` is the current chain, ends it and requests a full backup, which begins the next chain without backoff.
    /// Marks up to `end` stay restorable.
    pub(super) async fn begin_chain(&self, old: Option<ChainId>, why: &str, end: UnixMs) -> Result<(), BackupError> {
        let restart = |record: &mut Record| {
            if record.chain_id() == old {
                old.into_iter().for_each(|chain| record.break_chain(chain, why, None, end));
                record.request(clock::wall());
            }
        };
        self.change(restart).await?;
        tracing::warn!("the backup has a gap until the next full backup: {why}");
        Ok(())
    }

    /// Begins a new chain because the clock is behind `seen`, a time that the old chain has reached.
    pub(super) async fn follow_clock_back(&self, old: Option<ChainId>, seen: UnixMs) -> Result<(), BackupError> {
        let last = match old {
            Some(chain) => self.archive.last_mark_from(chain, seen).await?,
            None => None,
        };
        let end = last.map_or(seen, |mark| mark.time);
        self.begin_chain(old, &format!("the clock was set back from {}", crate::backup::utc(end)), end).await
    }

    /// Changes the record, if there is one. `edit` must be idempotent: it may be called again on its own result.
    pub(super) async fn change<T>(&self, edit: impl Fn(&mut Record) -> T) -> Result<Option<T>, BackupError> {
        self.replace(|record| record.as_mut().map(&edit)).await
    }

    /// Like `change`, for a record that may not exist yet. Returns once this node has applied the change.
    pub(super) async fn replace<T>(&self, edit: impl Fn(&mut Option<Record>) -> T) -> Result<T, BackupError> {
        self.edit_value(record::NAME, edit).await
    }

    /// Like `replace`, for any metadata value.
    pub(super) async fn edit_value<V, T>(
        &self,
        name: &str,
        edit: impl Fn(&mut Option<V>) -> T,
    ) -> Result<T, BackupError>
    where
        V: Clone + PartialEq + Encode + Decode<()>,
    {
        let metadata = self.metadata().ok_or(BackupError::NoCluster)?;
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let retrying = async {
            loop {
                let epoch = metadata.epoch();
                let before = read::<V>(&metadata, name)?;
                let mut after = before.clone();
                let result = edit(&mut after);
                let Some(after) = after.filter(|after| Some(after) != before.as_ref()) else { return Ok(result) };
                let changes = vec![(name.to_owned(), Some(crate::codec::encode(&after)?))];
                let is_accepted = self.commit(&metadata, Transaction::new(Some(epoch), changes), deadline).await?;
                let _ = metadata.watch().wait_for(|state| state.epoch > epoch).await.map(drop);
                if is_accepted {
                    self.wake();
                    return Ok(result);
                }
            }
        };
        tokio::time::timeout_at(deadline, retrying).await.map_err(|_| BackupError::Timeout)?
    }

    async fn commit(&self, metadata: &Metadata, change: Transaction, deadline: Instant) -> Result<bool, BackupError> {
        if let Some(node) = self.node() {
            return Ok(node.commit(change, deadline).await?);
        }
        match metadata.transact(change).await {
            Ok(()) => {}
            Err(MetadataError::Conflict) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
        // With `appendfsync everysec`, a power loss must not undo the archive's ID or a break.
        let log = Arc::clone(&self.log);
        let synced = runtime::run_blocking(move || log.sync().map_err(|error| error.to_string())).await;
        synced.map_err(|error| error.to_string()).flatten().map_err(MetadataError::Raft)?;
        Ok(true)
    }
}

fn read<V: Decode<()>>(metadata: &Metadata, name: &str) -> std::io::Result<Option<V>> {
    metadata.get(name).map(|value| crate::codec::decode(&value)).transpose()
}

/// Upload progress. Updates for a chain or full backup other than the current one are ignored.
impl Backups {
    pub(super) fn progress(&self) -> MappedMutexGuard<'_, Progress> {
        MutexGuard::map(self.progress_and_marks(), |(progress, _)| progress)
    }

    fn progress_and_marks(&self) -> MutexGuard<'_, (Progress, Pending)> {
        let mut guard = self.progress.lock();
        // Read under the lock, so that an older record never replaces a newer one.
        let (record, chain) = (self.record(), guard.0.chain);
        guard.0.follow(record.as_deref());
        if guard.0.chain != chain {
            guard.1 = Pending::default();
        }
        guard
    }

    pub(super) fn advance(&self, chain: Option<ChainId>, note: impl FnOnce(&mut Progress, &mut Pending)) {
        let mut guard = self.progress_and_marks();
        let (progress, pending) = &mut *guard;
        if progress.chain == chain {
            note(progress, pending);
            pending.settle(progress);
        }
    }

    /// Records that the archive can restore a shard up to an entry.
    pub(crate) fn note_archived(&self, chain: ChainId, shard: ShardId, index: LogIndex) {
        self.advance(Some(chain), |progress, _| progress.note_archived(shard, index));
    }

    /// Returns the entry up to which any node has archived a shard, or `None` if this node does not know yet.
    pub(crate) fn archived(&self, chain: ChainId, shard: ShardId) -> Option<LogIndex> {
        let progress = self.progress();
        progress.archived.get(&shard).copied().filter(|_| progress.chain == Some(chain))
    }

    /// Returns whether any node has uploaded a shard's image for a full backup, or that backup has ended.
    pub(crate) fn has_image(&self, job: &FullJob, shard: ShardId) -> bool {
        let progress = self.progress();
        progress.full != Some(job.started) || progress.images.contains_key(&shard)
    }

    pub(crate) fn note_image(&self, job: &FullJob, shard: ShardId, image: ImageDone) {
        self.advance(Some(job.chain), |progress, _| {
            if progress.full == Some(job.started) {
                progress.note_image(shard, image);
            }
        });
    }

    /// Adds to the bytes that this node has uploaded for the running full backup.
    pub(crate) fn note_image_bytes(&self, bytes: u64) {
        let (job, mut uploaded) = (self.running_full(), self.uploaded.lock());
        *uploaded = (job, bytes + if uploaded.0 == job { uploaded.1 } else { 0 });
    }

    /// Records marks, oldest first, that have been uploaded with their `meta` objects or repeat such a mark's state.
    pub(crate) fn note_marks(&self, chain: ChainId, marks: &[Mark]) {
        self.advance(Some(chain), |_, pending| marks.iter().for_each(|mark| pending.push(Point::of(mark))));
    }

    /// Records how much of this node's log is not archived yet.
    pub(crate) fn note_held_bytes(&self, bytes: u64) {
        self.held_bytes.store(bytes, Relaxed);
    }

    /// Returns whether segments should be uploaded at once, because a full backup or a mark is waiting for them.
    pub(crate) fn is_urgent(&self) -> bool {
        self.exchange.is_urgent()
    }

    /// Makes [`is_urgent`](Self::is_urgent) true for a short time. The coordinator passes that on to the other nodes.
    pub(crate) fn hurry(&self) {
        if !self.exchange.hurry() {
            self.wake();
        }
    }
}
