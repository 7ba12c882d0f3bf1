//! The data directory: one process at a time, one format, one node. It is `dir`, or a folder in it ([`Instance`]).
//!
//! | file | content |
//! |---|---|
//! | `LOCK` | held with an advisory lock while a process uses the directory; its process id, in decimal |
//! | `VERSION` | the feature level that a build has to know to open the directory, in decimal (`crate::level`) |
//! | `node-id` | the name of the node, made once: 40 hexadecimal digits. A standalone server that becomes a node puts its number into the first 16 |
//! | `CACHE` | only where nothing outlives the process (`appendonly no`): the data here may be deleted |
//! | `SAVE-POINTS` | only where the data was never written under `appendonly yes`: a cache may move it to `before-cache-N` |
//! | `cluster-id` | only on a node that is in a cluster: the cluster's number, 32 hexadecimal digits; then a line for each node, its number in 16 hexadecimal digits and where its bus listens |
//! | `cluster-secret` | only if an operator has put it there: the secret of the bus, where no setting gives one |
//! | `cluster-users` | only in a cluster whose users were changed: a copy of them (`cluster/shared/users.rs`) |
//! | `history` | only in a cluster: tells a restored copy of the directory from the original (`cluster/restore`) |
//! | `RESTORED` | only until the next start: the directory is an older copy |
//! | `REPLACED` | only until the next start: the node has left its cluster, and starts as a new one |
//! | `ADOPTED` | only after `kvorum cluster recover`: the node has the identity of a lost one |
//! | `SETTING-ASIDE` | only while the data is moved to `before-cache-N` or `before-load-N`: that name |
//! | `IMPORT` | only on a standalone server during a live import: keys may be missing |
//! | `RDB-IDS`, `RDB-LOADING` | empty markers: which RDB files may be replaced, and that one is being loaded (`server/persistence/save`) |
//! | `kvorum-backup-place` | only with backups: tells a copy of the directory from the original (`cluster/backup/writer.rs`) |
//! | `kvorum-identity` | only after `kvorum repair --new-identity`: the new and the former ID, in 32 hexadecimal digits each |
//! | `kvorum-instance` | the names of the RDB and append-only files by which a server finds this directory |
//! | `kvorum-memory-checked` | only at the feature level of 0.6.0: the start since which the data is known to fit `maxmemory` (`server/process/upgrade.rs`) |
//! | `kvorum-redis-files` | Redis's files, as they were when they were loaded or ignored (`server/persistence/save/known.rs`) |
//! | `kvorum-tag-prefixes` | only with `hash-tag-prefixes`: the value by which the keys here got their slots |
//! | `BOOT` | the boot id of the machine at the last start |
//! | `CLEAN` | only between a clean shutdown and the next start: the boot id of the machine |
//!
//! Each file but `cluster-id`, `history`, `cluster-users` and `kvorum-*` is one line. `node-id` and `cluster-id` are a node's identity: with them it finds its cluster
//! again, and gets back from it whatever else is lost. The operating system drops the lock with the process, however it ends, so
//! a `LOCK` file that is there means nothing by itself.
//!
//! The clean marker answers one question at the start: may the tail of the files be trusted? It may
//! if the marker is there (everything was synced before it was written) or if the machine has
//! not rebooted since (the operating system has written what the process gave it).

mod contents;
mod identity;
mod instance;
#[cfg(test)]
mod tests;

pub use contents::{is_reserved, shard_of};
pub use identity::{adopt_identity, renewed_identity};
pub use instance::{Instance, data_directories};

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::disk::{self, LockedFile, own_files};
use crate::level::{Level, UnknownLevel};
use crate::types::NodeId;

const LOCK: &str = "LOCK";
const VERSION: &str = "VERSION";
const NODE_ID: &str = "node-id";
const CLEAN: &str = "CLEAN";
const CLUSTER_ID: &str = "cluster-id";
const IMPORT: &str = "IMPORT";
const BOOT: &str = "BOOT";
const RESTORED: &str = "RESTORED";
const REPLACED: &str = "REPLACED";
/// The file by which a node tells a restored copy of its directory from the original.
pub const HISTORY: &str = "history";
/// The file with a node's copy of its cluster's users.
const CLUSTER_USERS: &str = "cluster-users";

/// Digits of a node's name; as many as Redis's run ids and replication ids have.
const NODE_ID_DIGITS: usize = 40;

/// What makes the data outlive the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Persistence {
    /// Nothing: the server is a cache.
    None,
    /// Save points, with `appendonly no`.
    SavePoints,
    /// `appendonly yes`.
    AppendOnly,
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process uses it.
    #[error("the data directory {} is in use by process {holder}", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
        /// What the lock file says of the process: its id, or that it is unknown.
        holder: String,
    },
    /// The server would start empty beside data that is probably its own.
    #[error(
        "{} holds data that was written with another dbfilename or appendfilename. To serve it, set the names that its \
         file kvorum-instance lists; to start empty, use another 'dir'",
        .0.display()
    )]
    OtherNames(PathBuf),
    /// A newer version of the server made it.
    #[error("the data directory {} {needs}: start it with the build that used it last, or a newer one", path.display())]
    TooNew {
        /// The directory.
        path: PathBuf,
        /// What it needs.
        needs: UnknownLevel,
    },
    /// A file in it does not hold what it should.
    #[error("{} is damaged: {reason}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// A node has lost one of the two files that identify it.
    #[error(
        "{} is missing, although the directory holds the data of a cluster node. {advice}; or empty the directory and use \
         'kvorum cluster replace'",
        path.display()
    )]
    NoIdentity {
        /// The file.
        path: PathBuf,
        /// How to get it back.
        advice: &'static str,
    },
    /// It holds data that a cache would delete.
    #[error(
        "the data directory {} holds persistent data, which would be lost with 'appendonly no': set 'dir' to \
         another directory, set 'appendonly yes' or a save point, or delete the data yourself",
        path.display()
    )]
    HoldsData {
        /// The directory.
        path: PathBuf,
    },
    /// It belongs to a server that is in no cluster.
    #[error(
        "the data directory {} holds the data of a standalone server: start it with 'cluster-enabled no', and list \
         it first in 'kvorum cluster create' to make it a node; or set 'dir' to another directory",
        path.display()
    )]
    Standalone {
        /// The directory.
        path: PathBuf,
    },
    /// It belongs to a node of a cluster.
    #[error(
        "the data directory {} belongs to a node of cluster {cluster}: start it with 'cluster-enabled yes', or set \
         'dir' to another directory",
        path.display()
    )]
    Clustered {
        /// The directory.
        path: PathBuf,
        /// The cluster's number.
        cluster: String,
    },
    /// Its keys would be looked for in other slots.
    #[error(
        "hash-tag-prefixes is {configured:?}, but the keys in this data directory were stored with {stored:?}; restore \
         the setting, or start with an empty data directory and import the data"
    )]
    TagPrefixesChanged {
        /// What the directory has.
        stored: String,
        /// What the configuration says.
        configured: String,
    },
    /// A new rule looks unintended, and could never be changed.
    #[error(
        "hash-tag-prefixes has {rule:?} as a prefix; put a comment on a line of its own, and leave out the quotes. To join a \
         cluster or restore a backup that has these prefixes, first write them into {}",
        file.display()
    )]
    TagPrefixMistake {
        /// The rule.
        rule: String,
        /// Where the directory keeps its rules.
        file: PathBuf,
    },
    /// The operating system refuses something.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// What was tried.
        action: &'static str,
        /// With which file.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
}

impl DataDirError {
    /// What the operating system has refused, if that is the cause.
    pub fn io_kind(&self) -> Option<io::ErrorKind> {
        if let Self::Io { source, .. } = self { Some(source.kind()) } else { None }
    }
}

/// The proof that everything was on disk when the last process ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CleanMarker {
    /// The boot of the machine in which it was written; see [`boot_id`].
    pub boot_id: String,
}

/// A data directory in use by this process, until it is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    node_id: String,
    /// Its lock is the process's claim on the directory.
    lock: LockedFile,
    /// The [start mark](Self::start_mark) of the process that had the directory before.
    pub(crate) previous_start_mark: Option<String>,
}

impl DataDir {
    /// Whether a server has kept data in a directory.
    pub fn has_data(path: &Path) -> bool {
        path.join(NODE_ID).exists() && ["log", "metadata"].iter().any(|name| path.join(name).is_dir())
    }

    /// Claims a directory, and creates it when it is missing.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        disk::create_dir_all(path).map_err(failed("create the directory", path))?;
        let previous_start_mark = start_mark(fs::metadata(path.join(LOCK)));
        let lock = claim(path)?;
        if level(path)?.is_none() {
            write_file(path, VERSION, &Level::FIRST.to_string())?;
        }
        forget_replaced_node(path)?;
        check_identity(path)?;
        let node_id = node_id(path)?;
        remove_unfinished_files(path);
        let opened = Self { path: path.to_owned(), node_id, lock, previous_start_mark };
        opened.finish_setting_aside().map(|()| opened)
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A text that is different after each start of any release, because all of them rewrite the lock file.
    pub(crate) fn start_mark(&self) -> Option<String> {
        start_mark(self.lock.metadata())
    }

    /// The name of this node: 40 hexadecimal digits that stay the same for the life of the directory.
    pub fn node_id(&self) -> &str {
        &self.node_id
    }

    /// The name that a standalone server has as the first node of a cluster.
    pub fn first_node_id(&self) -> String {
        let number = format!("{:016x}", NodeId::STANDALONE.0);
        format!("{number}{}", &self.node_id[number.len()..])
    }

    /// Gives the node [that name](Self::first_node_id) from the next start on. Blocking.
    pub fn rename_to_first_node(&self) -> Result<(), DataDirError> {
        write_file(&self.path, NODE_ID, &self.first_node_id())
    }

    /// Whether a directory is that of a standalone server which has become a node of a cluster.
    pub fn is_converted(path: &Path) -> bool {
        let name = read_line(&path.join(NODE_ID)).ok().flatten();
        name.is_some_and(|name| NodeId::STANDALONE.is_named(&name)) && path.join(CLUSTER_ID).exists()
    }

    /// The number of the cluster that this node belongs to.
    pub fn cluster_id(&self) -> Result<Option<u128>, DataDirError> {
        let path = self.path.join(CLUSTER_ID);
        let Some(text) = read_line(&path)? else { return Ok(None) };
        let line = text.lines().next().unwrap_or_default().trim();
        match u128::from_str_radix(line, 16) {
            Ok(id) if id != 0 && line.len() == 32 => Ok(Some(id)),
            _ => Err(DataDirError::Damaged { path, reason: "it does not hold 32 hexadecimal digits".to_owned() }),
        }
    }

    /// The nodes of the cluster, and where their buses listened when this node last heard of it. None before it first had
    /// metadata.
    pub fn peers(&self) -> Result<Vec<(NodeId, String)>, DataDirError> {
        let path = self.path.join(CLUSTER_ID);
        let text = read_line(&path)?.unwrap_or_default();
        let peer = |line: &str| {
            let (number, address) = line.trim().split_once(' ')?;
            Some((NodeId(u64::from_str_radix(number, 16).ok()?), address.to_owned()))
        };
        let peers = text.lines().skip(1).map(peer).collect::<Option<_>>();
        peers.ok_or_else(|| DataDirError::Damaged { path, reason: "a line has no valid node ID".to_owned() })
    }

    /// Whether other nodes of a cluster may have copies of what is here.
    pub fn has_peers(&self) -> Result<bool, DataDirError> {
        Ok(self.peers()?.len() > 1)
    }

    /// Refuses to use a node's data outside its cluster, and a standalone server's data in one.
    pub fn check_cluster(&self, clustered: bool) -> Result<(), DataDirError> {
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

    /// Whether the machine went down while the directory was in use, so that what was not synced is lost. `clean` is
    /// whether the last process ended cleanly.
    pub fn was_in_use_at_a_crash(&self, clean: bool) -> Result<bool, DataDirError> {
        let before = read_line(&self.path.join(BOOT))?;
        Ok(!clean && before.is_some_and(|before| Some(before) != boot_id()))
    }

    /// Notes the machine's boot, after which nobody knows any more that there was another.
    pub fn note_boot(&self) -> Result<(), DataDirError> {
        let now = boot_id().unwrap_or_else(|| "unknown".to_owned());
        if read_line(&self.path.join(BOOT))?.as_ref() == Some(&now) {
            return Ok(());
        }
        write_file(&self.path, BOOT, &now)
    }

    /// Takes the marker of a clean shutdown, if there is one; once this returns, it is gone from the
    /// disk, so that a crash from here on is seen as one.
    pub fn take_clean_marker(&self) -> Result<Option<CleanMarker>, DataDirError> {
        let file = self.path.join(CLEAN);
        let Some(boot_id) = read_line(&file)? else { return Ok(None) };
        fs::remove_file(&file).map_err(failed("remove", &file))?;
        sync_directory(&self.path)?;
        Ok((!boot_id.is_empty()).then_some(CleanMarker { boot_id }))
    }

    /// Is true if a live import has begun and not ended.
    pub fn has_import(&self) -> Result<bool, DataDirError> {
        Ok(read_line(&self.path.join(IMPORT))?.is_some())
    }

    /// Notes that a live import begins or has ended. Blocking.
    pub fn note_import(&self, begins: bool) -> Result<(), DataDirError> {
        if begins {
            return write_file(&self.path, IMPORT, "a live import has not ended; keys may be missing");
        }
        let file = self.path.join(IMPORT);
        if self.has_import()? {
            fs::remove_file(&file).map_err(failed("remove", &file))?;
        }
        sync_directory(&self.path)
    }

    /// The content of a small text file in it. Blocking.
    pub fn read(&self, name: &str) -> Result<Option<String>, DataDirError> {
        read_line(&self.path.join(name))
    }

    /// Replaces a small text file in it atomically, unless it has that content. Blocking.
    pub fn update(&self, name: &str, text: &str) -> Result<(), DataDirError> {
        if self.read(name)?.as_deref() == Some(text) { Ok(()) } else { write_file(&self.path, name, text) }
    }

    /// Marks a clean shutdown. The caller has synced everything else before.
    pub fn write_clean_marker(&self) -> Result<(), DataDirError> {
        write_file(&self.path, CLEAN, &boot_id().unwrap_or_else(|| "unknown".to_owned()))
    }
}

/// Notes in a data directory that it belongs to a node of a cluster, and where the nodes of that are. Blocking.
///
/// # Errors
/// When the file cannot be written.
pub fn set_cluster_id(directory: &Path, cluster: u128, peers: &[(NodeId, String)]) -> Result<(), DataDirError> {
    let mut text = format!("{cluster:032x}");
    for (node, address) in peers {
        write!(text, "\n{:016x} {address}", node.0).expect("writing to a string does not fail");
    }
    write_file(directory, CLUSTER_ID, &text)
}

/// Whether a data directory is marked as an older copy.
///
/// # Errors
/// When the directory cannot be read.
pub fn is_restored(directory: &Path) -> Result<bool, DataDirError> {
    Ok(read_line(&directory.join(RESTORED))?.is_some())
}

/// Marks a data directory as an older copy, or removes the mark. Blocking.
///
/// # Errors
/// When the directory cannot be written.
pub fn note_restored(directory: &Path, is_restored: bool) -> Result<(), DataDirError> {
    if is_restored {
        return write_marker(directory, RESTORED);
    }
    remove_if_present(&directory.join(RESTORED))?;
    sync_directory(directory)
}

/// Has the next start give the directory a new identity outside any cluster. It must hold no shard. Blocking.
///
/// # Errors
/// When the directory cannot be written.
pub fn note_replaced(directory: &Path) -> Result<(), DataDirError> {
    write_marker(directory, REPLACED)
}

/// Carries out [`note_replaced`]. The marker goes last, so an interrupted start is completed by the next.
fn forget_replaced_node(directory: &Path) -> Result<(), DataDirError> {
    if !has_marker(directory, REPLACED) {
        return Ok(());
    }
    contents::delete(directory)?;
    for name in [HISTORY, CLUSTER_USERS, CLUSTER_ID, NODE_ID] {
        remove_if_present(&directory.join(name))?;
    }
    sync_directory(directory)?;
    remove_if_present(&directory.join(REPLACED))?;
    sync_directory(directory)
}

/// Refuses a node's data without its identity. With a new one, the node would be unknown to its own cluster.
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

/// Whether there is an empty file of this name. A file with content is somebody else's.
pub fn has_marker(directory: &Path, name: &str) -> bool {
    directory.join(name).metadata().is_ok_and(|found| found.is_file() && found.len() == 0)
}

/// Creates an empty file durably. Several tasks may do so concurrently.
fn write_marker(directory: &Path, name: &str) -> Result<(), DataDirError> {
    let path = directory.join(name);
    File::create(&path).and_then(|file| file.sync_all()).map_err(failed("write", &path))?;
    sync_directory(directory)
}

fn remove_if_present(path: &Path) -> Result<(), DataDirError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", path)(error)),
        _ => Ok(()),
    }
}

/// The identity of the machine's current boot, where the operating system tells it.
pub fn boot_id() -> Option<String> {
    let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(text.trim().to_owned())
}

/// How the name of an RDB file begins that is being written; the process's number comes behind it.
pub const UNFINISHED_RDB_PREFIX: &str = "temp-kvorum-";

/// Deletes RDB files that a process was writing when it was killed.
fn remove_unfinished_files(directory: &Path) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    for name in entries.map(|entry| entry.file_name()) {
        let number = name.to_str().and_then(|name| name.strip_prefix(UNFINISHED_RDB_PREFIX)?.strip_suffix(".rdb"));
        if number.is_some_and(|number| number.parse::<u32>().is_ok()) {
            // One that stays takes room, no more.
            let _ = fs::remove_file(directory.join(&name));
        }
    }
}

fn start_mark(lock: io::Result<fs::Metadata>) -> Option<String> {
    lock.ok().map(|lock| format!("{}.{:09}", lock.mtime(), lock.mtime_nsec()))
}

/// Locks the directory and writes the process id into the lock file.
fn claim(directory: &Path) -> Result<LockedFile, DataDirError> {
    let path = directory.join(LOCK);
    let Some(file) = LockedFile::open(&path).map_err(failed("open", &path))? else {
        let holder = fs::read_to_string(&path).unwrap_or_default();
        let holder = Some(holder.trim()).filter(|it| !it.is_empty()).unwrap_or("(unknown)").to_owned();
        return Err(DataDirError::InUse { path: directory.to_owned(), holder });
    };
    // It is for people only: a full disk must not keep the process from waiting for room.
    match file.set_len(0).and_then(|()| writeln!(&*file, "{}", std::process::id())) {
        Err(error) if error.kind() != io::ErrorKind::StorageFull => return Err(failed("write", &path)(error)),
        _ => {}
    }
    Ok(file)
}

/// The feature level that a directory needs; `None` when it does not say so.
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

/// Keeps builds that do not know a feature level from opening a data directory, from now on. Must be called before anything is
/// written there that they could not read. Blocking.
///
/// # Errors
/// When the file cannot be written.
pub fn require_level(directory: &Path, needed: Level) -> Result<(), DataDirError> {
    /// Two writers would share a temporary file.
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

/// Whether a text can be the name of a node.
pub fn is_node_id(text: &str) -> bool {
    is_hex(text, NODE_ID_DIGITS)
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// A random name for a node or for a run of the server: 40 hexadecimal digits.
pub fn random_id() -> io::Result<String> {
    let mut bytes = [0; NODE_ID_DIGITS / 2];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    let mut id = String::with_capacity(NODE_ID_DIGITS);
    for byte in bytes {
        write!(id, "{byte:02x}").expect("writing to a string does not fail");
    }
    Ok(id)
}

/// The trimmed content of a file; `None` when there is no file.
fn read_line(path: &Path) -> Result<Option<String>, DataDirError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed("read", path)(error)),
    }
}

/// Writes a file so that after a crash it is there whole or not at all.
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
