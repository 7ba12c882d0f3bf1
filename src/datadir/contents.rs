//! Finds, deletes and sets aside the data in a data directory. Files that kvorum did not create are left in place.

use std::fs;
use std::path::{Path, PathBuf};

use super::{
    DataDir, DataDirError, IMPORT, NODE_ID, Persistence, UNFINISHED_RDB_PREFIX, USERS, VERSION, failed, read_line,
    remove_if_present, sync_directory, write_file,
};
use crate::disk::{self, own_files};
use crate::types::ShardId;
use crate::types::tag_prefixes::TagPrefixes;

/// A marker file's name and content. Only the content proves that kvorum wrote it.
type Marker = (&'static str, &'static str);
const CACHE: Marker = ("CACHE", "the data here is a cache, and is deleted at every start");
const SAVE_POINTS: Marker = ("SAVE-POINTS", "the data here is set aside at a start without save points or appendonly");

/// Names the folder to which the data is being moved, so that a partly moved directory is never opened.
const SETTING_ASIDE: &str = "SETTING-ASIDE";
const TAG_PREFIXES: &str = "kvorum-tag-prefixes";

/// kvorum's top-level files. Each may also exist with the suffix `.tmp` while it is being replaced.
const FILES: &str = "BOOT CACHE CLEAN IMPORT LOCK RDB-IDS RDB-LOADING REPLACED RESTORED SAVE-POINTS VERSION clock \
                     cluster-id cluster-users history kvorum-backup-fence kvorum-backup-place kvorum-identity \
                     kvorum-instance kvorum-memory-check kvorum-redis-files kvorum-saves kvorum-tag-prefixes \
                     node-id ADOPTED SETTING-ASIDE kvorum-upgrading kvorum-users kvorum-users-applied";

/// Returns whether `name` is reserved in a data directory, for one of `FILES`, a data folder or an unfinished RDB file.
pub(crate) fn is_reserved(name: &str) -> bool {
    FILES.split(' ').any(|own| own == name.strip_suffix(".tmp").unwrap_or(name))
        || is_data_folder(name)
        || name.starts_with(UNFINISHED_RDB_PREFIX)
}

/// Returns the shard that a folder with this name belongs to, even if it is partly deleted.
pub(crate) fn shard_of(name: &str) -> Option<ShardId> {
    let digits = name.strip_suffix(".removed").unwrap_or(name).strip_prefix("shard-")?;
    digits.parse().ok().map(ShardId).filter(|id| id.0.to_string() == digits)
}

pub(super) fn is_data_folder(name: &str) -> bool {
    matches!(name, "log" | "metadata") || shard_of(name).is_some()
}

fn is_marked(directory: &Path, (name, text): Marker) -> Result<bool, DataDirError> {
    let path = directory.join(name);
    Ok(!path.is_dir() && read_line(&path)?.is_some_and(|line| line == text))
}

pub(super) fn is_cache(directory: &Path) -> Result<bool, DataDirError> {
    is_marked(directory, CACHE)
}

fn folders(directory: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    own_files::list(directory, is_data_folder).map_err(failed("list", directory))
}

fn own_entries(folder: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    own_files::list(folder, own_files::is_own).map_err(failed("list", folder))
}

/// Deletes the log, the metadata and all shards.
pub(super) fn delete(directory: &Path) -> Result<(), DataDirError> {
    for folder in folders(directory)? {
        own_files::remove(&folder, own_files::is_own).map_err(failed("delete the data in", &folder))?;
        // Removing the folder fails, as intended, if it has other files or is a mount point or a symbolic link.
        let _ = fs::remove_dir(folder);
    }
    sync_directory(directory)
}

impl DataDir {
    /// Returns whether the last server that used the directory was a cache.
    pub(crate) fn was_cache(&self) -> Result<bool, DataDirError> {
        is_cache(&self.path)
    }

    /// Returns whether `log`, `metadata` or a shard's folder contains any file that kvorum created.
    pub(crate) fn holds_data(&self) -> Result<bool, DataDirError> {
        folders(&self.path)?.iter().try_fold(false, |found, folder| Ok(found || !own_entries(folder)?.is_empty()))
    }

    /// Rejects starting as a cache on data that was written under `appendonly yes`.
    pub(crate) fn check_persistence(&self, persistence: Persistence) -> Result<(), DataDirError> {
        let may_start_empty = self.was_cache()? || is_marked(&self.path, SAVE_POINTS)? || !self.holds_data()?;
        if persistence == Persistence::None && !may_start_empty {
            return Err(DataDirError::HoldsData { path: self.path.clone() });
        }
        Ok(())
    }

    /// Prepares the directory for a server with this persistence. A cache starts empty, and so does any server that
    /// follows a cache.
    pub(crate) fn prepare(&self, persistence: Persistence) -> Result<(), DataDirError> {
        self.check_persistence(persistence)?;
        if self.was_cache()? {
            delete(&self.path)?;
        } else if persistence == Persistence::None && self.holds_data()? {
            tracing::warn!("without save points this server is a cache, and does not keep its log");
            self.set_aside("before-cache")?;
        }
        if persistence != Persistence::SavePoints || !self.holds_data()? {
            self.mark(SAVE_POINTS, persistence == Persistence::SavePoints)?;
        }
        // Set the marker before any data is written, so that a cache's data is never mistaken for durable data.
        self.mark(CACHE, persistence == Persistence::None)
    }

    /// Records `hash-tag-prefixes` while there is no data, and rejects a different value afterwards.
    pub(crate) fn check_tag_prefixes(&self, configured: &str, clustered: bool) -> Result<(), DataDirError> {
        let stored = self.read(TAG_PREFIXES)?.unwrap_or_default();
        if stored == configured {
            return Ok(());
        }
        // A cluster node that has not joined a cluster yet has a log but no keys, so its prefixes may still change.
        if self.holds_data()? && (!clustered || self.cluster_id()?.is_some()) {
            return Err(DataDirError::TagPrefixesChanged { stored, configured: configured.to_owned() });
        }
        if let Some(rule) = TagPrefixes::find_mistake(configured) {
            return Err(DataDirError::TagPrefixMistake { rule: rule.to_owned(), file: self.path.join(TAG_PREFIXES) });
        }
        write_file(&self.path, TAG_PREFIXES, configured)
    }

    fn mark(&self, marker @ (name, text): Marker, is_set: bool) -> Result<(), DataDirError> {
        let path = self.path.join(name);
        match (is_marked(&self.path, marker)?, is_set) {
            (false, true) if path.symlink_metadata().is_ok() => {
                Err(failed("create", &path)(std::io::ErrorKind::AlreadyExists.into()))
            }
            (false, true) => write_file(&self.path, name, text),
            (true, false) => remove_if_present(&path).and_then(|()| sync_directory(&self.path)),
            _ => Ok(()),
        }
    }

    /// Moves the data into a new data directory inside this one, named `prefix-N`, and returns its path. A cache's data
    /// is deleted instead.
    pub(crate) fn set_aside(&self, prefix: &str) -> Result<PathBuf, DataDirError> {
        let mut places = (1..).map(|number| self.path.join(format!("{prefix}-{number}")));
        let place = places.find(|path| path.symlink_metadata().is_err()).expect("the numbers do not end");
        disk::create_dir_all(&place).map_err(failed("create", &place))?;
        for name in [VERSION, NODE_ID, IMPORT, TAG_PREFIXES] {
            if let Some(line) = self.read(name)? {
                write_file(&place, name, &line)?;
            }
        }
        let (users, copy) = (self.path.join(USERS), place.join(USERS));
        if users.exists() {
            fs::copy(users, &copy).and_then(|_| fs::File::open(&copy)?.sync_all()).map_err(failed("write", &copy))?;
            sync_directory(&place)?;
        }
        write_file(&self.path, SETTING_ASIDE, &place.file_name().unwrap_or_default().to_string_lossy())?;
        self.finish_setting_aside().map(|()| place)
    }

    /// Completes [`Self::set_aside`]. A no-op if none has started.
    pub(super) fn finish_setting_aside(&self) -> Result<(), DataDirError> {
        let place =
            self.read(SETTING_ASIDE)?.filter(|name| name.starts_with("before-")).map(|name| self.path.join(name));
        let Some(place) = place.filter(|place| place.join(NODE_ID).exists()) else { return Ok(()) };
        for folder in if self.was_cache()? { Vec::new() } else { folders(&self.path)? } {
            let target = place.join(folder.file_name().unwrap_or_default());
            disk::create_dir_all(&target).map_err(failed("create", &target))?;
            for path in own_entries(&folder)? {
                fs::rename(&path, target.join(path.file_name().unwrap_or_default())).map_err(failed("move", &path))?;
            }
            sync_directory(&target)?;
        }
        delete(&self.path)?;
        self.note_import(false)?;
        tracing::warn!("the earlier data is in {}: delete that, or use it as 'dir'", place.display());
        remove_if_present(&self.path.join(SETTING_ASIDE)).and_then(|()| sync_directory(&self.path))
    }
}
