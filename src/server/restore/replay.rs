//! Loads a shard's image from the archive, and applies the archived log to it.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::RestoreError;
use crate::backup::{Archive, EntryId, ImageHeader, ImageRef, ShardPlan};
use crate::limits::THREAD_STACK_BYTES;
use crate::runtime::block_in_place;
use crate::shard::offline::{OfflineShard, Origin};
use crate::types::ShardId;
use crate::types::tag_prefixes::TagPrefixes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Downloading the shard's image. Progress is in bytes.
    Image,
    /// Replaying the shard's log. Progress is in entries.
    Log,
    /// Writing the shard's keys. Progress is in keys.
    Keys,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) shard: ShardId,
    pub(crate) shards_done: usize,
    pub(crate) shards: usize,
    pub(crate) stage: Stage,
    /// The progress of `stage`, in that stage's unit.
    pub(crate) done: u64,
    pub(crate) total: u64,
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Image => "downloading the image",
            Self::Log => "replaying the log",
            Self::Keys => "writing keys",
        })
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { shard, shards_done, shards, stage, done, total } = *self;
        let percent = (done.saturating_mul(100).checked_div(total)).map_or(100, |percent| percent.min(100));
        write!(f, "{shards_done} of {shards} shards done; shard {}: {stage}, {percent}%", shard.0)
    }
}

/// Runs blocking work on a thread with the server's stack size, which scripts rely on.
pub(super) fn on_large_stack<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    block_in_place(|| {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("kvorum-replay".to_owned()).stack_size(THREAD_STACK_BYTES);
            thread
                .spawn_scoped(scope, work)?
                .join()
                .map_err(|_| io::Error::other("a panic; this is a bug in kvorum"))?
        })
    })
}

/// An open shard, and its files, which are deleted after it is closed.
pub(super) struct Opened {
    pub(super) shard: OfflineShard,
    /// The image's header, except that `last` advances as entries are applied.
    pub(super) header: ImageHeader,
    pub(super) files: TempDir,
}

/// The work directory and the counters of one restore or verification.
pub(super) struct Replayer<'r> {
    archive: &'r Archive,
    work: TempDir,
    progress: &'r (dyn Fn(Progress) + Send + Sync),
    shards: usize,
    pub(super) shards_done: usize,
    pub(super) entries: u64,
    pub(super) warnings: BTreeSet<String>,
}

impl<'r> Replayer<'r> {
    pub(super) fn new(
        archive: &'r Archive,
        work_dir: &Path,
        shards: usize,
        progress: &'r (dyn Fn(Progress) + Send + Sync),
    ) -> Result<Self, RestoreError> {
        let work = tempfile::Builder::new().prefix("kvorum-replay-").permissions(private()).tempdir_in(work_dir);
        let work = work.map_err(RestoreError::of_file(work_dir))?;
        Ok(Self { archive, work, progress, shards, shards_done: 0, entries: 0, warnings: BTreeSet::new() })
    }

    pub(super) fn report(&self, shard: ShardId, stage: Stage, done: u64, total: u64) {
        (self.progress)(Progress { shard, shards_done: self.shards_done, shards: self.shards, stage, done, total });
    }

    /// Returns the path at which a shard's snapshot is kept until it is opened.
    pub(super) fn body_of(&self, shard: ShardId) -> PathBuf {
        self.work.path().join(format!("shard-{}.snapshot", shard.0))
    }

    pub(super) async fn load(&mut self, image: ImageRef) -> Result<Opened, RestoreError> {
        let (shard, body) = (image.shard, self.body_of(image.shard));
        let report = |done, total| self.report(shard, Stage::Image, done, total);
        let (header, writer) = self.archive.download_image(image, &body, report).await?;
        if writer.architecture != std::env::consts::ARCH {
            self.warnings.insert(format!(
                "the backup was written on {} and is replayed on {}; floating-point arithmetic in scripts may differ",
                writer.architecture.escape_debug(),
                std::env::consts::ARCH
            ));
        }
        self.open(header)
    }

    /// Opens the snapshot at [`body_of`](Self::body_of), and deletes that file.
    pub(super) fn open(&self, header: ImageHeader) -> Result<Opened, RestoreError> {
        let ImageHeader { shard: id, last, one_shard, in_cluster, databases, .. } = header;
        let origin = Origin { id, first_slots: header.first_slots.clone(), one_shard, in_cluster, databases };
        let files = tempfile::tempdir_in(&self.work).map_err(RestoreError::of_file(self.work.path()))?;
        let body = self.body_of(id);
        let shard = on_large_stack(|| {
            if !TagPrefixes::parse(&header.tag_prefixes).map_err(io::Error::other)?.enforce() {
                return Err(io::Error::other("one run cannot replay images with different hash-tag-prefixes"));
            }
            OfflineShard::open(files.path(), &origin, (last.term, last.index), &body)
        });
        let shard = shard.map_err(RestoreError::of_shard(id, last.index))?;
        std::fs::remove_file(&body).map_err(RestoreError::of_file(&body))?;
        Ok(Opened { shard, header, files })
    }

    /// Applies the log up to the end of the plan. The archive's reader validates feature levels and log IDs.
    pub(super) async fn replay(&mut self, opened: &mut Opened, plan: &ShardPlan) -> Result<(), RestoreError> {
        let (id, from) = (opened.header.shard, opened.header.last);
        let done = |last: EntryId| last.index.0.saturating_sub(from.index.0);
        let mut log = self.archive.log(plan, from);
        while let Some(entries) = log.next().await? {
            let Opened { shard, header, .. } = opened;
            let applied = on_large_stack(|| {
                entries.iter().try_for_each(|entry| {
                    header.last = entry.id;
                    shard.apply(entry.id.term, entry.payload.as_ref())
                })
            });
            applied.map_err(RestoreError::of_shard(id, header.last.index))?;
            self.entries += entries.len() as u64;
            self.report(id, Stage::Log, done(header.last), done(plan.end));
        }
        Ok(())
    }
}

/// Returns owner-only permissions. The work directory holds all the data, and may be inside a world-readable directory.
fn private() -> std::fs::Permissions {
    std::os::unix::fs::PermissionsExt::from_mode(0o700)
}
