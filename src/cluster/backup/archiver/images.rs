//! Uploads images (snapshots of whole shards), one at a time on each node, within `snapshot-bytes-per-second`.
//!
//! While a shard is frozen for an image, writes keep the old values in memory and the B+ tree cannot reuse its pages.
//! So the image is first spooled to a temporary file at disk speed, unless the disk lacks room.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek, Write};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::{Archiver, Backups, End, Setback, entry_id};
use crate::backup::ImageHeader;
use crate::cluster::backup::ImageDone;
use crate::settings::Setting;
use crate::shard::offline::Origin;
use crate::shard::{Frozen, Shard};
use crate::{clock, disk};

const CHUNK_BYTES: usize = 256 << 10;
/// An image is spooled if the free disk space exceeds this many times the shard's data.
const ROOM_FACTOR: u64 = 4;
/// Bytes between fsyncs of the spool file, so that an fsync of the log never waits for the whole file.
const SYNC_EVERY_BYTES: u64 = 16 << 20;

impl Archiver {
    pub(super) fn is_image_due(&self) -> bool {
        match self.end() {
            End::Nothing => true,
            End::At(_) => self.backups.running_full().is_some_and(|job| !self.backups.has_image(&job, self.shard.id())),
            End::Unknown | End::Broken(_) => false,
        }
    }

    pub(super) async fn upload_image(&self) -> Result<(), Setback> {
        let backups = &self.backups;
        let _turn = backups.archiver.image.acquire().await.expect("the semaphore is never closed");
        if !self.is_image_due() {
            return Ok(());
        }
        let job = backups.running_full().filter(|job| job.chain == self.chain);
        let frozen = Frozen::of(&self.shard).await.map_err(|error| self.failed(&error))?;
        let last = entry_id(frozen.last);
        self.sync().await?;
        let bytes = self.transfer(frozen).await?;
        // The image counts only if this node still leads: a new leader may have begun the segments after a later image.
        self.confirm_leadership().await?;
        if matches!(self.end(), End::Nothing) {
            self.move_end(last);
        }
        if let Some(job) = job {
            backups.note_image(&job, self.shard.id(), ImageDone { index: last.index, bytes });
        }
        tracing::info!(shard = self.shard.id().0, entry = last.index.0, bytes, "archived an image of a shard");
        Ok(())
    }

    /// Uploads the image, and returns the size of the object.
    async fn transfer(&self, frozen: Frozen) -> Result<u64, Setback> {
        let Origin { id, first_slots, one_shard, in_cluster, databases } = frozen.origin.clone();
        let (last, tag_prefixes) = (entry_id(frozen.last), crate::types::tag_prefixes::TagPrefixes::text_of_process());
        let header = ImageHeader { shard: id, last, first_slots, one_shard, in_cluster, databases, tag_prefixes };
        let is_wanted = Arc::new(());
        let (backups, shard, upload) = (Arc::clone(&self.backups), Arc::clone(&self.shard), Arc::downgrade(&is_wanted));
        let body = move |out: &mut dyn Write| write(&backups, &shard, frozen, upload, out);
        let (backups, reported) = (Arc::clone(&self.backups), AtomicU64::new(0));
        let progress = move |bytes: u64| backups.note_image_bytes(bytes.saturating_sub(reported.swap(bytes, Relaxed)));
        Ok(self.backups.archive.put_image(self.chain, header, body, progress).await?)
    }

    /// Wraps a local failure so that it is shown in the status.
    fn failed(&self, error: &io::Error) -> Setback {
        Setback::Storage(format!("cannot take an image of shard {}: {error}", self.shard.id().0))
    }
}

/// Writes a frozen state at the allowed rate. `upload` has no strong reference once the upload is abandoned. Blocking.
fn write(backups: &Backups, shard: &Shard, frozen: Frozen, upload: Weak<()>, out: &mut dyn Write) -> io::Result<()> {
    let dir = backups.settings.dir();
    let free_bytes = move || disk::free_bytes(&dir).unwrap_or(0);
    let room_bytes = free_bytes();
    let mut out = BufWriter::with_capacity(CHUNK_BYTES, Paced { out, backups, due: clock::instant() });
    if room_bytes / ROOM_FACTOR <= shard.data_bytes() {
        frozen.write(&mut out)?;
        return out.flush();
    }
    let check = || match upload.strong_count() {
        0 => Err(io::Error::other("the upload was abandoned")),
        _ if free_bytes() < room_bytes / ROOM_FACTOR => Err(io::ErrorKind::StorageFull.into()),
        _ => Ok(()),
    };
    let spool = Spool { file: tempfile::tempfile_in(backups.settings.dir())?, unsynced_bytes: 0, check: &check };
    let mut spool = BufWriter::with_capacity(CHUNK_BYTES, spool);
    frozen.write(&mut spool)?;
    let mut file = spool.into_inner().map_err(io::IntoInnerError::into_error)?.file;
    file.rewind()?;
    io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, file), &mut out)?;
    out.flush()
}

/// Limits writes to `snapshot-bytes-per-second`.
struct Paced<'a> {
    out: &'a mut dyn Write,
    backups: &'a Backups,
    /// When the next chunk may be written.
    due: Instant,
}

impl Write for Paced<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        std::thread::sleep(self.due.saturating_duration_since(clock::instant()));
        let written = self.out.write(&bytes[..bytes.len().min(CHUNK_BYTES)])?;
        let rate = self.backups.settings.unsigned(Setting::SnapshotBytesPerSecond);
        self.due = clock::instant().max(self.due + Duration::from_secs_f64(written as f64 / rate as f64));
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// An unnamed temporary file.
struct Spool<'a> {
    file: File,
    unsynced_bytes: u64,
    /// Called before each write. Fails if the upload was abandoned or the disk is running out of space.
    check: &'a dyn Fn() -> io::Result<()>,
}

impl Write for Spool<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (self.check)()?;
        let written = self.file.write(&bytes[..bytes.len().min(CHUNK_BYTES)])?;
        self.unsynced_bytes += written as u64;
        if self.unsynced_bytes >= SYNC_EVERY_BYTES {
            self.unsynced_bytes = 0;
            self.file.sync_data()?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
