//! SAVE and BGSAVE: write an RDB file that Redis can load, and snapshot the shards.
//!
//! The file is a point-in-time image of all its shards (`images`). Shards without a local replica are fetched from
//! other nodes (`fetching`, `supplying`). If a shard is incomplete, only SAVE writes a file, and under a different
//! name. The server never overwrites a file that it did not write (`ownership`). `startup` decides whether a file is
//! loaded.
//!
//! With save points (the `save` setting), a file is also written after enough changes, and at shutdown. Unless
//! `appendonly` is `no` or the configuration is in Redis's format, there are none by default: the log makes writes
//! durable, and RDB files exist for other programs to read.

mod contents;
pub(crate) mod error;
mod fetching;
pub(crate) mod images;
mod known;
mod last_saves;
mod load;
mod ownership;
pub(in crate::server) mod progress;
pub(crate) mod replay;
pub(in crate::server) mod startup;
pub(crate) mod state;
mod supply;
mod supplying;
mod values;

use std::fs::{self, File};
use std::io::{self, Seek};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::mpsc;

use self::contents::{Unportable, write_file, write_stream};
use self::error::SaveError;
use self::images::{Images, Scope};
use self::ownership::RdbFiles;
use self::state::Occasion;
use crate::clock;
use crate::datadir::UNFINISHED_RDB_PREFIX;
use crate::runtime;
use crate::script::Libraries;
use crate::server::Server;
use crate::server::connection::redis_replica::ReplicaOptions;
use crate::settings::Setting;
use crate::shard::Feed;
use crate::storage::rdb::Dialect;

impl Server {
    fn changes(&self) -> u64 {
        self.sum(|shard| shard.stats.dirty.load(Relaxed)) + self.remote_counts.changes()
    }

    pub(crate) fn unsaved_changes(&self) -> u64 {
        self.saves.unsaved(self.changes())
    }

    pub(in crate::server) fn save_if_due(self: &Arc<Self>) {
        let points = self.settings.save_points();
        if points.is_empty() || self.snapshot_running() || self.is_half_loaded() {
            return;
        }
        if self.remote_counts.take_turn() {
            self.fetch_counts().map(runtime::spawn);
        }
        let unsaved = self.unsaved_changes();
        if let Some(point) = self.saves.due(&points, unsaved, clock::now().0) {
            tracing::info!("{unsaved} changes in {} seconds. Saving...", point.seconds);
            let server = Arc::clone(self);
            runtime::spawn(async move {
                if let Err(error) = server.save(Occasion::Plain).await {
                    tracing::warn!(%error, "the RDB save triggered by a save point failed");
                }
            });
        }
    }

    /// Returns whether a shutdown writes an RDB file, given its SAVE and NOSAVE options.
    pub(in crate::server) fn saves_on_shutdown(&self, save: bool, no_save: bool) -> bool {
        (save || (!no_save && !self.settings.save_points().is_empty())) && !self.is_half_loaded()
    }

    /// Returns whether a restore or a live import has loaded only some keys. An RDB file would pass them off as all.
    fn is_half_loaded(&self) -> bool {
        self.restore_record().is_some() || self.is_loading_import()
    }

    /// Writes the RDB file, and then takes a snapshot of every replica. Fails if a save is already in progress.
    pub async fn save(self: &Arc<Self>, occasion: Occasion) -> Result<(), SaveError> {
        let saving = self.begin_saving()?;
        self.saves.begin(clock::now().0);
        if let Some(fetching) = self.fetch_counts().filter(|_| occasion == Occasion::Plain) {
            fetching.await;
        }
        let changes = self.changes();
        let written = self.write_rdb(occasion).await;
        // A save point does not retry a diverted save, which would only be diverted again.
        self.saves.end(clock::now().0, changes, matches!(written, Ok(()) | Err(SaveError::Diverted { .. })));
        self.saves.failed.store(written.is_err(), Relaxed);
        // The next save may start while the snapshots are being taken.
        drop(saving);
        written?;
        if let Err(error) = self.snapshot_shards().await {
            tracing::warn!(%error, "the RDB file was saved, but some shard snapshots failed");
        }
        Ok(())
    }

    /// Writes an anonymous RDB file for a live export. `feed`, the stream to the Redis replica, gets all later changes.
    pub(in crate::server) async fn copy_for_replica(
        self: &Arc<Self>,
        libraries: Libraries,
        options: ReplicaOptions,
        scope: &Scope,
        feed: Option<Arc<Feed>>,
    ) -> io::Result<File> {
        let turn = Arc::clone(&self.saves.copying).lock_owned().await;
        let images = if options.only_functions {
            Images::default()
        } else {
            self.complete_images(scope, feed.as_ref()).await.map_err(io::Error::other)?
        };
        // A Redis replica does not announce its version, so use the oldest dialect.
        let dialect = if options.is_valkey { Dialect::Valkey } else { Dialect::Redis70 };
        let server = Arc::clone(self);
        let writing = runtime::run_blocking(move || {
            let _turn = turn;
            let file = tempfile::tempfile_in(server.data_dir.path())?;
            // Replicas send PSYNC. `redis-cli --rdb` sends SYNC, and its file is a backup, so it must include all keys.
            let unportable = match feed.as_deref().filter(|_| options.is_psync) {
                Some(feed) if server.settings.bool(Setting::AcceptDataLoss) => Unportable::Skip(feed),
                Some(_) => Unportable::Refuse,
                None => Unportable::Keep,
            };
            let mut file = write_file(file, ("", dialect), &libraries, images, unportable, &server)?;
            file.rewind()?;
            Ok(file)
        });
        writing.await?
    }

    /// Sends a snapshot of all keys to `kvorum export`. Needs no disk, which may be full, lost or too small for it.
    pub(in crate::server) async fn stream_snapshot(self: Arc<Self>, pieces: mpsc::Sender<Vec<u8>>) -> io::Result<()> {
        let _turn = Arc::clone(&self.saves.copying).lock_owned().await;
        let images = self.complete_images(&Scope::All, None).await.map_err(io::Error::other)?;
        runtime::run_blocking(move || write_stream(pieces, images, &self)).await?
    }

    async fn write_rdb(self: &Arc<Self>, occasion: Occasion) -> Result<(), SaveError> {
        let scope = match occasion {
            Occasion::Plain if self.covers_other_nodes() => Scope::All,
            Occasion::Plain | Occasion::Redirected => Scope::Node,
            Occasion::Exit => Scope::StoppingNode,
        };
        let was_half_loaded = self.is_half_loaded();
        let images = self.complete_images(&scope, None).await?;
        // A load may begin or end while the images are taken.
        if was_half_loaded || self.is_half_loaded() {
            return Err(error::ImageError::HalfLoaded.into());
        }
        let (mut name, slots) = (self.settings.string(Setting::Dbfilename).to_string(), images.covered.len());
        if occasion == Occasion::Exit && self.covers_other_nodes() && !images.covered.is_all() {
            name.insert_str(0, "node-");
            tracing::warn!("saving only this node's shards, to {name}; SAVE and SHUTDOWN SAVE write all keys");
        }
        let used = self.write_images(images, &name).await?;
        self.saves.last_name.lock().clone_from(&used);
        self.saves.last_slots.store(slots as u64, Relaxed);
        if used != name {
            let diverted = SaveError::Diverted { name, used };
            if occasion != Occasion::Exit {
                return Err(diverted);
            }
            tracing::warn!("{diverted}");
        }
        Ok(())
    }

    /// Saves whatever the local replicas have, even if it is incomplete: a node without a majority may hold the only
    /// copy. Returns the file's name, which starts with `incomplete-` so that it is not mistaken for a backup.
    pub(in crate::server) async fn save_incomplete(self: &Arc<Self>) -> Result<String, SaveError> {
        let _saving = self.begin_saving()?;
        // Put the server's start time in the name. After a restart the replicas may have less data, and a save of it
        // must not overwrite the earlier file.
        let name = format!("incomplete-{}-{}", self.saves.started_ms, self.settings.string(Setting::Dbfilename));
        let shards = self.router().shards().cloned().collect();
        let images = self.images(shards, None).await?;
        self.write_images(images, &name).await
    }

    /// Writes the images to `name` in `dir`. Returns the name actually used.
    async fn write_images(self: &Arc<Self>, images: Images, name: &str) -> Result<String, SaveError> {
        let dir = self.settings.dir();
        let path = dir.join(name);
        let part = self.data_dir.path().join(format!("{UNFINISHED_RDB_PREFIX}{}.rdb", std::process::id()));
        let in_file = |source| SaveError::File { path: path.clone(), source };
        let server = Arc::clone(self);
        let written = runtime::run_blocking({
            let (part, name) = (part.clone(), name.to_owned());
            move || {
                let files = RdbFiles::of(dir, &server.data_dir).map_err(io::Error::other)?;
                let libraries = server.known_scripts().libraries.clone();
                let file = write_file(
                    File::create(&part)?,
                    (&files.id, Dialect::Redis70),
                    &libraries,
                    images,
                    Unportable::Keep,
                    &server,
                )?;
                file.sync_all()?;
                files.install(file, &part, &name)
            }
        });
        let written = written.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        if written.is_err() {
            // Ignore a cleanup failure: the original error matters more.
            let _ = fs::remove_file(&part);
        }
        written.map_err(|error| error.downcast().map_or_else(in_file, SaveError::Images))
    }
}
