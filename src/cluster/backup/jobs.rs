//! The coordinator's jobs: full backups, recording the ends of broken chains, and retention.
//!
//! A full backup waits for the leaders' images, takes a mark, waits until the segments reach it, and writes the
//! manifest.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::error::BackupError;
use super::progress::Point;
use super::record::{FullDone, FullJob, Record};
use super::state::Backups;
use super::{marks, schedule, storage};
use crate::backup::{ArchiveError, Break, ChainId, Manifest, Mark, Window};
use crate::clock;
use crate::level::Level;
use crate::ordered::IntoTree;
use crate::runtime;
use crate::types::human;

/// The interval between steps while a full backup runs.
const BUSY_STEP: Duration = Duration::from_millis(50);
const IDLE_STEP: Duration = Duration::from_millis(500);
/// A step that keeps failing for this long is reported.
const PATIENCE: Duration = Duration::from_secs(5);
/// Retention runs after each full backup, and at this interval.
const RETENTION_INTERVAL: Duration = Duration::from_secs(3600);
const RETENTION_RETRY: Duration = Duration::from_secs(300);

/// Every this many `check_interval`s, the coordinator verifies that the last full backup is still in the archive.
const CHECKS_PER_FULL_CHECK: u32 = 30;

/// The coordinator's in-memory state between steps. A new coordinator can continue without it.
#[derive(Default)]
struct Jobs {
    /// The manifest of the running full backup. It is written once the uploaded segments reach its mark.
    manifest: Option<Manifest>,
    /// The broken chain whose `break` object has been written.
    ended: Option<ChainId>,
    /// The last full backup as of the last retention run, and when retention is due again.
    retained: Option<(FullJob, Instant)>,
    /// When `step` last ran `check_last_full` without an error.
    checked: Option<Instant>,
    retaining: Option<JoinHandle<Result<(), BackupError>>>,
}

/// Runs the jobs whenever this process is the coordinator.
pub(super) async fn run_forever(backups: Arc<Backups>) {
    let (mut jobs, mut last_success) = (Jobs::default(), Instant::now());
    while !backups.is_ending() {
        let outcome = if backups.is_coordinator() { jobs.step(&backups).await } else { Ok(()) };
        let problem = outcome.as_ref().err().filter(|_| last_success.elapsed() >= PATIENCE).map(ToString::to_string);
        if backups.exchange.note_job_problem(problem.clone())
            && let Some(problem) = problem
        {
            tracing::warn!("backups are held up: {problem}");
        }
        if outcome.is_err() {
            tokio::time::sleep(IDLE_STEP).await;
            continue;
        }
        last_success = Instant::now();
        backups.changed_within(if backups.running_full().is_some() { BUSY_STEP } else { IDLE_STEP }).await;
    }
}

impl Jobs {
    async fn step(&mut self, backups: &Arc<Backups>) -> Result<(), BackupError> {
        let Some(record) = backups.record().filter(|record| record.url == backups.options.url) else {
            return storage::adopt_url(backups).await;
        };
        if !backups.may_write() {
            return Ok(());
        }
        if let Some(gap) = record.gap.as_ref().filter(|gap| self.ended != Some(gap.chain)) {
            backups.archive.put_break(gap.chain, &Break { time: gap.at, reason: gap.reason.clone() }).await?;
            self.ended = Some(gap.chain);
        }
        if let Some(job) = record.running {
            return self.advance(backups, job).await;
        }
        if let Some(seen) = record.time_after(clock::wall()) {
            return backups.follow_clock_back(record.chain_id(), seen).await;
        }
        let options = &backups.options;
        if record.chain.is_some() && !options.is_continuous {
            // Continuous archiving was turned off at a restart.
            backups.change(Record::end_idle_chain).await?;
        } else if schedule::next_full(&record, options, Level::in_force()).is_some_and(|due| due <= clock::wall()) {
            let fresh = ChainId(clock::entropy());
            backups.change(|record| record.begin(fresh, clock::wall())).await?;
            tracing::info!("a full backup has started");
        } else {
            backups.replace_unreadable_backup(&record).await?;
        }
        self.retain(backups, &record).await;
        if self.checked.is_none_or(|at| at.elapsed() >= backups.check_interval() * CHECKS_PER_FULL_CHECK) {
            check_last_full(backups).await?;
            self.checked = Some(Instant::now());
        }
        Ok(())
    }

    async fn advance(&mut self, backups: &Arc<Backups>, job: FullJob) -> Result<(), BackupError> {
        self.manifest.take_if(|manifest| manifest.started != job.started);
        if self.manifest.is_none() {
            self.manifest = prepare(backups, job).await?;
        }
        let Some(manifest) = &self.manifest else { return Ok(()) };
        if !backups.progress().reaches(&Point::of(&manifest.mark)) {
            backups.hurry();
            return Ok(());
        }
        // Check that this cluster is still the archive's writer: a chain's first manifest makes it the newest chain.
        backups.confirm_writer().await?;
        match backups.archive.put_manifest(job.chain, manifest).await {
            Ok(()) => finish(backups, job, manifest).await,
            Err(error) if error.is_damage() => backups.break_chain(job.chain, error.to_string()).await,
            Err(error) => Err(error.into()),
        }
    }

    /// Starts retention if it is due, in its own task, because it may have many objects to delete.
    async fn retain(&mut self, backups: &Arc<Backups>, record: &Record) {
        if let Some(task) = self.retaining.take_if(|task| task.is_finished())
            && let Ok(Err(error)) = task.await
        {
            tracing::warn!("cannot delete expired backups: {error}");
            self.retained = self.retained.map(|(job, _)| (job, Instant::now() + RETENTION_RETRY));
        }
        let Some((length, last)) = backups.options.retention.zip(record.last_full) else { return };
        let is_due = self.retained.is_none_or(|(job, due)| job != last.job || Instant::now() >= due);
        if !is_due || self.retaining.is_some() {
            return;
        }
        self.retained = Some((last.job, Instant::now() + RETENTION_INTERVAL));
        let two_intervals = backups.options.full_interval_ms.map(|ms| Duration::from_millis(2 * ms.unsigned_abs()));
        let window = Window { length, step_max: two_intervals.unwrap_or(length / 2).max(RETENTION_INTERVAL) };
        let backups = Arc::clone(backups);
        self.retaining = Some(runtime::spawn(async move {
            let current = backups.record().and_then(|record| record.chain_id());
            let retained = backups.archive.retain(clock::wall(), window, current).await;
            backups.note_retention(retained.as_ref().err().map(ToString::to_string)).await?;
            let removed = retained?;
            if removed.objects > 0 {
                tracing::info!(fulls = removed.fulls, objects = removed.objects, "deleted expired backups");
            }
            Ok(())
        }));
    }
}

/// Begins a new chain if a lifecycle rule or an operator has deleted the last full backup, or its key is gone.
pub(super) async fn check_last_full(backups: &Backups) -> Result<(), BackupError> {
    let idle = backups.record().filter(|it| it.running.is_none() && it.requested.is_none() && it.gap.is_none());
    let Some((job, chain)) = idle.and_then(|it| Some((it.last_full?.job, it.chain_id()))) else { return Ok(()) };
    match backups.archive.check_full(job.chain, job.started).await {
        Err(error)
            if (error.is_damage() || matches!(error, ArchiveError::NoKey(_)))
                && backups.archive.id().await?.is_some() =>
        {
            backups.begin_chain(chain, &error.to_string(), clock::wall()).await
        }
        checked => Ok(checked?),
    }
}

/// Takes the mark and returns the manifest, once all shards have an image.
async fn prepare(backups: &Arc<Backups>, job: FullJob) -> Result<Option<Manifest>, BackupError> {
    if !backups.shard_ids().into_iter().all(|shard| backups.has_image(&job, shard)) {
        return Ok(None);
    }
    if backups.record().is_some_and(|record| record.is_sealed) {
        // The previous coordinator may have failed between writing the manifest and updating the record.
        let written = backups.archive.manifests(job.chain).await?;
        if let Some(manifest) = written.iter().find(|manifest| manifest.started == job.started) {
            return finish(backups, job, manifest).await.map(|()| None);
        }
    }
    backups.change(|record| record.is_sealed |= record.running == Some(job)).await?;
    // Read the images before taking the mark, so that none is later than the mark.
    let done = backups.progress().images.clone();
    let mark = take_mark(backups, None).await?;
    let images: Option<Vec<_>> = mark.shards.keys().map(|shard| Some((*shard, *done.get(shard)?))).collect();
    // `images` is `None` if a shard was added meanwhile and has no image yet.
    Ok(images.map(|images| Manifest {
        started: job.started,
        bytes: images.iter().map(|(_, image)| image.bytes).sum(),
        images: images.into_iter().map(|(shard, image)| (shard, image.index)).into_map(),
        mark,
    }))
}

async fn finish(backups: &Backups, job: FullJob, manifest: &Manifest) -> Result<(), BackupError> {
    let (finished, level) = (clock::wall(), Level::in_force().0);
    let done = FullDone { job, mark: manifest.mark.time, finished, bytes: manifest.bytes, level };
    backups.change(|record| record.finish(done, backups.options.is_continuous)).await?;
    tracing::info!(chain = %job.chain, size = human::bytes(done.bytes), "the full backup is complete");
    Ok(())
}

/// Takes a mark and uploads it.
pub(super) async fn take_mark(backups: &Arc<Backups>, name: Option<String>) -> Result<Mark, BackupError> {
    marks::take(backups, name).await.map_err(|error| BackupError::Mark(error.to_string()))
}
