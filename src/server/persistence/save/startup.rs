//! Decides at startup which of Redis's files to load. A *cache* is a server with `appendonly no` and no save points.
//!
//! | the directory | what is loaded |
//! |---|---|
//! | is used for the first time | with `appendonly yes` the append-only files, if any; otherwise `dbfilename` |
//! | belonged to a cache, and is now durable | `dbfilename`; or changed append-only files, if the cache left no save |
//! | belongs to a cache | `dbfilename`, at every start |
//! | has its own data, but Redis's files have changed, or a backup has replaced the last save | depends on `changed-redis-files` |
//! | has a log | nothing |
//!
//! A new cluster node that finds such files refuses to start.
//!
//! The marker file `RDB-LOADING` exists from before the first key is loaded until the last one is on disk, except when
//! a cache reloads its file. A start that finds the marker discards the partial data, and counts as a first start.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;

use super::known::{KnownFiles, is_older};
use super::load::{self, LoadError};
use super::ownership::{IDS_MARKER, RdbFiles, Writer, fallback_name, is_from_kvorum};
use super::replay::{AofFiles, ReplayError};
use crate::datadir::{self, DataDir, DataDirError};
use crate::level::Level;
use crate::server::Server;
use crate::settings::{Setting, Settings};

const LOADING_MARKER: &str = "RDB-LOADING";
/// The folder with the data that `changed-redis-files load` has replaced.
const SET_ASIDE: &str = "before-load-1";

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
         load the first; otherwise pass --appendonly no to load the second",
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
        "{} is new or has changed since kvorum last ran here, or was not loaded then, so it may be a backup to restore \
         or have newer data than kvorum. Pass '--changed-redis-files load' to load it and set kvorum's data aside, or \
         '--changed-redis-files ignore' to keep kvorum's data",
        .0.display()
    )]
    Changed(PathBuf),
    #[error("{} has the data that an earlier 'changed-redis-files load' set aside; move it away to load again", .0.display())]
    LoadedBefore(PathBuf),
    #[error(
        "the data in 'dir' belongs to the server that saved {0}, which has another dbfilename. Start that server once with \
         this version first, or pass '--changed-redis-files ignore' if the data is this server's"
    )]
    OtherInstance(String),
    #[error(
        "the server would start empty beside {}, because 'dir' is kvorum-data by default. Pass '--dir .' to load it, or \
         '--dir kvorum-data' to start without it",
        .0.display()
    )]
    OtherDir(PathBuf),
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

/// The load to perform once the shards are open.
pub(in crate::server) struct InitialLoad {
    source: Option<Source>,
    /// The files are not this server's own save, so its memory limits were not chosen for their data.
    is_first: bool,
    is_after_interruption: bool,
    /// Whether [`LOADING_MARKER`] exists.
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
    /// Chooses and validates the files to load, and sets the server's data aside if they replace it. Must be called
    /// before a cache's data is deleted. Blocking.
    pub(in crate::server) fn plan(settings: &Settings, data_dir: &DataDir) -> Result<Self, StartError> {
        data_dir.check_persistence(settings.persistence())?;
        let files = RdbFiles::of(settings.dir(), data_dir)?;
        let (dir, name) = (data_dir.path(), settings.string(Setting::Dbfilename));
        let is_clustered = settings.bool(Setting::ClusterEnabled) || data_dir.cluster_id()?.is_some();
        let is_after_interruption = datadir::has_marker(dir, LOADING_MARKER);
        let (has_data, was_cache) = (data_dir.holds_data()? || data_dir.cluster_id()?.is_some(), data_dir.was_cache()?);
        let is_new = !has_data && !was_cache && data_dir.read("BOOT")?.is_none();
        if is_new {
            set_marker(dir, IDS_MARKER, true)?;
        }
        let reloads = !settings.is_durable();
        let keeps_log = settings.is_durable() && has_data && !was_cache;
        let loads_last_save = !keeps_log;
        let own_save =
            [name.to_string(), fallback_name(&name)].into_iter().find(|it| files.writer(it) == Writer::ThisServer);

        let of_redis = redis_files(settings, &files, &name, is_new);
        let mut known = KnownFiles::compare(data_dir, &files.dir, &of_redis)?;
        // Releases before 0.9.0 did not record the files of other kvorum servers that they loaded or ignored.
        known.changed.take_if(|path| !files.knows_last_saves() && !is_from_redis(settings, &files, path));
        let has_own_data = !is_new && !is_after_interruption && (keeps_log || (loads_last_save && own_save.is_some()));
        let is_unsure = !known.was_recorded && own_save.is_none() && files.writer(&name) == Writer::Other;
        let starts_over = has_own_data
            && !is_clustered
            && must_start_over(settings, dir, &known, is_unsure.then(|| files.all_own().next()).flatten())?;
        if !starts_over && settings.word(Setting::ChangedRedisFiles) == "load" {
            tracing::warn!(
                "remove 'changed-redis-files load': if Redis writes its files again, they would replace the data"
            );
        }
        let is_late_switch =
            known.changed.is_some() && loads_last_save && own_save.is_none() && !reloads && !is_clustered;
        let is_first = is_new || is_after_interruption || starts_over || is_late_switch;

        // Redis's append-only files stay after the switch, and must not replace a backup that was put back.
        let rdb = files.dir.join(&*name);
        let is_restore = (starts_over && known.changed.as_ref() == Some(&rdb))
            || (is_after_interruption && dir.join(SET_ASIDE).exists() && is_from_kvorum(&rdb));
        let mut source =
            if is_first && !is_restore { choose_append_only(settings, &files, &name)?.map(Source::Aof) } else { None };
        if source.is_none() && starts_over {
            source = Some(Source::Rdb(checked(settings, rdb)?));
        } else if source.is_none() && (is_first || loads_last_save) {
            match choose(settings, &files, &name) {
                Ok(chosen) => source = chosen.map(Source::Rdb),
                Err(error) if is_first || reloads || (own_save.is_some() && !is_clustered) => return Err(error),
                Err(error) => tracing::warn!("{error}"),
            }
        }
        check_defaults(settings, source.as_ref(), is_new && !is_clustered)?;
        if starts_over {
            let place = data_dir.set_aside("before-load")?;
            if let Some(path) = own_save.map(|own| files.dir.join(own)) {
                let moved = fs::rename(&path, place.join(&*name)).and_then(|()| crate::disk::sync_dir(&files.dir));
                moved.map_err(|source| StartError::Marker { path, source })?;
            }
        }
        // A cache that reloads at every start needs no marker: its data is deleted at the next start anyway.
        let needs_marker = source.is_some() && (is_first || !reloads);
        if needs_marker {
            // Lock out older builds, which would mistake a partial load for the complete data.
            datadir::require_level(dir, Level::newest())?;
            set_marker(dir, LOADING_MARKER, true)?;
        }
        let recorded = known.record(data_dir).and_then(|()| files.record_last_saves());
        match recorded.and_then(|()| settings.instance().record(data_dir)) {
            // A server on a full disk must still start, so that keys can be deleted.
            Err(error) if error.io_kind().is_some_and(crate::disk::is_full) => {
                tracing::warn!("{error}: the disk is full")
            }
            recorded => recorded?,
        }
        let mut expected =
            if has_own_data && known.was_recorded && known.changed.is_none() { of_redis } else { Vec::new() };
        expected.extend(source.as_ref().map(|it| it.path().to_owned()));
        warn_of_ignored_files(&files, &expected);
        Ok(Self { source, is_first, is_after_interruption, is_marked: needs_marker || is_after_interruption })
    }

    /// Loads the files. Calls `admit_clients` first, so that clients get LOADING until [`Server::end_loading`].
    pub(in crate::server) async fn run(self, server: &Server, admit_clients: impl Fn()) -> Result<(), StartError> {
        if self.source.is_none() && !self.is_after_interruption {
            return Ok(());
        }
        server.saves.is_loading.store(true, Relaxed);
        server.sample_memory();
        admit_clients();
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
        if self.is_first && server.key_count() > 0 && !server.settings.bool(Setting::AcceptDataLoss) {
            load::check_fits(server).map_err(failed)?;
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

impl Server {
    /// Opens the loaded data to clients, and enables the memory limits.
    pub(in crate::server) fn end_loading(&self) {
        if !self.saves.is_loading.swap(false, Relaxed) {
            return;
        }
        self.sample_memory();
        let (used_bytes, max_bytes) = (self.counters.budget.used_bytes(), self.settings.unsigned(Setting::Maxmemory));
        if max_bytes > 0 && used_bytes > max_bytes {
            tracing::warn!(
                used_bytes,
                max_bytes,
                "the loaded data exceeds maxmemory: keys will be evicted or writes refused, as maxmemory-policy says"
            );
        }
    }
}

/// Returns whether Redis's files replace the server's data. `other_save` is an RDB file whose name suggests that the
/// data belongs to another instance, run by an earlier release.
fn must_start_over(
    settings: &Settings,
    dir: &Path,
    known: &KnownFiles,
    other_save: Option<String>,
) -> Result<bool, StartError> {
    let aside = dir.join(SET_ASIDE);
    match (settings.word(Setting::ChangedRedisFiles), other_save, &known.changed) {
        ("ignore", ..) | (_, None, None) => Ok(false),
        (_, Some(name), _) => Err(StartError::OtherInstance(name)),
        ("load", ..) if aside.exists() => Err(StartError::LoadedBefore(aside)),
        ("load", ..) => Ok(true),
        (.., Some(path)) => Err(StartError::Changed(path.clone())),
    }
}

fn find_append_only(settings: &Settings, dir: &Path) -> Result<Option<AofFiles>, (PathBuf, ReplayError)> {
    AofFiles::find(dir, &settings.string(Setting::Appenddirname), &settings.string(Setting::Appendfilename))
}

/// Returns the files that a Redis with these settings would load, except the saves of servers in this directory.
///
/// With `appendonly no`, a first start also includes append-only files that are older than the RDB file. They are then
/// recorded as known, and do not block a later start with `appendonly yes`. Newer ones, never loaded, must block it.
fn redis_files(settings: &Settings, files: &RdbFiles, name: &str, is_new: bool) -> Vec<PathBuf> {
    let mut paths = match (is_new || settings.bool(Setting::Appendonly)).then(|| find_append_only(settings, &files.dir))
    {
        Some(Ok(Some(found))) => found.parts,
        Some(Err((path, _))) => vec![path],
        _ => Vec::new(),
    };
    if !settings.bool(Setting::Appendonly) {
        paths.retain(|path| is_older(path, &files.dir.join(name)));
    }
    // With `appendonly yes`, Redis would not load the RDB file. So a `kvorum export` of this server, or one that names no
    // source, does not block an ordinary restart.
    let would_load =
        is_new || !settings.bool(Setting::Appendonly) || settings.word(Setting::ChangedRedisFiles) == "load";
    let is_exempt = |path: &Path| {
        files.is_from_sibling(path) || !(would_load || is_from_kvorum(path) || files.is_own_export(path) == Some(false))
    };
    let path = files.dir.join(name);
    paths.extend((files.writer(name) == Writer::Other && path.is_file() && !is_exempt(&path)).then_some(path));
    paths
}

/// Returns whether a file is neither a save nor an export of this server.
fn is_from_redis(settings: &Settings, files: &RdbFiles, path: &Path) -> bool {
    !is_from_kvorum(path)
        && (files.is_own_export(path) == Some(false) || settings.word(Setting::ChangedRedisFiles) == "load")
}

/// Rejects a first start that would lose Redis's data only because kvorum's defaults differ from Redis's.
fn check_defaults(settings: &Settings, source: Option<&Source>, is_new: bool) -> Result<(), StartError> {
    match source {
        _ if settings.is_redis_format() => Ok(()),
        None if !settings.is_configured(Setting::Dir) => {
            // Redis's default directory is the parent of kvorum's.
            let names = [Setting::Dbfilename, Setting::Appendfilename, Setting::Appenddirname];
            let beside = names.map(|name| settings.dir().with_file_name(&*settings.string(name)));
            match beside.into_iter().find(|path| path.exists()) {
                Some(path) if is_new => return Err(StartError::OtherDir(path)),
                Some(path) => {
                    tracing::warn!("{} is not loaded, because it is outside 'dir'; see --dir", path.display())
                }
                None => {}
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Chooses between the RDB file `name` and its fallback, preferring this server's own save, and validates the file.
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
    checked(settings, path).map(Some)
}

fn checked(settings: &Settings, path: PathBuf) -> Result<PathBuf, StartError> {
    match load::check(&path, settings) {
        Ok(()) => Ok(path),
        Err(cause) => Err(StartError::Load { path, cause }),
    }
}

/// Returns the append-only files that Redis would load with these settings. `name` is `dbfilename`.
fn choose_append_only(settings: &Settings, rdb_files: &RdbFiles, name: &str) -> Result<Option<AofFiles>, StartError> {
    let dir = rdb_files.dir.as_path();
    let has_rdb = rdb_files.writer(name) != Writer::Nobody;
    let found = find_append_only(settings, dir);
    if !settings.bool(Setting::Appendonly) {
        if let Ok(Some(AofFiles { path, .. })) | Err((path, _)) = found {
            // Refuse to start empty: no later start would load these files.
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
        // The modification times cannot decide: a Redis that uses both writes the RDB file last, at shutdown.
        Some(files)
            if has_rdb && !settings.is_configured(Setting::Appendonly) && !settings.bool(Setting::ClusterEnabled) =>
        {
            Err(StartError::Undecided { aof: files.path, rdb: dir.join(name) })
        }
        files => Ok(files.filter(|_| !settings.bool(Setting::ClusterEnabled))),
    }
}

/// Logs one warning that lists the files that look like Redis data but are not loaded.
fn warn_of_ignored_files(files: &RdbFiles, expected: &[PathBuf]) {
    const NAMED_MAX: usize = 10;
    let list = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let has_extension = |path: &Path, wanted: &str| path.extension().is_some_and(|extension| extension == wanted);
    let is_redis_data = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        (has_extension(path, "rdb") && files.writer(&name) == Writer::Other)
            || has_extension(path, "aof")
            || list(path).any(|inner| has_extension(&inner, "manifest"))
    };
    let is_ignored = |path: &PathBuf| !expected.iter().any(|file| file.starts_with(path));
    let found: Vec<_> = list(&files.dir).filter(is_redis_data).filter(is_ignored).collect();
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
