//! Finds the end of a shard's objects in a chain, and uploads the applied entries after it.

use std::io;
use std::sync::Arc;

use super::{Archiver, Backups, End, SEGMENT_BYTES, Setback, check_continuity, entry_id};
use crate::backup::{ArchiveError, ChainId, Entry, EntryId, Segment};
use crate::cluster::migration::sync_majority;
use crate::raft::types::EntryPayload;
use crate::runtime;
use crate::shard::Shard;
use crate::types::{LogIndex, is_damage};

const OTHER_HISTORY: &str =
    "the archive has writes that the shard has lost, through a takeover, a repair or a restored data directory";

impl Archiver {
    /// Uploads all entries applied so far.
    pub(super) async fn advance(&self) -> Result<(), Setback> {
        let mut end = match self.end() {
            End::Broken(reason) => return Err(Setback::Broken(reason)),
            End::Nothing => return Ok(()),
            End::At(end) => end,
            End::Unknown => match self.find_end().await? {
                Some(end) => end,
                None => return Ok(()),
            },
        };
        let last = self.shard.group().applied().unwrap_or_default();
        check_continuity(&self.backups, &self.shard, end.index)?;
        if last > end.index {
            self.sync().await?;
        }
        while end.index < last {
            end = match upload(&self.backups, &self.shard, self.chain, end, last).await? {
                Some(end) => end,
                None => self.ask_peers(end, last).await?,
            };
            self.move_end(end);
            // Clear the failure after each segment, because catching up after an outage may take long.
            *self.segments_failure.lock() = None;
        }
        Ok(())
    }

    /// Finds the archive's end by listing the shard's objects. Called before this leader has uploaded any.
    async fn find_end(&self) -> Result<Option<EntryId>, Setback> {
        let found = match self.list().await {
            Err(error) if error.is_damage() => return Err(Setback::Broken(error.to_string())),
            listed => listed?,
        };
        // Confirm leadership after listing, or a newer leader's uploads would be mistaken for a diverged history.
        self.confirm_leadership().await?;
        let Some(end) = found else {
            *self.end.lock() = End::Nothing;
            return Ok(None);
        };
        // A standalone server begins a new term at each start. If the archive already has this term or a later one, the
        // data directory is an older copy.
        let is_term_reused = !self.shard.is_replicated() && end.term >= self.term;
        if is_term_reused || self.shard.applied_index() < end.index {
            return Err(Setback::Broken(OTHER_HISTORY.to_owned()));
        }
        let (backups, shard) = (Arc::clone(&self.backups), Arc::clone(&self.shard));
        // If this log begins later, the replica that uploads the next segment compares the log ID instead.
        blocking(move || has_entry(&backups, &shard, end)).await??;
        self.move_end(end);
        Ok(Some(end))
    }

    /// Returns the last entry of the last segment. Without segments, returns the last entry of the oldest image.
    async fn list(&self) -> Result<Option<EntryId>, ArchiveError> {
        let (archive, shard) = (&self.backups.archive, self.shard.id());
        if let Some(end) = archive.log_end(self.chain, shard).await? {
            return Ok(Some(end));
        }
        let Some(image) = archive.images(self.chain, shard).await?.into_iter().next() else { return Ok(None) };
        Ok(Some(archive.image_header(image).await?.last))
    }

    /// Syncs all applied entries to the disks of a majority.
    pub(super) async fn sync(&self) -> Result<(), Setback> {
        match self.backups.node().filter(|_| self.shard.is_replicated()) {
            Some(node) => sync_majority(node, &self.shard).await.map_err(Setback::transient),
            None => {
                let log = Arc::clone(&self.backups.log);
                blocking(move || log.sync()).await?.map_err(Setback::transient)
            }
        }
    }
}

/// Uploads one segment of the entries after `end`, up to at most `last`, which must be applied here and on a majority's
/// disks. Returns the new end, or `None` if this replica's log lacks the next entry.
pub(super) async fn upload(
    backups: &Arc<Backups>,
    shard: &Arc<Shard>,
    chain: ChainId,
    end: EntryId,
    last: LogIndex,
) -> Result<Option<EntryId>, Setback> {
    if !shard.is_sound() {
        return Err(Setback::transient("the replica is out of service"));
    }
    check_continuity(backups, shard, end.index)?;
    let _turn = backups.archiver.segments.acquire().await.expect("the semaphore is never closed");
    let read = {
        let (backups, shard) = (Arc::clone(backups), Arc::clone(shard));
        move || {
            if !has_entry(&backups, &shard, end)? {
                return Ok(Vec::new());
            }
            readable(backups.log.view(shard.id()).read_applied(LogIndex(end.index.0 + 1), last, SEGMENT_BYTES))
        }
    };
    let entries = blocking(read).await??.into_iter().map(|entry| Entry {
        id: entry_id(entry.log_id),
        payload: match entry.payload {
            EntryPayload::Normal(payload) => Some(payload.0),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        },
    });
    let entries: Vec<Entry> = entries.collect();
    let Some(new_end) = entries.last().map(|entry| entry.id) else { return Ok(None) };
    backups.archive.put_segment(chain, shard.id(), Segment { previous: end, entries }).await?;
    Ok(Some(new_end))
}

/// Returns whether this replica's log has `entry`, or begins right after it. Fails if it has a different entry there.
/// Blocks the thread.
fn has_entry(backups: &Backups, shard: &Shard, entry: EntryId) -> Result<bool, Setback> {
    match readable(backups.log.view(shard.id()).id_of(entry.index))? {
        Some(own) if entry_id(own) != entry => Err(Setback::Broken(OTHER_HISTORY.to_owned())),
        own => Ok(own.is_some()),
    }
}

/// Treats a corrupt part of the log as missing.
fn readable<T: Default>(read: io::Result<T>) -> Result<T, Setback> {
    match read {
        Err(error) if is_damage(&error) => {
            tracing::error!(%error, "cannot read the log for the backup");
            Ok(T::default())
        }
        read => read.map_err(Setback::transient),
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Setback> {
    runtime::run_blocking(work).await.map_err(Setback::transient)
}
