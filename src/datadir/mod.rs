//! A node's data directory: its lock, format version, identity and marker files.
//!
//! The data directory is `dir` itself, or a folder in it ([`Instance`]). `dir` may also hold other people's files and
//! other servers' data, so only names that kvorum creates are ever deleted or moved (`contents`, `disk::own_files`).
//!
//! One process at a time uses a directory. The operating system releases the lock when the process ends, so the mere
//! presence of a `LOCK` file means nothing. `node-id` and `cluster-id` are the node's identity: with only these, it can
//! find its cluster and recover everything else.
//!
//! `CLEAN` and `BOOT` tell a starting process whether unsynced writes may have been lost. No write was lost if the
//! last process shut down cleanly, or if the machine has not rebooted since. (`raft::log` also detects a remount.)
//!
//! The top-level files, and what they contain or mean:
//!
//! - `LOCK`: locked (`flock`) while a process uses the directory; its process ID, in decimal.
//! - `VERSION`: the feature level that a build must support to open the directory, in decimal (`crate::level`).
//! - `node-id`: the node's ID: 40 hexadecimal digits. A standalone server that becomes a node puts its number into the
//!   first 16.
//! - `CACHE` (only without persistence): the data here may be deleted.
//! - `SAVE-POINTS` (only if the data was never written under `appendonly yes`): a cache may move it to
//!   `before-cache-N`.
//! - `cluster-id` (only in a cluster): its ID in 32 hexadecimal digits, then a line for each node with its number in 16
//!   hexadecimal digits and its bus address.
//! - `cluster-secret` (optional, created by an operator): the bus secret, unless a setting gives one.
//! - `cluster-users` (only in a cluster whose metadata has users): a copy of them (`cluster/shared/users.rs`).
//! - `history` (only in a cluster): distinguishes a restored copy of the directory from the original
//!   (`cluster/restore`).
//! - `RESTORED` (until the next start): the directory is an older copy. It holds `renewed` if the directory has just got
//!   a new identity.
//! - `REPLACED` (until the next start): the node has left its cluster, and starts with a new identity.
//! - `ADOPTED` (only after `kvorum cluster recover`): the node has taken the identity of a lost node.
//! - `SETTING-ASIDE` (while the data is moved to `before-cache-N` or `before-load-N`): the name of that folder.
//! - `IMPORT` (only on a standalone server during a live import): keys may be missing.
//! - `RDB-IDS` (empty): an RDB file without this directory's ID is another server's (`server/persistence/save`).
//! - `RDB-LOADING` (empty): an RDB file is being loaded.
//! - `kvorum-backup-fence` (only while another cluster's take-over has fenced this one): that take-over's number
//!   (`cluster/backup/fence.rs`).
//! - `kvorum-backup-place` (only with backups): distinguishes a copy of the directory from the original
//!   (`cluster/backup/writer.rs`).
//! - `kvorum-identity` (only after `kvorum repair --new-identity`): the new and the former ID, in 32 hexadecimal digits
//!   each.
//! - `kvorum-instance`: the names of the RDB and append-only files by which a server finds this directory.
//! - `kvorum-memory-check` (empty): data from 0.6.0 has not passed its check yet (`server/legacy/memory_check.rs`).
//! - `kvorum-redis-files`: the state of Redis's files when they were loaded or ignored
//!   (`server/persistence/save/known.rs`).
//! - `kvorum-saves`: the RDB files as the server last saved them
//!   (`server/persistence/save/last_saves.rs`).
//! - `kvorum-tag-prefixes` (only with `hash-tag-prefixes`): the value with which the stored keys were assigned to
//!   slots.
//! - `kvorum-upgrading` (empty, only in a cluster): the metadata may still be from before the last release
//!   (`server/legacy`).
//! - `kvorum-users`: the server's own users, and those of its last configuration (`server/access/stored.rs`).
//! - `kvorum-users-applied` (only in a cluster): the configured users that the node has applied to the cluster's
//!   (`cluster/shared/own_users.rs`).
//! - `clock`: the offset of the expiry clock, for the next process on the same boot (`clock/file.rs`).
//! - `BOOT`: the machine's boot ID at the last start.
//! - `CLEAN` (only between a clean shutdown and the next start): the machine's boot ID.
//!
//! Each file except `cluster-id`, `cluster-secret`, `history`, `cluster-users` and `kvorum-*` has at most one line.

mod contents;
mod identity;
mod instance;
#[cfg(test)]
mod tests;

pub(crate) use contents::{is_reserved, shard_of};
pub(crate) use identity::{adopt_identity, renewed_identity};
pub(crate) use instance::{Instance, data_directories};

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::disk::{self, LockedFile, own_files};
use crate::level::{Level, UnknownLevel};
use crate::types::NodeId;
use crate::types::ShardId;

const LOCK: &str = "LOCK";
const VERSION: &str = "VERSION";
const NODE_ID: &str = "node-id";
const CLEAN: &str = "CLEAN";
const CLUSTER_ID: &str = "cluster-id";
const IMPORT: &str = "IMPORT";
const BOOT: &str = "BOOT";
const RESTORED: &str = "RESTORED";
const REPLACED: &str = "REPLACED";
/// The file that distinguishes a restored copy of a node's directory from the original.
pub(crate) const HISTORY: &str = "history";
const CLUSTER_USERS: &str = "cluster-users";
/// The marker of a node whose cluster has not yet reached the last release's feature level.
pub(crate) const UPGRADING: &str = "kvorum-upgrading";
/// The file that keeps a server's own users.
pub(crate) const USERS: &str = "kvorum-users";
/// The file that records which configured users a node has applied to its cluster.
pub(crate) const APPLIED_USERS: &str = "kvorum-users-applied";

/// The length of a node ID, the same as that of Redis's run IDs and replication IDs.
const NODE_ID_DIGITS: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Persistence {
    /// The server is a cache.
    None,
    /// A standalone server with save points and `appendonly no`.
    SavePoints,
    /// `appendonly yes`, or a cluster node with save points.
    AppendOnly,
}

#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("the data directory {} is in use by process {holder}", path.display())]
    InUse {
        path: PathBuf,
        /// The process ID from the lock file, or "(unknown)".
        holder: String,
    },
    /// The server would start empty next to data that is probably its own.
    #[error(
        "{} holds data that was written with another dbfilename or appendfilename. To serve it, set the names that its \
         file kvorum-instance lists; to start empty, use another 'dir'",
        .0.display()
    )]
    OtherNames(PathBuf),
    /// The directory needs a newer feature level than this process supports.
    #[error("the data directory {} {needs}: start it with the build that used it last, or a newer one", path.display())]
    TooNew { path: PathBuf, needs: UnknownLevel },
    #[error("{} is damaged: {reason}", path.display())]
    Damaged { path: PathBuf, reason: String },
    /// A cluster node has lost `node-id` or `cluster-id`.
    #[error(
        "{} is missing, although the directory holds the data of a cluster node. {advice}; or empty the directory and use \
         'kvorum cluster replace'",
        path.display()
    )]
    NoIdentity {
        path: PathBuf,
        /// How to restore the file.
        advice: &'static str,
    },
    #[error(
        "the data directory {} holds persistent data, which would be lost with 'appendonly no' and no save points: set \
         'dir' to another directory, set 'appendonly yes' or a save point, or delete the data yourself",
        path.display()
    )]
    HoldsData { path: PathBuf },
    #[error(
        "the data directory {} holds the data of a standalone server: start it with 'cluster-enabled no', and list \
         it first in 'kvorum cluster create' to make it a node; or set 'dir' to another directory",
        path.display()
    )]
    Standalone { path: PathBuf },
    #[error(
        "the data directory {} belongs to a node of cluster {cluster}: start it with 'cluster-enabled yes', or set \
         'dir' to another directory",
        path.display()
    )]
    Clustered { path: PathBuf, cluster: String },
    /// With the configured prefixes, stored keys would map to different slots.
    #[error(
        "hash-tag-prefixes is {configured:?}, but the keys in this data directory were stored with {stored:?}; restore \
         the setting, or start with an empty data directory and import the data"
    )]
    TagPrefixesChanged { stored: String, configured: String },
    /// A new `hash-tag-prefixes` rule looks like a mistake. It is rejected, because rules are fixed once there is data.
    #[error(
        "hash-tag-prefixes has {rule:?} as a prefix; put a comment on a line of its own, and leave out the quotes. To join a \
         cluster or restore a backup that has these prefixes, first write them into {}",
        file.display()
    )]
    TagPrefixMistake { rule: String, file: PathBuf },
    #[error("cannot {action} {}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}

impl DataDirError {
    pub(crate) fn io_kind(&self) -> Option<io::ErrorKind> {
        if let Self::Io { source, .. } = self { Some(source.kind()) } else { None }
    }
}

/// Proof that everything was on disk when the last process exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CleanMarker {
    /// The boot in which the marker was written; see [`boot_id`].
    pub(crate) boot_id: String,
}

/// A data directory that this process has locked, until it is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    node_id: String,
    lock: LockedFile,
}

impl DataDir {
    /// Returns whether `path` has a node ID, and a `log` or `metadata` folder.
    pub(crate) fn has_data(path: &Path) -> bool {
        path.join(NODE_ID).exists() && ["log", "metadata"].iter().any(|name| path.join(name).is_dir())
    }

    /// Returns whether the path no longer leads to the directory that was opened, or `node-id` is gone.
    /// Writes cannot detect this, because they still succeed on open files that were deleted.
    pub(crate) fn has_lost_files(&self) -> bool {
        let is_gone = |error: io::Error| error.kind() == io::ErrorKind::NotFound;
        let is_other =
            |now: fs::Metadata| self.lock.metadata().is_ok_and(|it| (it.dev(), it.ino()) != (now.dev(), now.ino()));
        fs::metadata(self.path.join(LOCK)).map_or_else(is_gone, is_other)
            || fs::metadata(self.path.join(NODE_ID)).is_err_and(is_gone)
    }

    /// Returns whether the directory of a shard, or for `None` that of the metadata, is missing.
    pub(crate) fn lacks_folder_of(&self, shard: Option<ShardId>) -> bool {
        let name = shard.map_or_else(|| "metadata".to_owned(), |shard| format!("shard-{}", shard.0));
        matches!(self.path.join(name).try_exists(), Ok(false))
    }

    /// Locks a data directory, creating it if it is missing.
    pub(crate) fn open(path: &Path) -> Result<Self, DataDirError> {
        disk::create_dir_all(path).map_err(failed("create the directory", path))?;
        let lock = claim(path)?;
        if level(path)?.is_none() {
            write_file(path, VERSION, &Level::FIRST.to_string())?;
        }
        forget_replaced_node(path)?;
        check_identity(path)?;
        let node_id = node_id(path)?;
        remove_unfinished_files(path);
        let opened = Self { path: path.to_owned(), node_id, lock };
        opened.finish_setting_aside().map(|()| opened)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns this node's ID: 40 hexadecimal digits that persist across restarts.
    pub(crate) fn node_id(&self) -> &str {
        &self.node_id
    }

    /// Returns the ID that this standalone server gets when it becomes the first node of a cluster.
    pub(crate) fn first_node_id(&self) -> String {
        let number = format!("{:016x}", NodeId::STANDALONE.0);
        format!("{number}{}", &self.node_id[number.len()..])
    }

    /// Changes the node's ID to `first_node_id` from the next start on. Blocking.
    pub(crate) fn rename_to_first_node(&self) -> Result<(), DataDirError> {
        write_file(&self.path, NODE_ID, &self.first_node_id())
    }

    /// Returns whether `path` belongs to a standalone server that has been converted to a cluster node.
    pub(crate) fn is_converted(path: &Path) -> bool {
        let name = read_line(&path.join(NODE_ID)).ok().flatten();
        name.is_some_and(|name| NodeId::STANDALONE.is_named(&name)) && path.join(CLUSTER_ID).exists()
    }

    /// Returns the ID of this node's cluster, or `None` if it is not in one.
    pub(crate) fn cluster_id(&self) -> Result<Option<u128>, DataDirError> {
        let path = self.path.join(CLUSTER_ID);
        let Some(text) = read_line(&path)? else { return Ok(None) };
        let line = text.lines().next().unwrap_or_default().trim();
        match u128::from_str_radix(line, 16) {
            Ok(id) if id != 0 && line.len() == 32 => Ok(Some(id)),
            _ => Err(DataDirError::Damaged { path, reason: "it does not hold 32 hexadecimal digits".to_owned() }),
        }
    }

    /// Returns the cluster's nodes and their last known bus addresses. Empty until this node has first received the
    /// metadata.
    pub(crate) fn peers(&self) -> Result<Vec<(NodeId, String)>, DataDirError> {
        let path = self.path.join(CLUSTER_ID);
        let text = read_line(&path)?.unwrap_or_default();
        let peer = |line: &str| {
            let (number, address) = line.trim().split_once(' ')?;
            Some((NodeId(u64::from_str_radix(number, 16).ok()?), address.to_owned()))
        };
        let peers = text.lines().skip(1).map(peer).collect::<Option<_>>();
        peers.ok_or_else(|| DataDirError::Damaged { path, reason: "a line has no valid node ID".to_owned() })
    }

    /// Returns whether the cluster has other nodes, which may have replicas of this node's data.
    pub(crate) fn has_peers(&self) -> Result<bool, DataDirError> {
        Ok(self.peers()?.len() > 1)
    }

    /// Rejects a cluster node's data in standalone mode, and a standalone server's data in cluster mode.
    pub(crate) fn check_cluster(&self, clustered: bool) -> Result<(), DataDirError> {
        match (self.cluster_id()?, clustered) {
            (Some(id), false) => {
                Err(DataDirError::Clustered { path: self.path.clone(), cluster: format!("{id:032x}") })
            }
            (None, true) if self.path.join("metadata").exists() && self.holds_data()? => {
                Err(DataDirError::Standalone { path: self.path.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Returns whether unsynced writes may be lost: the last process did not shut down cleanly (`clean` is false), and
    /// `BOOT` exists but does not match the current boot ID, or that ID is unavailable.
    pub(crate) fn was_in_use_at_a_crash(&self, clean: bool) -> Result<bool, DataDirError> {
        let before = read_line(&self.path.join(BOOT))?;
        Ok(!clean && before.is_some_and(|before| Some(before) != boot_id()))
    }

    /// Records the current boot ID. After this, an earlier machine crash can no longer be detected.
    pub(crate) fn note_boot(&self) -> Result<(), DataDirError> {
        let now = boot_id().unwrap_or_else(|| "unknown".to_owned());
        if read_line(&self.path.join(BOOT))?.as_ref() == Some(&now) {
            return Ok(());
        }
        write_file(&self.path, BOOT, &now)
    }

    /// Returns and durably deletes the clean shutdown marker, if there is one, so that a later crash is detected.
    pub(crate) fn take_clean_marker(&self) -> Result<Option<CleanMarker>, DataDirError> {
        let file = self.path.join(CLEAN);
        let Some(boot_id) = read_line(&file)? else { return Ok(None) };
        fs::remove_file(&file).map_err(failed("remove", &file))?;
        sync_directory(&self.path)?;
        Ok((!boot_id.is_empty()).then_some(CleanMarker { boot_id }))
    }

    /// Returns whether a live import has started and not finished.
    pub(crate) fn has_import(&self) -> Result<bool, DataDirError> {
        Ok(read_line(&self.path.join(IMPORT))?.is_some())
    }

    /// Records that a live import has started, or has finished. Blocking.
    pub(crate) fn note_import(&self, begins: bool) -> Result<(), DataDirError> {
        if begins {
            return write_file(&self.path, IMPORT, "a live import has not ended; keys may be missing");
        }
        let file = self.path.join(IMPORT);
        if self.has_import()? {
            fs::remove_file(&file).map_err(failed("remove", &file))?;
        }
        sync_directory(&self.path)
    }

    /// Reads a small text file in the directory. Returns `None` if it does not exist. Blocking.
    pub(crate) fn read(&self, name: &str) -> Result<Option<String>, DataDirError> {
        read_line(&self.path.join(name))
    }

    /// Atomically replaces a small text file in the directory, unless its content is unchanged. Blocking.
    pub(crate) fn update(&self, name: &str, text: &str) -> Result<(), DataDirError> {
        if self.read(name)?.as_deref() == Some(text) { Ok(()) } else { write_file(&self.path, name, text) }
    }

    /// Records a clean shutdown. The caller must have synced everything else.
    pub(crate) fn write_clean_marker(&self) -> Result<(), DataDirError> {
        write_file(&self.path, CLEAN, &boot_id().unwrap_or_else(|| "unknown".to_owned()))
    }
}

/// Records the cluster's ID and its nodes' addresses in a data directory. Blocking.
pub(crate) fn set_cluster_id(directory: &Path, cluster: u128, peers: &[(NodeId, String)]) -> Result<(), DataDirError> {
    let mut text = format!("{cluster:032x}");
    for (node, address) in peers {
        write!(text, "\n{:016x} {address}", node.0).expect("writing to a string does not fail");
    }
    write_file(directory, CLUSTER_ID, &text)
}

pub(crate) fn is_restored(directory: &Path) -> Result<bool, DataDirError> {
    Ok(read_line(&directory.join(RESTORED))?.is_some())
}

/// Marks a data directory as an older copy, or removes the mark. Blocking.
pub(crate) fn note_restored(directory: &Path, is_restored: bool) -> Result<(), DataDirError> {
    set_marker(directory, RESTORED, is_restored)
}

/// Makes the next start give the directory a new identity outside any cluster. The directory must hold no shard.
/// Blocking.
pub(crate) fn note_replaced(directory: &Path) -> Result<(), DataDirError> {
    set_marker(directory, REPLACED, true)
}

/// Carries out [`note_replaced`]. The marker is deleted last, so that the next start completes an interrupted reset.
fn forget_replaced_node(directory: &Path) -> Result<(), DataDirError> {
    if !has_marker(directory, REPLACED) {
        return Ok(());
    }
    contents::delete(directory)?;
    for name in [HISTORY, CLUSTER_USERS, APPLIED_USERS, CLUSTER_ID, NODE_ID] {
        remove_if_present(&directory.join(name))?;
    }
    sync_directory(directory)?;
    remove_if_present(&directory.join(REPLACED))?;
    sync_directory(directory)
}

/// Rejects a cluster node's data if `node-id` or `cluster-id` is missing. With a new identity, the node would not be
/// recognised by its own cluster.
fn check_identity(directory: &Path) -> Result<(), DataDirError> {
    let has = |name: &str| !matches!(directory.join(name).try_exists(), Ok(false));
    let has_log = || own_files::list(&directory.join("log"), own_files::is_segment).is_ok_and(|it| !it.is_empty());
    let has_history =
        || read_line(&directory.join(HISTORY)).is_ok_and(|it| it.is_some_and(|it| it.starts_with("kvorum history ")));
    let (name, advice) = if has(CLUSTER_ID) && !has(NODE_ID) {
        (NODE_ID, "Write the node's ID into it, which 'kvorum cluster status --json' shows on another node")
    } else if !has(CLUSTER_ID) && has("metadata") && has_history() && has_log() {
        (CLUSTER_ID, "Copy it from another node")
    } else {
        return Ok(());
    };
    Err(DataDirError::NoIdentity { path: directory.join(name), advice })
}

/// Returns whether an empty file with this name exists. A non-empty file was not created by kvorum.
pub(crate) fn has_marker(directory: &Path, name: &str) -> bool {
    directory.join(name).metadata().is_ok_and(|found| found.is_file() && found.len() == 0)
}

/// Creates or removes an empty file durably. Several tasks may do so concurrently. Blocking.
pub(crate) fn set_marker(directory: &Path, name: &str, is_set: bool) -> Result<(), DataDirError> {
    let path = directory.join(name);
    if is_set {
        File::create(&path).and_then(|file| file.sync_all()).map_err(failed("write", &path))?;
    } else {
        remove_if_present(&path)?;
    }
    sync_directory(directory)
}

fn remove_if_present(path: &Path) -> Result<(), DataDirError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Returns the machine's boot ID, if the operating system provides one.
pub(crate) fn boot_id() -> Option<String> {
    let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(text.trim().to_owned())
}

/// The name prefix of an RDB file that is being written. The process ID follows it.
pub(crate) const UNFINISHED_RDB_PREFIX: &str = "temp-kvorum-";

/// Deletes RDB files that a process was writing when it was killed.
fn remove_unfinished_files(directory: &Path) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    for name in entries.map(|entry| entry.file_name()) {
        let number = name.to_str().and_then(|name| name.strip_prefix(UNFINISHED_RDB_PREFIX)?.strip_suffix(".rdb"));
        if number.is_some_and(|number| number.parse::<u32>().is_ok()) {
            // A file that cannot be deleted only wastes space.
            let _ = fs::remove_file(directory.join(&name));
        }
    }
}

fn claim(directory: &Path) -> Result<LockedFile, DataDirError> {
    let path = directory.join(LOCK);
    let Some(file) = LockedFile::open(&path).map_err(failed("open", &path))? else {
        let holder = fs::read_to_string(&path).unwrap_or_default();
        let holder = Some(holder.trim()).filter(|it| !it.is_empty()).unwrap_or("(unknown)").to_owned();
        return Err(DataDirError::InUse { path: directory.to_owned(), holder });
    };
    // The process ID is only informational, so a full disk must not prevent the start.
    match file.set_len(0).and_then(|()| writeln!(&*file, "{}", std::process::id())) {
        Err(error) if !disk::is_full(error.kind()) => return Err(failed("write", &path)(error)),
        _ => {}
    }
    Ok(file)
}

/// Returns the feature level that a directory requires, or `None` if it has no `VERSION` file.
pub(crate) fn level(directory: &Path) -> Result<Option<Level>, DataDirError> {
    let path = directory.join(VERSION);
    let Some(line) = read_line(&path)? else { return Ok(None) };
    match line.parse() {
        Ok(0) | Err(_) => Err(DataDirError::Damaged { path, reason: format!("'{line}' is not a feature level") }),
        Ok(number) => {
            let known = Level(number).known();
            known.map(Some).map_err(|needs| DataDirError::TooNew { path: directory.to_owned(), needs })
        }
    }
}

/// Prevents builds that do not support level `needed` from opening a data directory. Must be called before writing
/// anything that they could not read. Blocking.
pub(crate) fn require_level(directory: &Path, needed: Level) -> Result<(), DataDirError> {
    /// Serializes the callers, because concurrent writers would use the same temporary file.
    static ONE_AT_A_TIME: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock();
    if level(directory)? >= Some(needed) { Ok(()) } else { write_file(directory, VERSION, &needed.to_string()) }
}

fn node_id(directory: &Path) -> Result<String, DataDirError> {
    let path = directory.join(NODE_ID);
    let Some(line) = read_line(&path)? else {
        let id = random_id().map_err(failed("make", &path))?;
        write_file(directory, NODE_ID, &id)?;
        return Ok(id);
    };
    if is_node_id(&line) {
        Ok(line)
    } else {
        Err(DataDirError::Damaged { path, reason: format!("it does not hold {NODE_ID_DIGITS} hexadecimal digits") })
    }
}

pub(crate) fn is_node_id(text: &str) -> bool {
    is_hex(text, NODE_ID_DIGITS)
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Returns 40 random hexadecimal digits, for example for a node ID or a replication ID.
pub(crate) fn random_id() -> io::Result<String> {
    let mut bytes = [0; NODE_ID_DIGITS / 2];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(hex::encode(bytes))
}

/// Returns the trimmed content of a file, or `None` if it does not exist.
fn read_line(path: &Path) -> Result<Option<String>, DataDirError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed("read", path)(error)),
    }
}

/// Replaces a file atomically and durably.
fn write_file(directory: &Path, name: &str, line: &str) -> Result<(), DataDirError> {
    let path = directory.join(name);
    let temporary = directory.join(format!("{name}.tmp"));
    let write = || {
        let mut file = File::create(&temporary)?;
        writeln!(file, "{line}")?;
        file.sync_all()?;
        fs::rename(&temporary, &path)
    };
    write().map_err(failed("write", &path))?;
    sync_directory(directory)
}

fn sync_directory(directory: &Path) -> Result<(), DataDirError> {
    disk::sync_dir(directory).map_err(failed("sync", directory))
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    move |source| DataDirError::Io { action, path: path.to_owned(), source }
}
