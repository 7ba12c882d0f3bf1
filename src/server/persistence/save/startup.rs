//! Decides at the start which of Redis's files are loaded.
//!
//! | the directory | what is loaded |
//! |---|---|
//! | is used for the first time | with `appendonly yes` the append-only files, if there are any; otherwise `dbfilename`. A cluster node refuses to start |
//! | was a cache, and is durable now | `dbfilename` |
//! | is a cache's, with a configuration in Redis's format | `dbfilename`, at every start |
//! | has a log, or stays a cache otherwise | nothing |
//!
//! The marker `RDB-LOADING` exists from before the first loaded key until the last one is on disk. A start that finds it
//! discards the partial data and counts as a first start.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::load::{self, LoadError};
use super::ownership::{IDS_MARKER, RdbFiles, Writer, fallback_name};
use super::replay::AofFiles;
use crate::datadir::{self, DataDir, DataDirError, Persistence};
use crate::level::Level;
use crate::server::Server;
use crate::settings::{Setting, Settings};

const LOADING_MARKER: &str = "RDB-LOADING";
/// Any of these shows that a server has stored data here. A folder `log` alone may be another program's.
const DATA_PATHS: [&str; 4] = ["metadata", "shard-1", "log/LOCK", "cluster-id"];

/// Why the server does not start beside the files in its directory.
#[derive(Debug, thiserror::Error)]
pub(in crate::server) enum StartError {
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
        "both {} and {} exist, and either may be outdated. If Redis ran with 'appendonly yes', pass --appendonly yes to \
         load the first; otherwise pass --appendonly no --save \"3600 1\" to load the second",
        aof.display(),
        rdb.display()
    )]
    Undecided { aof: PathBuf, rdb: PathBuf },
    #[error(
        "the server would start empty beside {}, because 'appendonly' is no. Pass --appendonly yes to load it; to start \
         without it, move it away or choose another 'dir'",
        .0.display()
    )]
    AofIgnored(PathBuf),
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
    source: Option<Source>,
    is_after_interruption: bool,
    /// [`LOADING_MARKER`] exists.
    is_marked: bool,
}

enum Source {
    Rdb(PathBuf),
    Aof(AofFiles),
}

impl Source {
    fn path(&self) -> &Path {
        match self {
            Self::Rdb(path) | Self::Aof(AofFiles { path, .. }) => path,
        }
    }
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
        let reloads = settings.is_redis_format() && !settings.is_durable();
        let mut source = if is_first { choose_append_only(settings, &files, &name)?.map(Source::Aof) } else { None };
        if is_new {
            set_marker(dir, IDS_MARKER, true)?;
        }
        if source.is_none() && (is_first || reloads || (settings.is_durable() && (was_cache || !has_data))) {
            let has_own = [&*name, &fallback_name(&name)].iter().any(|name| files.writer(name) == Writer::ThisServer);
            match choose(settings, &files, &name) {
                Ok(chosen) => source = chosen.map(Source::Rdb),
                Err(error) if is_first || reloads || (has_own && !settings.bool(Setting::ClusterEnabled)) => {
                    return Err(error);
                }
                Err(error) => tracing::warn!("{error}"),
            }
        }
        // A cache's data is deleted at the next start anyway. And the start may yet be refused because the directory has durable
        // data, which the marker would have the next start discard.
        let needs_marker = source.is_some() && (is_first || !reloads);
        if needs_marker {
            // Older builds would take a partial load for the whole data.
            datadir::require_level(dir, Level::newest())?;
            set_marker(dir, LOADING_MARKER, true)?;
        }
        warn_of_ignored_files(&files, source.as_ref().map(Source::path), is_first);
        // With these settings Redis loads the file at every start, and its users restore a backup by putting it there.
        let redis_would_load = settings.persistence() == Persistence::SavePoints;
        if source.is_none() && redis_would_load && files.writer(&name) == Writer::ThisServer {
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
        Ok(Self { source, is_after_interruption, is_marked: needs_marker || is_after_interruption })
    }

    /// Loads the files. No client may be served before this returns.
    pub(in crate::server) async fn run(self, server: &Server) -> Result<(), StartError> {
        if self.source.is_none() && !self.is_after_interruption {
            return Ok(());
        }
        let dir = server.data_dir.path();
        let path = self.source.as_ref().map_or(dir, Source::path).to_owned();
        let failed = |cause| StartError::Load { path: path.clone(), cause };
        if self.is_after_interruption {
            tracing::warn!("the last start did not finish loading Redis's files; discarding the partial data");
            load::discard(server).await.map_err(failed)?;
        }
        match self.source {
            Some(Source::Rdb(file)) => load::load_rdb(server, &file).await.map_err(failed)?,
            Some(Source::Aof(files)) => load::load_aof(server, files).await.map_err(failed)?,
            None => {}
        }
        if !self.is_marked {
            return Ok(());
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

/// The append-only files that Redis would load with these settings. `name` is `dbfilename`.
fn choose_append_only(settings: &Settings, rdb_files: &RdbFiles, name: &str) -> Result<Option<AofFiles>, StartError> {
    let dir = rdb_files.dir.as_path();
    let has_rdb = rdb_files.writer(name) != Writer::Nobody;
    let found =
        AofFiles::find(dir, &settings.string(Setting::Appenddirname), &settings.string(Setting::Appendfilename));
    if !settings.bool(Setting::Appendonly) {
        if let Ok(Some(AofFiles { path, .. })) | Err((path, _)) = found {
            // No later start would load them.
            if !has_rdb && !settings.bool(Setting::ClusterEnabled) {
                return Err(StartError::AofIgnored(path));
            }
            tracing::warn!(
                "{} is not loaded, because 'appendonly' is no. If it has the newest data, use 'kvorum import'",
                path.display()
            );
        }
        return Ok(None);
    }
    match found.map_err(|(path, cause)| StartError::Load { path, cause: cause.into() })? {
        Some(files) if settings.bool(Setting::ClusterEnabled) && files.bytes > 0 => {
            Err(StartError::Clustered(files.path))
        }
        // Their ages do not tell: a Redis that uses both writes the RDB file last, when it shuts down.
        Some(files) if has_rdb && !settings.is_appendonly_configured() && !settings.bool(Setting::ClusterEnabled) => {
            Err(StartError::Undecided { aof: files.path, rdb: dir.join(name) })
        }
        files => Ok(files.filter(|_| !settings.bool(Setting::ClusterEnabled))),
    }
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
    let is_ignored = |path: &PathBuf| loaded.is_none_or(|loaded| !loaded.starts_with(path));
    let mut found: Vec<_> = list(&files.dir).filter(is_redis_data).filter(is_ignored).collect();
    // Redis's default directory is the parent of kvorum's.
    if is_first && files.dir.ends_with(Setting::Dir.spec().default) {
        let beside = ["dump.rdb", "appendonly.aof", "appendonlydir"].map(|name| files.dir.with_file_name(name));
        found.extend(beside.into_iter().filter(|path| path.exists()));
    }
    if !found.is_empty() {
        let names: Vec<_> = found.iter().take(NAMED_MAX).map(|path| path.display().to_string()).collect();
        tracing::warn!("not loaded: {}; 'kvorum import' loads such files", names.join(", "));
    }
}

fn set_marker(dir: &Path, name: &str, is_set: bool) -> Result<(), StartError> {
    let path = dir.join(name);
    let changed = if is_set { File::create(&path).and_then(|file| file.sync_all()) } else { fs::remove_file(&path) };
    changed.and_then(|()| File::open(dir)?.sync_all()).map_err(|source| StartError::Marker { path, source })
}
