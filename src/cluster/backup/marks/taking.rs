//! Takes marks on the coordinator, one at a time.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::agreement::CutError;
use super::cut::Cause;
use super::outbox::Taken;
use super::state::Describe;
use super::upload::upload;
use crate::backup::{ArchiveError, Label, Mark};
use crate::clock;
use crate::cluster::backup::state::Backups;
use crate::cluster::metadata::Metadata;
use crate::cluster::metadata::state::RESTORE;
use crate::types::UnixMs;

/// How long a named mark, or that of a full backup, is retried.
const REQUESTED_MARK_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(20);

#[derive(Debug, thiserror::Error)]
pub(in crate::cluster::backup) enum MarkError {
    #[error(transparent)]
    CutError(#[from] CutError),
    #[error("this node is not the coordinator, or the chain has ended")]
    NotCoordinator,
    #[error("the list of shards has changed")]
    ShardsChanged,
    #[error("the clock was set back; try again after the next full backup")]
    ClockWentBack,
    #[error("a restore or a live import has loaded only some keys")]
    HalfLoaded,
    /// The server is starting or shutting down.
    #[error("cannot read the users and settings: {0}")]
    Meta(#[from] io::Error),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
}

impl Backups {
    /// Sets the source of the users, functions and settings for marks. No mark is taken before this call.
    pub(crate) fn describe_with(&self, describe: Describe) {
        self.marks.describe.get_or_init(|| describe);
    }

    /// Returns whether a restore or a live import has loaded only some keys. A restore of that state would serve them.
    pub(in crate::cluster::backup) fn is_half_loaded(&self, metadata: &Metadata) -> bool {
        metadata.get(RESTORE).is_some() || metadata.is_loading_import(&self.counters.import)
    }

    /// Returns how long the last hold that this process coordinated took. No shard paused for longer.
    pub(crate) fn mark_pause_us(&self) -> u64 {
        self.marks.pause_us.load(Relaxed)
    }
}

fn check(backups: &Backups) -> Result<(), MarkError> {
    let metadata = backups.metadata().filter(|_| backups.is_coordinator()).ok_or(MarkError::NotCoordinator)?;
    if backups.is_half_loaded(&metadata) { Err(MarkError::HalfLoaded) } else { Ok(()) }
}

/// Returns a mark of an instant after `asked`. Callers that asked before a mark began share it.
async fn attempt(backups: &Backups, asked: Instant, cause: Cause) -> Result<Taken, MarkError> {
    let mut taker = backups.marks.taker.lock().await;
    if let Some((_, mark)) = taker.last.as_ref().filter(|(began, _)| *began > asked) {
        return Ok(mark.clone());
    }
    check(backups)?;
    let chain = backups.recorded_chain().ok_or(MarkError::NotCoordinator)?;
    // Times must increase, because they identify and order the marks of a chain.
    let own = taker.last.as_ref().filter(|(_, mark)| mark.chain == chain).map(|(_, mark)| mark.time);
    let full = backups.record().and_then(|record| record.last_full).filter(|full| full.job.chain == chain);
    let previous = own.max(full.map(|full| full.mark)).max(backups.progress().reached).unwrap_or(UnixMs(0));
    if previous.0 - clock::wall().0 > clock::SKEW_MAX_MS {
        // Upload the waiting marks first, or they would be dropped with their chain. A failure shows in the status.
        drop(upload(backups, None).await);
        drop(backups.follow_clock_back(Some(chain), previous).await);
        return Err(MarkError::ClockWentBack);
    }
    if clock::wall() <= previous {
        sleep(Duration::from_millis(1)).await;
    }
    let (began, ids) = (Instant::now(), backups.shard_ids());
    let cut = taker.cutter.cut(backups, &ids, cause).await;
    backups.marks.pause_us.store(taker.cutter.pause.as_micros() as u64, Relaxed);
    let (shards, time) = (cut?, clock::wall().max(UnixMs(previous.0 + 1)));
    // Check again: the local list of shards is current only while this node holds the metadata leader's lease.
    check(backups)?;
    if backups.shard_ids() != ids {
        return Err(MarkError::ShardsChanged);
    }
    let describe = backups.marks.describe.get().ok_or_else(|| io::Error::other("the server is starting"))?;
    let mark = Taken { chain, time, label: None, shards, meta: describe()? };
    taker.last = Some((began, mark.clone()));
    Ok(mark)
}

/// Takes a mark, retrying transient errors until `deadline`.
pub(super) async fn take_with_retry(backups: &Backups, deadline: Instant) -> Result<Taken, MarkError> {
    let asked = Instant::now();
    loop {
        match attempt(backups, asked, Cause::Requested).await {
            // The lease of a busy coordinator may expire briefly.
            Err(MarkError::NotCoordinator | MarkError::CutError(_) | MarkError::ShardsChanged | MarkError::Meta(_))
                if Instant::now() + RETRY < deadline && backups.recorded_chain().is_some() =>
            {
                sleep(RETRY).await;
            }
            result => return result,
        }
    }
}

/// Takes a mark, and uploads it with its `meta` object.
pub(in crate::cluster::backup) async fn take(backups: &Arc<Backups>, name: Option<String>) -> Result<Mark, MarkError> {
    let taken = take_with_retry(backups, Instant::now() + REQUESTED_MARK_TIMEOUT).await?;
    upload(backups, Some(Taken { label: name.map(Label::Named), ..taken })).await?.ok_or(MarkError::NotCoordinator)
}

/// Takes a mark, and returns its time. Needs the storage only if the state differs from that of the last upload.
pub(in crate::cluster::backup) async fn take_unless_uploaded(backups: &Backups) -> Result<UnixMs, MarkError> {
    let taken = take_with_retry(backups, Instant::now() + REQUESTED_MARK_TIMEOUT).await?;
    let time = taken.time;
    if backups.marks.outbox.lock().is_uploaded(&taken) {
        note_repeated(backups, taken);
    } else {
        upload(backups, Some(taken)).await?.ok_or(MarkError::NotCoordinator)?;
    }
    Ok(time)
}

/// Counts a mark as uploaded, because the last mark in the archive has the same state.
fn note_repeated(backups: &Backups, Taken { chain, time, shards, .. }: Taken) {
    backups.note_marks(chain, &[Mark { time, label: None, shards, meta: Default::default() }]);
}

/// Takes the periodic marks, whenever this process is the coordinator.
pub(super) async fn take_forever(backups: Arc<Backups>) {
    let mut has_failed = false;
    while !backups.is_ending() {
        let backoff = backups.marks.taker.lock().await.cutter.backoff;
        sleep(backoff.interval(backups.options.mark_interval, has_failed)).await;
        let next_hold = backups.marks.taker.lock().await.cutter.next_periodic_hold;
        sleep_until(next_hold.unwrap_or_else(Instant::now)).await;
        let result = attempt(&backups, Instant::now(), Cause::Periodic).await;
        has_failed = matches!(result, Err(MarkError::CutError(CutError::Moved(_))));
        match result {
            Ok(mark) => {
                if backups.marks.outbox.lock().add_periodic(&mark) {
                    note_repeated(&backups, mark);
                }
            }
            Err(MarkError::NotCoordinator) => backups.marks.outbox.lock().forget_uploaded(),
            Err(error) => tracing::debug!(%error, "skipped a periodic backup mark"),
        }
    }
}
