//! SAVE and BGSAVE: an RDB file that Redis loads, and snapshots of the shards.
//!
//! The file shows all its shards at one moment (`images`). Those without a replica here come from other nodes (`fetching`,
//! `supplying`). As long as one is not complete, only SAVE writes a file, under another name.
//! The server never replaces a file that it did not write (`ownership`), and loads one only if it has no data (`startup`).
//!
//! With save points (`save`), files are also written when enough was changed, and at the end of the process. There are
//! none by default: what makes writes durable is the log, and a file is for others to read.

mod contents;
mod fetching;
pub mod images;
mod known;
mod load;
mod ownership;
pub(in crate::server) mod progress;
pub mod replay;
pub(in crate::server) mod startup;
mod supplying;

use std::fs::{self, File};
use std::io::{self, Seek};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use self::contents::write_file;
use self::images::{ImageError, Images, Scope};
use self::ownership::RdbFiles;
use crate::clock;
use crate::datadir::UNFINISHED_RDB_PREFIX;
use crate::raft::SnapshotError;
use crate::runtime;
use crate::script::Libraries;
use crate::server::Server;
use crate::server::connection::redis_replica::Wishes;
use crate::settings::{SavePoint, Setting};
use crate::shard::Feed;
use crate::storage::rdb::Dialect;

/// Why nothing was saved.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// A snapshot cannot be taken.
    #[error("{0}")]
    Snapshot(#[from] SnapshotError),
    /// The file cannot be written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// Some of the data cannot be had.
    #[error("{0}; the previous RDB file is unchanged")]
    Images(#[from] ImageError),
    /// It was the last file, and the process is not to end any more.
    #[error("the shutdown was aborted")]
    Aborted,
}

/// How long a save point waits after a file could not be written, as in Redis.
const RETRY_MS: i64 = 5000;

/// What is known of the files that were written. Times are in ms since the Unix epoch.
pub struct Saves {
    /// When the last file was finished; before the first one, when the process started.
    pub last_ms: AtomicI64,
    /// How long the last file took; -1 before the first.
    pub took_ms: AtomicI64,
    /// When the file that is being written was begun; 0 when there is none.
    pub began_ms: AtomicI64,
    /// Files that were written.
    pub count: AtomicU64,
    /// The last file could not be written.
    pub failed: AtomicBool,
    /// The name of the last file; empty before the first.
    pub last_name: parking_lot::Mutex<String>,
    /// Redis's files are being loaded: clients may connect, but reach no data.
    pub is_loading: AtomicBool,
    /// Keys that were loaded from a file at the start.
    pub loaded_keys: AtomicU64,
    /// Keys of that file that had expired.
    pub expired_keys: AtomicU64,
    /// When the process started.
    started_ms: i64,
    /// When the last file was begun.
    tried_ms: AtomicI64,
    /// Changes that had been made when the last file that was finished was begun.
    changes: AtomicU64,
    /// Held while a copy for a Redis replica is written.
    copying: Arc<tokio::sync::Mutex<()>>,
    /// What this node contributes to the files of others.
    supplies: supplying::Supplies,
}

impl Saves {
    /// Nothing was written yet, and the changes so far were made before the process started.
    pub(in crate::server) fn new(now_ms: i64, changes: u64) -> Self {
        Self {
            last_ms: AtomicI64::new(now_ms),
            took_ms: AtomicI64::new(-1),
            began_ms: AtomicI64::new(0),
            count: AtomicU64::new(0),
            failed: AtomicBool::new(false),
            last_name: parking_lot::Mutex::default(),
            is_loading: AtomicBool::new(false),
            loaded_keys: AtomicU64::new(0),
            expired_keys: AtomicU64::new(0),
            started_ms: now_ms,
            tried_ms: AtomicI64::new(0),
            changes: AtomicU64::new(changes),
            copying: Arc::default(),
            supplies: Default::default(),
        }
    }

    fn begin(&self, now_ms: i64) {
        self.began_ms.store(now_ms, Relaxed);
        self.tried_ms.store(now_ms, Relaxed);
    }

    /// Notes the end of a file that was begun when `changes` had been made.
    fn end(&self, now_ms: i64, changes: u64, written: bool) {
        let began_ms = self.began_ms.swap(0, Relaxed);
        self.failed.store(!written, Relaxed);
        if written {
            self.last_ms.store(now_ms, Relaxed);
            self.took_ms.store((now_ms - began_ms).max(0), Relaxed);
            self.changes.store(changes, Relaxed);
            self.count.fetch_add(1, Relaxed);
        }
    }

    /// Changes since the last file, of so many in all.
    fn unsaved(&self, changes: u64) -> u64 {
        // The changes of a shard that left this node are no longer among them.
        changes - self.changes.fetch_min(changes, Relaxed).min(changes)
    }

    /// The save point that asks for a file now.
    fn due(&self, points: &[SavePoint], unsaved: u64, now_ms: i64) -> Option<SavePoint> {
        let seconds = now_ms.saturating_sub(self.last_ms.load(Relaxed)).max(0) / 1000;
        if self.failed.load(Relaxed) && now_ms.saturating_sub(self.tried_ms.load(Relaxed)) <= RETRY_MS {
            return None;
        }
        points.iter().copied().find(|point| unsaved >= point.changes && seconds.unsigned_abs() > point.seconds)
    }
}

impl Server {
    /// Changes since the last file.
    pub fn unsaved_changes(&self) -> u64 {
        self.saves.unsaved(self.sum(|shard| shard.stats.dirty.load(Relaxed)))
    }

    /// Begins to write a file in the background if a save point asks for one.
    pub(in crate::server) fn obey_save_points(self: &Arc<Self>) {
        let points = self.settings.save_points();
        if points.is_empty() || self.snapshot_running() {
            return;
        }
        let unsaved = self.unsaved_changes();
        if let Some(point) = self.saves.due(&points, unsaved, clock::now().0) {
            tracing::info!("{unsaved} changes in {} seconds. Saving...", point.seconds);
            let server = Arc::clone(self);
            runtime::spawn(async move {
                if let Err(error) = server.save(false).await {
                    tracing::warn!(%error, "the RDB save triggered by a save point failed");
                }
            });
        }
    }

    /// Whether the end of the process writes a file, when it is told to, told not to, or neither.
    pub(in crate::server) fn saves_at_end(&self, save: bool, no_save: bool) -> bool {
        save || (!no_save && !self.settings.save_points().is_empty())
    }

    /// Writes the RDB file, and then takes a snapshot of every replica. A client that `is_redirected` saves each node by itself.
    ///
    /// # Errors
    /// When one is being taken already, or a file cannot be written.
    pub async fn save(self: &Arc<Self>, is_redirected: bool) -> Result<(), SaveError> {
        let saving = self.begin_saving()?;
        let changes = self.sum(|shard| shard.stats.dirty.load(Relaxed));
        self.saves.begin(clock::now().0);
        let scope = if !is_redirected && self.covers_other_nodes() { Scope::All } else { Scope::Node };
        let written = self.write_rdb(&scope).await;
        self.saves.end(clock::now().0, changes, written.is_ok());
        // The file is there, and others may write the next one from here on.
        drop(saving);
        written?;
        if let Err(error) = self.snapshot_shards().await {
            tracing::warn!(%error, "the RDB file was saved, but some shard snapshots failed");
        }
        Ok(())
    }

    /// Writes a file without a name, for a live export. The feed gets every change that the file lacks.
    pub(in crate::server) async fn copy_for_replica(
        self: &Arc<Self>,
        libraries: Libraries,
        wishes: Wishes,
        scope: &Scope,
        feed: Option<Arc<Feed>>,
    ) -> io::Result<File> {
        let turn = Arc::clone(&self.saves.copying).lock_owned().await;
        let images = if wishes.only_functions {
            Images::default()
        } else {
            self.complete_images(scope, feed.as_ref()).await.map_err(io::Error::other)?
        };
        // A Redis replica does not tell its version.
        let dialect = if wishes.is_valkey { Dialect::Valkey } else { Dialect::Redis70 };
        let server = Arc::clone(self);
        let writing = runtime::spawn_blocking(move || {
            let _turn = turn;
            let file = tempfile::tempfile_in(server.data_dir.path())?;
            // Replicas send PSYNC. `redis-cli --rdb` sends SYNC, and its file is a backup.
            let replica = feed.as_deref().filter(|_| wishes.is_psync);
            let mut file = write_file(file, ("", dialect), &libraries, images, replica, &server)?;
            file.rewind()?;
            Ok(file)
        });
        writing.await?
    }

    async fn write_rdb(self: &Arc<Self>, scope: &Scope) -> Result<(), SaveError> {
        let images = self.complete_images(scope, None).await?;
        let name = self.settings.string(Setting::Dbfilename).to_string();
        let used = self.write_images(images, &name).await?;
        if used != name {
            tracing::warn!(
                "saved to {used}, because {name} was not written by this server; move it away to use that name"
            );
        }
        *self.saves.last_name.lock() = used;
        Ok(())
    }

    /// Writes what the replicas here have, complete or not: a node without a majority may have the only copy. Returns the name
    /// of the file, which nobody takes for that of a backup.
    ///
    /// # Errors
    /// When a file is being written already, or this one cannot be.
    pub(in crate::server) async fn save_incomplete(self: &Arc<Self>) -> Result<String, SaveError> {
        let _saving = self.begin_saving()?;
        // After a restart the replicas have applied less, so each process has a file of its own.
        let name = format!("incomplete-{}-{}", self.saves.started_ms, self.settings.string(Setting::Dbfilename));
        let shards = self.router().shards().cloned().collect();
        let images = self.images(shards, None).await?;
        self.write_images(images, &name).await
    }

    /// Returns the name that the file has got.
    async fn write_images(self: &Arc<Self>, images: Images, name: &str) -> Result<String, SaveError> {
        let dir = self.settings.dir();
        let path = dir.join(name);
        let part = self.data_dir.path().join(format!("{UNFINISHED_RDB_PREFIX}{}.rdb", std::process::id()));
        let in_file = |source| SaveError::File { path: path.clone(), source };
        let server = Arc::clone(self);
        let written = runtime::spawn_blocking({
            let (part, name, files) = (part.clone(), name.to_owned(), RdbFiles::of(dir, &self.data_dir));
            move || {
                let libraries = server.known_scripts().libraries.clone();
                let file =
                    write_file(File::create(&part)?, (&files.id, Dialect::Redis70), &libraries, images, None, &server)?;
                file.sync_all()?;
                files.install(file, &part, &name)
            }
        });
        let written = written.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        if written.is_err() {
            // The error says more than that the rest could not be removed.
            let _ = fs::remove_file(&part);
        }
        written.map_err(|error| error.downcast().map_or_else(in_file, SaveError::Images))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POINTS: [SavePoint; 2] = [SavePoint { seconds: 60, changes: 10 }, SavePoint { seconds: 5, changes: 1000 }];

    #[test]
    fn a_save_point_needs_its_time_and_its_changes() {
        let saves = Saves::new(1_000_000, 7);
        assert_eq!(saves.unsaved(7), 0, "what the log had is not new");
        let due = |unsaved, seconds: i64| saves.due(&POINTS, unsaved, 1_000_000 + seconds * 1000);
        assert_eq!(due(1_000_000, 5), None, "later than so many seconds");
        assert_eq!(due(999, 6), None);
        assert_eq!(due(1000, 6), Some(POINTS[1]));
        assert_eq!(due(1000, 61), Some(POINTS[0]));
        assert_eq!(due(9, 3600), None);
        assert_eq!(due(u64::MAX, -10), None, "a clock that was put back");
        assert_eq!(saves.due(&[], u64::MAX, i64::MAX), None);
    }

    #[test]
    fn only_a_file_that_was_written_counts() {
        let saves = Saves::new(0, 0);
        saves.begin(70_000);
        saves.end(71_000, 500, false);
        assert_eq!((saves.unsaved(500), saves.last_ms.load(Relaxed), saves.count.load(Relaxed)), (500, 0, 0));
        assert_eq!(saves.due(&POINTS, 500, 75_000), None, "tried again after five seconds");
        assert_eq!(saves.due(&POINTS, 500, 75_001), Some(POINTS[0]));
        saves.begin(76_000);
        saves.end(77_500, 500, true);
        assert_eq!(saves.unsaved(520), 20, "what came after the file was begun");
        assert_eq!((saves.last_ms.load(Relaxed), saves.took_ms.load(Relaxed)), (77_500, 1500));
        assert_eq!(saves.unsaved(300), 0, "a shard has left");
        assert_eq!(saves.unsaved(310), 10);
    }
}
