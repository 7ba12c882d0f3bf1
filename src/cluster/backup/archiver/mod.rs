//! Uploads the log segments and images of the shards that this node leads. See `docs/internals/backup.md`.
//!
//! `segments` finds the archive's end and uploads the applied entries after it. If the leader's log lacks some, another
//! replica uploads them (`peers`). `images` uploads a shard's whole state, for a full backup and as its first object in
//! a chain.
//!
//! # Invariants
//! - An archived entry is applied, and on the disks of a majority.
//! - A segment continues the archive's end, whose log ID the uploader has in its own log.
//! - No segment spans a `Departure` or a missing entry: the chain breaks instead.
//! - Every replica keeps the entries that the archive lacks, while its disk has room.

mod images;
mod peers;
mod segments;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::state::Backups;
use crate::backup::{ArchiveError, ChainId, EntryId};
use crate::cluster::metadata::METADATA_GROUP;
use crate::ordered::VecMap;
use crate::raft::types::LogId;
use crate::raft::{FsyncPolicy, SharedLog};
use crate::runtime;
use crate::shard::Shard;
use crate::types::{LogIndex, ShardId};
pub(super) use peers::serve;

/// The maximum size of a segment, unless it has only one entry. This many unarchived bytes also start an upload early.
const SEGMENT_BYTES: u64 = 16 << 20;
/// How often the shards are polled. Polling does not wake a quiescent shard.
const TICK: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_secs(1);
/// The maximum backoff for images, because each attempt may read the whole shard.
const IMAGE_RETRY_MAX: Duration = Duration::from_secs(60);
/// The maximum upload interval while a shard is moving or being retired, because that deletes a replica's log.
const TRANSIT_INTERVAL: Duration = Duration::from_millis(250);
/// How long a retired shard waits for the storage before the chain breaks, so that the resharding can end.
const RETIRED_WAIT: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, thiserror::Error)]
enum Setback {
    /// A retry may succeed.
    #[error("{0}")]
    Transient(String),
    /// Like `Transient`, but shown in the status.
    #[error("{0}")]
    Storage(String),
    /// Replaying the archive no longer yields the shard's state.
    #[error("{0}")]
    Broken(String),
}

impl Setback {
    fn transient(error: impl ToString) -> Self {
        Self::Transient(error.to_string())
    }
}

impl From<ArchiveError> for Setback {
    fn from(error: ArchiveError) -> Self {
        Self::Storage(error.to_string())
    }
}

/// The failures of one task since its last success.
struct Failure {
    since: Instant,
    storage_error: Option<String>,
}

/// The end of a shard's objects in a chain, as its leader knows it.
#[derive(Clone)]
enum End {
    /// The objects have not been listed yet.
    Unknown,
    /// There are no objects, so an image must come first.
    Nothing,
    /// The objects reach this entry.
    At(EntryId),
    /// The chain cannot be continued, for this reason.
    Broken(String),
}

/// Archives one shard into one chain, during one term.
struct Archiver {
    backups: Arc<Backups>,
    shard: Arc<Shard>,
    chain: ChainId,
    term: u64,
    end: Mutex<End>,
    segments_failure: Mutex<Option<Failure>>,
    image_failure: Mutex<Option<Failure>>,
}

/// An archiver with its tasks, which end when it is dropped.
struct Running {
    archiver: Arc<Archiver>,
    segments: Option<JoinHandle<()>>,
    image: Option<JoinHandle<()>>,
    /// When the last upload of segments began. `None` makes a new leader upload at once, in case the old one leaves.
    begun: Option<Instant>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.segments.iter().chain(&self.image).for_each(JoinHandle::abort);
    }
}

/// Keeps the shards' logs from being purged until the archiver has started. Must be called before any shard opens.
pub(crate) fn hold_from_start(log: &SharedLog) {
    log.hold_for_archive(Arc::new(|shard| (shard != METADATA_GROUP).then_some(LogIndex(0))));
}

pub(super) fn start(backups: &Arc<Backups>) {
    let weak = Arc::downgrade(backups);
    backups.log.hold_for_archive(Arc::new(move |shard| {
        let backups = weak.upgrade().filter(|backups| shard != METADATA_GROUP && backups.wants_log())?;
        let archived = backups.record().and_then(|record| backups.archived(record.chain_id()?, shard));
        Some(LogIndex(archived.map_or(0, |index| index.0 + 1)))
    }));
    runtime::spawn(archive_forever(Arc::clone(backups)));
}

async fn archive_forever(backups: Arc<Backups>) {
    let mut running: VecMap<ShardId, Running> = VecMap::new();
    let mut retired = VecMap::new();
    while !backups.is_ending() {
        let (replicas, recorded) = (backups.replicas(), backups.recorded_chain());
        backups.note_held_bytes(replicas.iter().map(|shard| shard.group().unarchived_bytes()).sum());
        running.retain(|_, running| Some(running.archiver.chain) == recorded && running.archiver.is_leader_in_term());
        *backups.storage.shard_error.lock() = running.values().find_map(|running| running.archiver.storage_error());
        break_chain_for_retired(&backups, &replicas, &mut retired).await;
        if let Some(chain) = backups.chain().filter(|chain| Some(*chain) == recorded) {
            for shard in replicas.into_iter().filter(|shard| shard.leads()) {
                running.entry(shard.id()).or_insert_with(|| Running::new(&backups, shard, chain)).start_due_tasks();
            }
        }
        tokio::time::sleep(TICK).await;
    }
}

/// Breaks the chain if a retired shard's log is still unarchived after `RETIRED_WAIT`. This runs outside the shard's
/// archiver, which may be hung or may not have started.
async fn break_chain_for_retired(backups: &Backups, replicas: &[Arc<Shard>], since: &mut VecMap<ShardId, Instant>) {
    let Some((chain, state)) = backups.recorded_chain().zip(backups.node().and_then(|node| node.state())) else {
        return since.clear();
    };
    let going = replicas.iter().filter(|shard| state.sharding.going.contains(&shard.id()) && shard.is_leader());
    let waiting = going.filter(|it| it.slots.holdings().is_retired() && it.group().archive_lacks(it.applied_index()));
    *since = waiting.map(|shard| (shard.id(), since.get(&shard.id()).copied().unwrap_or_else(Instant::now))).collect();
    if let Some((shard, _)) = since.iter().find(|(_, since)| since.elapsed() >= RETIRED_WAIT) {
        record_gap(backups, chain, *shard, "it was retired before its log could be archived").await;
    }
}

/// Breaks the chain. Sleeps after a failure, to delay the next attempt.
async fn record_gap(backups: &Backups, chain: ChainId, ShardId(shard): ShardId, reason: &str) {
    if let Err(error) = backups.break_chain(chain, format!("shard {shard}: {reason}")).await {
        tracing::warn!(shard, %error, "cannot record a gap in the backup; will retry");
        tokio::time::sleep(RETRY).await;
    }
}

impl Running {
    fn new(backups: &Arc<Backups>, shard: Arc<Shard>, chain: ChainId) -> Self {
        let (backups, term) = (Arc::clone(backups), shard.leadership().borrow().term);
        let (end, segments_failure, image_failure) = (Mutex::new(End::Unknown), Mutex::default(), Mutex::default());
        let archiver = Arc::new(Archiver { backups, shard, chain, term, end, segments_failure, image_failure });
        Self { archiver, segments: None, image: None, begun: None }
    }

    fn start_due_tasks(&mut self) {
        let is_free = |task: &Option<JoinHandle<()>>| task.as_ref().is_none_or(JoinHandle::is_finished);
        if is_free(&self.segments) && self.archiver.are_segments_due(self.begun) {
            self.begun = Some(Instant::now());
            let archiver = Arc::clone(&self.archiver);
            self.segments = Some(runtime::spawn(async move {
                archiver.settle(archiver.advance().await, &archiver.segments_failure, RETRY).await;
            }));
        }
        if !self.archiver.is_image_due() {
            *self.archiver.image_failure.lock() = None;
        } else if is_free(&self.image) {
            let archiver = Arc::clone(&self.archiver);
            self.image = Some(runtime::spawn(async move {
                archiver.settle(archiver.upload_image().await, &archiver.image_failure, IMAGE_RETRY_MAX).await;
            }));
        }
    }
}

impl Archiver {
    fn end(&self) -> End {
        self.end.lock().clone()
    }

    fn move_end(&self, entry: EntryId) {
        let mut end = self.end.lock();
        if !matches!(*end, End::Broken(_)) {
            *end = End::At(entry);
            self.backups.note_archived(self.chain, self.shard.id(), entry.index);
        }
    }

    fn storage_error(&self) -> Option<String> {
        [&self.segments_failure, &self.image_failure].iter().find_map(|it| it.lock().as_ref()?.storage_error.clone())
    }

    fn is_leader_in_term(&self) -> bool {
        self.shard.is_leader() && !self.shard.has_failed() && self.shard.leadership().borrow().term == self.term
    }

    async fn confirm_leadership(&self) -> Result<(), Setback> {
        let leads = self.shard.read_barrier().await && self.is_leader_in_term();
        if leads { Ok(()) } else { Err(Setback::transient("this node may not lead the shard any more")) }
    }

    fn are_segments_due(&self, begun: Option<Instant>) -> bool {
        let end = match self.end() {
            End::Unknown | End::Broken(_) => return true,
            End::Nothing => return false,
            End::At(end) => end.index,
        };
        let (backups, next) = (&self.backups, LogIndex(end.0 + 1));
        let is_late = |elapsed| elapsed >= backups.options.upload_interval;
        let is_in_transit = |elapsed| elapsed >= TRANSIT_INTERVAL && self.is_in_transit();
        check_continuity(backups, &self.shard, end).is_err()
            || (self.shard.applied_index() >= next
                && (begun.map(|begun| begun.elapsed()).is_none_or(|it| is_late(it) || is_in_transit(it))
                    || self.segments_failure.lock().is_some()
                    || backups.is_urgent()
                    || backups.log.view(self.shard.id()).bytes_from(next) >= SEGMENT_BYTES))
    }

    /// Returns whether a replica of the shard is moving, or the shard is being retired.
    fn is_in_transit(&self) -> bool {
        let (id, state) = (self.shard.id(), self.backups.node().and_then(|node| node.state()));
        state.is_some_and(|state| state.moves.contains_key(&id) || state.sharding.going.contains(&id))
    }

    /// Handles a step's outcome. Backs off after a failure, to delay the next attempt.
    async fn settle(&self, outcome: Result<(), Setback>, failure: &Mutex<Option<Failure>>, pause_max: Duration) {
        let error = match outcome {
            Ok(()) => return *failure.lock() = None,
            Err(Setback::Broken(reason)) => {
                *self.end.lock() = End::Broken(reason.clone());
                return record_gap(&self.backups, self.chain, self.shard.id(), &reason).await;
            }
            Err(error) => error,
        };
        let since = {
            let mut failure = failure.lock();
            let failure = failure.get_or_insert_with(|| {
                tracing::warn!(shard = self.shard.id().0, %error, "cannot archive a shard; will retry");
                Failure { since: Instant::now(), storage_error: None }
            });
            if let Setback::Storage(error) = error {
                failure.storage_error = Some(error);
            }
            failure.since
        };
        tokio::time::sleep((since.elapsed() / 4).clamp(RETRY, pause_max)).await;
    }
}

fn entry_id(id: LogId) -> EntryId {
    EntryId { term: id.leader_id.term, node: id.leader_id.node_id, index: LogIndex(id.index) }
}

/// Fails if replaying the replica's applied entries after `end` may not yield its state.
fn check_continuity(backups: &Backups, shard: &Shard, end: LogIndex) -> Result<(), Setback> {
    if backups.log.policy() == FsyncPolicy::Memory {
        return Err(Setback::Broken("the log is not written to disk (appendonly no without save points)".to_owned()));
    }
    match shard.recovery.last_departure().filter(|departure| departure.index > end) {
        Some(departure) => Err(Setback::Broken(departure.reason)),
        None => Ok(()),
    }
}
