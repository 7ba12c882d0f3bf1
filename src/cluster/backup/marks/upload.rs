//! Writes marks to the archive, each after its `meta` object.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::outbox::Taken;
use super::state::{Stored, Uploader};
use crate::backup::{ArchiveError, ChainId, Mark};
use crate::clock;
use crate::cluster::backup::state::Backups;

/// The minimum pause in `upload_forever`, so that the marks of flushes in quick succession share one batch.
const SPACING: Duration = Duration::from_millis(50);
/// The delay after a failed upload of labelled marks.
const RETRY: Duration = Duration::from_secs(1);

fn place_of(backups: &Backups, chain: ChainId) -> (ChainId, u64) {
    (chain, backups.metadata().map_or(0, |metadata| metadata.group().applied_term()))
}

impl Uploader {
    /// Ends the chain if a new coordinator's clock is so far behind the last one's that the marks' times would be out
    /// of order.
    async fn check_order(&self, backups: &Backups, chain: ChainId, batch: &[Taken]) -> Result<(), ArchiveError> {
        if self.0.as_ref().is_some_and(|stored| stored.place == place_of(backups, chain)) {
            return Ok(());
        }
        let Some(last) = backups.archive.last_mark_from(chain, batch[0].time).await? else { return Ok(()) };
        let is_later = |own: &Taken| {
            last.shards.iter().any(|(shard, id)| own.shards.get(shard).is_some_and(|it| it.index > id.index))
        };
        if last.time <= clock::wall() && !batch.iter().any(|own| own.time <= last.time && is_later(own)) {
            return Ok(());
        }
        // If this fails, the next upload retries it.
        drop(backups.follow_clock_back(Some(chain), last.time).await);
        Err(ArchiveError::Invalid("marks from a clock that was set back"))
    }

    async fn complete(&mut self, backups: &Backups, taken: &Taken) -> Result<Mark, ArchiveError> {
        let place = place_of(backups, taken.chain);
        let full = backups.record().and_then(|record| record.running.or(record.last_full.map(|full| full.job)));
        let meta = match self
            .0
            .as_ref()
            .filter(|stored| (stored.place, stored.full) == (place, full) && stored.content == taken.meta)
        {
            Some(stored) => stored.id,
            None => {
                let id = backups.archive.put_meta(taken.chain, taken.time, taken.meta.to_vec()).await?;
                self.0.insert(Stored { place, full, content: Arc::clone(&taken.meta), id }).id
            }
        };
        Ok(Mark { time: taken.time, label: taken.label.clone(), shards: taken.shards.clone(), meta })
    }

    async fn put(&mut self, backups: &Backups, chain: ChainId, batch: &[Taken]) -> Result<Vec<Mark>, ArchiveError> {
        self.check_order(backups, chain, batch).await?;
        let mut marks = Vec::with_capacity(batch.len());
        for taken in batch {
            marks.push(self.complete(backups, taken).await?);
        }
        let reached = backups.progress().reached;
        backups.archive.put_marks(chain, &marks, reached).await?;
        Ok(marks)
    }
}

/// Uploads the waiting marks together with `wanted`. Returns the latter, unless its chain has ended or this node may
/// not write to the archive. After an error the waiting marks remain, and `wanted` is dropped.
pub(super) async fn upload(backups: &Backups, wanted: Option<Taken>) -> Result<Option<Mark>, ArchiveError> {
    let mut uploader = backups.marks.uploader.lock().await;
    let Some(chain) = backups.chain() else { return Ok(None) };
    let mut batch = backups.marks.outbox.lock().batch(chain);
    let place = wanted.filter(|mark| mark.chain == chain).map(|mark| {
        let place = batch.partition_point(|other| other.time <= mark.time);
        batch.insert(place, mark);
        place
    });
    if batch.is_empty() {
        backups.storage.note(None);
        return Ok(None);
    }
    let result = uploader.put(backups, chain, &batch).await;
    backups.storage.note(result.as_ref().err().map(ToString::to_string));
    let mut marks = result?;
    backups.marks.outbox.lock().note_uploaded(&batch);
    backups.note_marks(chain, &marks);
    Ok(place.map(|place| marks.swap_remove(place)))
}

/// Uploads the waiting marks, which a former coordinator may have too. An error shows in the status.
pub(in crate::cluster::backup) async fn upload_waiting(backups: &Backups) {
    drop(upload(backups, None).await);
}

/// Uploads at each interval, and at once after a label.
pub(super) async fn upload_forever(backups: Arc<Backups>) {
    while !backups.is_ending() {
        let _ = timeout(backups.options.upload_interval, backups.marks.labelled.notified()).await;
        let is_urgent = backups.marks.outbox.lock().has_labelled();
        if is_urgent && backups.chain().is_some() {
            backups.hurry();
        }
        let is_unverified = backups.chain() != backups.recorded_chain();
        // Upload errors are shown in the status.
        if (upload(&backups, None).await.is_err() || is_unverified) && is_urgent {
            sleep(RETRY).await;
            backups.marks.labelled.notify_one();
        }
        sleep(SPACING).await;
    }
}
