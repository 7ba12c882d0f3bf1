//! Decides at the start whether an RDB file is loaded.
//!
//! | the directory | `dbfilename` | Redis's append-only files |
//! |---|---|---|
//! | is used for the first time | is loaded; a cluster node refuses to start | the server refuses to start |
//! | was a cache, and is durable now | is loaded | a warning |
//! | has a log, or stays a cache | is not loaded | a warning |
//!
//! The marker `RDB-LOADING` exists from before the first loaded key until the last one is on disk. A start that finds it
//! discards the partial data and counts as a first start.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::load::{self, LoadError};
use super::ownership::{IDS_MARKER, RdbFiles, Writer, fallback_name};
use crate::datadir::{self, DataDir, DataDirError, Persistence};
use crate::level::Level;
use crate::server::Server;
use crate::settings::{Setting, Settings};
use crate::storage::rdb::file::aof;

const LOADING_MARKER: &str = "RDB-LOADING";
/// Any of these shows that a server has stored data here. A folder `log` alone may be another program's.
const DATA_PATHS: [&str; 4] = ["metadata", "shard-1", "log/LOCK", "cluster-id"];

/// Why the server does not start beside the files in its directory.
#[derive(Debug, thiserror::Error)]
pub(in crate::server) enum StartError {
    #[error(
        "{} holds Redis append-only (AOF) data, which kvorum cannot load. To keep the data, {}. kvorum loads dump.rdb \
         once the append-only files are moved out of its directory; with another 'dir' it starts empty, ready for \
         REPLICAOF or 'kvorum import'",
        .0.display(), aof::ADVICE
    )]
    AppendOnly(PathBuf),
    #[error(
        "a cluster node does not load {}. Start it with another 'dir' or move the file away, create the cluster, and load the \
         file with 'kvorum import'",
        .0.display()
    )]
    Clustered(PathBuf),
    #[error(
        "{} was saved by another kvorum server, and may be newer than {name}. Keep the file that you want to load \
         under the name {name}, and move the other one away",
        path.display()
    )]
    Ambiguous { path: PathBuf, name: String },
    #[error(
        "cannot load {}: {cause}. The file is unchanged. To start without it, move it away or choose another 'dir'; \
         'kvorum import' then loads what it can and lists the rest",
        path.display()
    )]
    Load { path: PathBuf, cause: LoadError },
    #[error("cannot write {}", path.display())]
    Marker { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Directory(#[from] DataDirError),
}

/// What remains to be done once the shards are open.
pub(in crate::server) struct InitialLoad {
    file: Option<PathBuf>,
    is_after_interruption: bool,
}

impl InitialLoad {
    /// Chooses the file to load, and checks it. Call this before a cache's data is deleted. Blocking.
    pub(in crate::server) fn plan(settings: &Settings, data_dir: &DataDir) -> Result<Self, StartError> {
        let files = RdbFiles::of(data_dir);
        let (dir, name) = (data_dir.path(), settings.string(Setting::Dbfilename));
        // What cannot be ruled out counts as present, so that an I/O error never leads to a load over existing data.
        let has = |name: &str| !matches!(dir.join(name).try_exists(), Ok(false));
        let is_after_interruption = dir.join(LOADING_MARKER).is_file();
        let (has_data, was_cache) = (DATA_PATHS.into_iter().any(has), dir.join("CACHE").is_file());
        let is_new = !has_data && !was_cache && !has("BOOT");
        let is_first = is_new || is_after_interruption;
        if is_first && let Some(path) = append_only_files(settings, dir) {
            return Err(StartError::AppendOnly(path));
        }
        if is_new {
            set_marker(dir, IDS_MARKER, true)?;
        }
        let mut file = None;
        if is_first || (settings.is_durable() && (was_cache || !has_data)) {
            let has_own = [&*name, &fallback_name(&name)].iter().any(|name| files.writer(name) == Writer::ThisServer);
            match choose(settings, &files, &name) {
                Ok(chosen) => file = chosen,
                Err(error) if is_first || (has_own && !settings.bool(Setting::ClusterEnabled)) => return Err(error),
                Err(error) => tracing::warn!("{error}"),
            }
        }
        if file.is_some() {
            // Older builds would take a partial load for the whole data.
            datadir::require_level(dir, Level::newest())?;
            set_marker(dir, LOADING_MARKER, true)?;
        }
        warn_of_ignored_files(&files, file.as_deref(), is_first);
        // With these settings Redis loads the file at every start, and its users restore a backup by putting it there.
        let redis_would_load = settings.persistence() == Persistence::SavePoints;
        if file.is_none() && redis_would_load && files.writer(&name) == Writer::ThisServer {
            tracing::warn!(
                "{name} is not loaded: the data comes from the log. To restore a backup, put it into an empty 'dir'"
            );
        }
        if files.writer(&name) == Writer::Other {
            tracing::warn!(
                "{name} was not written by this server and stays untouched; saves go to {}",
                fallback_name(&name)
            );
        }
        Ok(Self { file, is_after_interruption })
    }

    /// Loads the file. No client may be served before this returns.
    pub(in crate::server) async fn run(self, server: &Server) -> Result<(), StartError> {
        if self.file.is_none() && !self.is_after_interruption {
            return Ok(());
        }
        let dir = server.data_dir.path();
        let failed = |cause| StartError::Load { path: self.file.as_deref().unwrap_or(dir).to_owned(), cause };
        if self.is_after_interruption {
            tracing::warn!("the last start did not finish loading an RDB file; discarding the partial data");
            load::discard(server).await.map_err(failed)?;
        }
        if let Some(file) = &self.file {
            load::load(server, file).await.map_err(failed)?;
        }
        crate::runtime::block_in_place(|| {
            server.log.sync().map_err(|error| failed(LoadError::Store(error.to_string())))?;
            set_marker(dir, LOADING_MARKER, false)
        })
    }
}

/// The file with the newest data, checked.
fn choose(settings: &Settings, files: &RdbFiles, name: &str) -> Result<Option<PathBuf>, StartError> {
    let fallback = fallback_name(name);
    let path = match (files.writer(name), files.writer(&fallback)) {
        (Writer::Nobody, Writer::Nobody) => return Ok(None),
        (Writer::ThisServer, _) | (Writer::Other, Writer::Nobody) => files.dir.join(name),
        (_, Writer::ThisServer) => files.dir.join(fallback),
        (_, Writer::Other) => {
            return Err(StartError::Ambiguous { path: files.dir.join(fallback), name: name.to_owned() });
        }
    };
    if settings.bool(Setting::ClusterEnabled) {
        return Err(StartError::Clustered(path));
    }
    match load::check(&path, settings.unsigned(Setting::Databases)) {
        Ok(()) => Ok(Some(path)),
        Err(cause) => Err(StartError::Load { path, cause }),
    }
}

/// The append-only file or directory that Redis would read with these settings, unless it is empty.
fn append_only_files(settings: &Settings, dir: &Path) -> Option<PathBuf> {
    let is_empty = |path: &Path| match fs::metadata(path) {
        Ok(found) if found.is_dir() => fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none()),
        Ok(found) => found.len() == 0,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    let paths = [Setting::Appenddirname, Setting::Appendfilename].map(|name| dir.join(&*settings.string(name)));
    paths.into_iter().find(|path| !is_empty(path))
}

/// Names the files that look like Redis's data and are not loaded, in one line.
fn warn_of_ignored_files(files: &RdbFiles, loaded: Option<&Path>, is_first: bool) {
    const NAMED_MAX: usize = 10;
    let list = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let has_extension = |path: &Path, wanted: &str| path.extension().is_some_and(|extension| extension == wanted);
    let is_redis_data = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        (has_extension(path, "rdb") && files.writer(&name) == Writer::Other)
            || has_extension(path, "aof")
            || list(path).any(|inner| has_extension(&inner, "manifest"))
    };
    let mut found: Vec<_> = list(&files.dir).filter(is_redis_data).filter(|path| Some(&**path) != loaded).collect();
    // Redis's default directory is the parent of kvorum's.
    if is_first && files.dir.ends_with(Setting::Dir.spec().default) {
        let beside = ["dump.rdb", "appendonly.aof", "appendonlydir"].map(|name| files.dir.with_file_name(name));
        found.extend(beside.into_iter().filter(|path| path.exists()));
    }
    if !found.is_empty() {
        let names: Vec<_> = found.iter().take(NAMED_MAX).map(|path| path.display().to_string()).collect();
        tracing::warn!("not loaded: {}; use 'kvorum import' for RDB files", names.join(", "));
    }
}

fn set_marker(dir: &Path, name: &str, is_set: bool) -> Result<(), StartError> {
    let path = dir.join(name);
    let changed = if is_set { File::create(&path).and_then(|file| file.sync_all()) } else { fs::remove_file(&path) };
    changed.and_then(|()| File::open(dir)?.sync_all()).map_err(|source| StartError::Marker { path, source })
}
