//! The data directory: one process at a time, one format, one node.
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
//! | `IMPORT` | only on a standalone server during a live import: keys may be missing |
//! | `RDB-IDS`, `RDB-LOADING` | empty markers: which RDB files may be replaced, and that one is being loaded (`server/persistence/save`) |
//! | `BOOT` | the boot id of the machine at the last start |
//! | `CLEAN` | only between a clean shutdown and the next start: the boot id of the machine |
//!
//! Each file but `cluster-id`, `history` and `cluster-users` is one line. `node-id` and `cluster-id` are a node's identity: with them it finds its cluster
//! again, and gets back from it whatever else is lost. The operating system drops the lock with the process, however it ends, so
//! a `LOCK` file that is there means nothing by itself.
//!
//! The clean marker answers one question at the start: may the tail of the files be trusted? It may
//! if the marker is there (everything was synced before it was written) or if the machine has
//! not rebooted since (the operating system has written what the process gave it).

use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::disk;
use crate::level::{Level, UnknownLevel};
use crate::types::NodeId;

const LOCK: &str = "LOCK";
const VERSION: &str = "VERSION";
const NODE_ID: &str = "node-id";
const CLEAN: &str = "CLEAN";
const CACHE: &str = "CACHE";
const SAVE_POINTS: &str = "SAVE-POINTS";
const SET_ASIDE_PREFIX: &str = "before-cache-";
const CLUSTER_ID: &str = "cluster-id";
const IMPORT: &str = "IMPORT";
const BOOT: &str = "BOOT";
const RESTORED: &str = "RESTORED";
const REPLACED: &str = "REPLACED";
/// The file by which a node tells a restored copy of its directory from the original.
pub const HISTORY: &str = "history";
/// The file with a node's copy of its cluster's users.
const CLUSTER_USERS: &str = "cluster-users";
/// Everything that holds data.
const DATA: [&str; 2] = ["log", "metadata"];
/// Directories of shards begin with this.
const SHARD_PREFIX: &str = "shard-";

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
    _lock: File,
}

impl DataDir {
    /// Whether a server has kept data in a directory.
    pub fn has_data(path: &Path) -> bool {
        path.join(NODE_ID).exists() && DATA.iter().any(|name| path.join(name).is_dir())
    }

    /// Claims a directory, and creates it when it is missing.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        disk::create_dir_all(path).map_err(failed("create the directory", path))?;
        let lock = claim(path)?;
        if level(path)?.is_none() {
            write_file(path, VERSION, &Level::FIRST.to_string())?;
        }
        forget_replaced_node(path)?;
        let node_id = node_id(path)?;
        remove_unfinished_files(path);
        Ok(Self { path: path.to_owned(), node_id, _lock: lock })
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.path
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
            (None, true) if self.path.join("metadata").exists() => {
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

    /// Makes the directory ready for a server with this persistence. A cache starts empty, and so does whatever follows one.
    pub fn prepare(&self, persistence: Persistence) -> Result<(), DataDirError> {
        let has = |name: &str| self.path.join(name).try_exists().map_err(failed("look for", &self.path.join(name)));
        let remove = |name: &str| {
            if !has(name)? {
                return Ok(());
            }
            sync_directory(&self.path)?;
            fs::remove_file(self.path.join(name)).map_err(failed("remove", &self.path.join(name)))?;
            sync_directory(&self.path)
        };
        let (was_cache, data) = (has(CACHE)?, self.data()?);
        let is_empty = was_cache || data.is_empty();
        if was_cache {
            for path in data {
                fs::remove_dir_all(&path).map_err(failed("delete", &path))?;
            }
        } else if persistence == Persistence::None {
            if !is_empty && !has(SAVE_POINTS)? {
                return Err(DataDirError::HoldsData { path: self.path.clone() });
            }
            if !is_empty {
                self.set_aside(&data)?;
            }
            // Before there is any data, so that a cache can never be taken for more than it is.
            write_file(&self.path, CACHE, "the data here is a cache, and is deleted at every start")?;
        }
        if persistence != Persistence::SavePoints {
            remove(SAVE_POINTS)?;
        } else if is_empty {
            write_file(
                &self.path,
                SAVE_POINTS,
                "the data here is set aside at a start without save points or appendonly",
            )?;
        }
        if persistence == Persistence::None { Ok(()) } else { remove(CACHE) }
    }

    /// Moves the data into a new data directory inside this one.
    fn set_aside(&self, data: &[PathBuf]) -> Result<(), DataDirError> {
        let mut places = (1..).map(|number| self.path.join(format!("{SET_ASIDE_PREFIX}{number}")));
        let place = places.find(|path| !path.exists()).expect("the numbers do not end");
        disk::create_dir_all(&place).map_err(failed("create", &place))?;
        for name in [VERSION, NODE_ID] {
            if let Some(line) = read_line(&self.path.join(name))? {
                write_file(&place, name, &line)?;
            }
        }
        for path in data {
            fs::rename(path, place.join(path.file_name().unwrap_or_default())).map_err(failed("move", path))?;
        }
        sync_directory(&place)?;
        tracing::warn!(
            "without save points this server is a cache, and starts empty. Its earlier data is in {}: delete that, or use it as 'dir'",
            place.display()
        );
        sync_directory(&self.path)
    }

    /// Directories in it that hold data.
    fn data(&self) -> Result<Vec<PathBuf>, DataDirError> {
        let list = || -> io::Result<Vec<PathBuf>> {
            let mut found = Vec::new();
            for entry in fs::read_dir(&self.path)? {
                let entry = entry?;
                let name = entry.file_name();
                let holds_data =
                    name.to_str().is_some_and(|name| DATA.contains(&name) || name.starts_with(SHARD_PREFIX));
                if holds_data && entry.file_type()?.is_dir() {
                    found.push(entry.path());
                }
            }
            Ok(found)
        };
        list().map_err(failed("list", &self.path))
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
    if read_line(&directory.join(REPLACED))?.is_none() {
        return Ok(());
    }
    for name in DATA.into_iter().chain([HISTORY, CLUSTER_USERS, CLUSTER_ID, NODE_ID]) {
        remove_if_present(&directory.join(name))?;
    }
    sync_directory(directory)?;
    remove_if_present(&directory.join(REPLACED))?;
    sync_directory(directory)
}

/// Creates an empty file durably. Several tasks may do so concurrently.
fn write_marker(directory: &Path, name: &str) -> Result<(), DataDirError> {
    let path = directory.join(name);
    File::create(&path).and_then(|file| file.sync_all()).map_err(failed("write", &path))?;
    sync_directory(directory)
}

fn remove_if_present(path: &Path) -> Result<(), DataDirError> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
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

/// Locks the directory and writes the process id into the lock file.
fn claim(directory: &Path) -> Result<File, DataDirError> {
    let path = directory.join(LOCK);
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .map_err(failed("open", &path))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(Errno::WOULDBLOCK) => {
            let mut holder = String::new();
            let known = file.read_to_string(&mut holder).is_ok() && !holder.trim().is_empty();
            let holder = if known { holder.trim().to_owned() } else { "(unknown)".to_owned() };
            return Err(DataDirError::InUse { path: directory.to_owned(), holder });
        }
        Err(error) => return Err(failed("lock", &path)(error.into())),
    }
    // It is for people only: a full disk must not keep the process from waiting for room.
    match file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id())) {
        Err(error) if error.kind() != io::ErrorKind::StorageFull => return Err(failed("write", &path)(error)),
        _ => {}
    }
    Ok(file)
}

/// The feature level that a directory needs; `None` when it does not say so.
fn level(directory: &Path) -> Result<Option<Level>, DataDirError> {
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
    if line.len() == NODE_ID_DIGITS && line.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
        Ok(line)
    } else {
        Err(DataDirError::Damaged { path, reason: format!("it does not hold {NODE_ID_DIGITS} hexadecimal digits") })
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn directory() -> tempfile::TempDir {
        tempfile::tempdir().expect("a temporary directory")
    }

    #[test]
    fn one_at_a_time() {
        let root = directory();
        let path = root.path().join("a/b");
        let first = DataDir::open(&path).expect("first");
        match DataDir::open(&path) {
            Err(DataDirError::InUse { holder, .. }) => assert_eq!(holder, std::process::id().to_string()),
            other => panic!("{other:?}"),
        }
        drop(first);
        DataDir::open(&path).expect("after the first is gone");
    }

    #[test]
    fn files_that_a_killed_process_left_are_deleted() {
        let root = directory();
        for name in ["temp-kvorum-17.rdb", "temp-17.rdb", "dump.rdb"] {
            fs::write(root.path().join(name), "REDIS").expect("written");
        }
        let _open = DataDir::open(root.path()).expect("open");
        let is_there = |name: &str| root.path().join(name).exists();
        assert_eq!(["temp-kvorum-17.rdb", "temp-17.rdb", "dump.rdb"].map(is_there), [false, true, true]);
    }

    #[test]
    fn node_id_is_made_once() {
        let root = directory();
        let first = DataDir::open(root.path()).expect("open").node_id().to_owned();
        assert_eq!(first.len(), 40);
        assert_eq!(DataDir::open(root.path()).expect("open").node_id(), first);
        assert_ne!(DataDir::open(directory().path()).expect("open").node_id(), first);
        fs::write(root.path().join(NODE_ID), "short\n").expect("write");
        assert!(matches!(DataDir::open(root.path()), Err(DataDirError::Damaged { .. })));
    }

    #[test]
    fn a_cluster_is_remembered_with_its_nodes() {
        let root = directory();
        let data = DataDir::open(root.path()).expect("open");
        assert_eq!((data.cluster_id().expect("read"), data.peers().expect("read")), (None, vec![]));
        set_cluster_id(root.path(), 7, &[]).expect("write");
        assert_eq!((data.cluster_id().expect("read"), data.peers().expect("read")), (Some(7), vec![]));
        let peers = vec![(NodeId(0xab), "127.0.0.1:7001".to_owned()), (NodeId(3), "[::1]:7002".to_owned())];
        set_cluster_id(root.path(), 7, &peers).expect("write");
        assert_eq!((data.cluster_id().expect("read"), data.peers().expect("read")), (Some(7), peers));
        fs::write(root.path().join(CLUSTER_ID), format!("{:032x}\nnobody\n", 7)).expect("write");
        assert!(matches!(data.peers(), Err(DataDirError::Damaged { .. })));
    }

    #[test]
    fn a_directory_that_needs_a_newer_build_is_refused() {
        let root = directory();
        drop(DataDir::open(root.path()).expect("open"));
        let version = root.path().join(VERSION);
        assert_eq!(fs::read_to_string(&version).expect("read"), "1\n");
        for (needed, says) in [(Level::VALUE_CONDITIONS, "2\n"), (Level::FIRST, "2\n")] {
            require_level(root.path(), needed).expect("write");
            assert_eq!(fs::read_to_string(&version).expect("read"), says);
        }
        drop(DataDir::open(root.path()).expect("open"));
        fs::write(&version, "99\n").expect("write");
        let error = DataDir::open(root.path()).expect_err("too new").to_string();
        assert!(error.contains("needs feature level 99"), "{error}");
        assert_eq!(fs::read_to_string(&version).expect("read"), "99\n");
        for damaged in ["", "x", "0", "-1"] {
            fs::write(&version, damaged).expect("write");
            assert!(matches!(DataDir::open(root.path()), Err(DataDirError::Damaged { .. })), "{damaged}");
        }
    }

    #[test]
    fn clean_marker_is_taken_once() {
        let root = directory();
        let data = DataDir::open(root.path()).expect("open");
        assert_eq!(data.take_clean_marker().expect("take"), None);
        data.write_clean_marker().expect("write");
        let marker = data.take_clean_marker().expect("take").expect("was written");
        assert_eq!(Some(marker.boot_id), boot_id());
        assert_eq!(data.take_clean_marker().expect("take"), None);
    }

    #[test]
    fn a_cache_is_emptied_and_durable_data_never_is() {
        let root = directory();
        let data = DataDir::open(root.path()).expect("open");
        let fill = || {
            for name in ["log", "metadata", "shard-1/lsm"] {
                fs::create_dir_all(root.path().join(name)).expect("make");
            }
            fs::write(root.path().join("log/1"), "data").expect("write");
        };
        let is_filled = || root.path().join("log/1").exists();
        data.prepare(Persistence::None).expect("an empty directory can be a cache");
        fill();
        data.prepare(Persistence::None).expect("again");
        assert!(!is_filled() && !root.path().join("shard-1").exists());
        fill();
        data.prepare(Persistence::AppendOnly).expect("a cache becomes durable");
        assert!(!is_filled(), "what a cache held is not taken for durable");
        fill();
        data.prepare(Persistence::AppendOnly).expect("again");
        assert!(is_filled());
        let error = data.prepare(Persistence::None).expect_err("durable data").to_string();
        assert!(error.contains("appendonly") && is_filled(), "{error}");
    }

    #[test]
    fn only_data_that_never_had_appendonly_becomes_a_cache() {
        use Persistence::{AppendOnly, None, SavePoints};
        for (before, may_become_cache) in [
            (&[SavePoints, SavePoints][..], true),
            (&[None, SavePoints], true),
            (&[SavePoints, AppendOnly], false),
            (&[AppendOnly, SavePoints], false),
            (&[SavePoints, AppendOnly, SavePoints], false),
        ] {
            let root = directory();
            let (data, log) = (DataDir::open(root.path()).expect("open"), root.path().join("log"));
            for persistence in before {
                data.prepare(*persistence).expect("prepare");
                fs::create_dir_all(&log).expect("make");
            }
            assert_eq!((data.prepare(None).is_ok(), !log.exists()), (may_become_cache, may_become_cache), "{before:?}");
            assert_eq!(root.path().join("before-cache-1/log").exists(), may_become_cache, "{before:?}");
        }
    }

    #[test]
    fn a_file_in_the_way_is_named() {
        let root = directory();
        let path = root.path().join("file");
        fs::write(&path, "").expect("write");
        let error = DataDir::open(&path).expect_err("not a directory").to_string();
        assert!(error.starts_with("cannot create the directory") && error.contains("file"), "{error}");
    }
}
