//! Finds a server's data directory in `dir`, which it may share with other servers and with other people's files.
//!
//! The data directory is `dir` itself, or a folder `kvorum-DBFILENAME.data` in it. Redis instances that share a
//! directory differ by the names of their files, so each data directory records those names in `kvorum-instance`:
//!
//! ```text
//! port 6379
//! aof "appendonlydir/appendonly.aof"     only with Persistence::AppendOnly
//! rdb "dump.rdb"                         dbfilename at the last start
//! rdb "other.rdb"                        other values of dbfilename, newest first
//! ```

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::{
    BOOT, CLUSTER_ID, DataDir, DataDirError, LOCK, NODE_ID, NODE_ID_DIGITS, Persistence, VERSION, contents, failed,
    is_hex, read_line,
};
use crate::disk::{self, own_files};

const RECORD: &str = "kvorum-instance";
/// The number of `dbfilename` values that are remembered. Bounded, because a backup script may set a new one every day.
const RDB_NAMES_MAX: usize = 16;
/// How many times a starting server tries to lock `dir`. Bounded, because any other program may hold a lock on it.
const TURN_ATTEMPTS: u32 = 500;
const TURN_PAUSE: Duration = Duration::from_millis(10);

/// The settings that identify a server's data directory.
#[derive(Debug)]
pub(crate) struct Instance {
    pub(crate) dir: PathBuf,
    /// `dbfilename`
    pub(crate) rdb_name: String,
    /// `appenddirname/appendfilename`
    pub(crate) aof_name: String,
    pub(crate) port: i64,
    pub(crate) persistence: Persistence,
    /// The configuration is in Redis's format, so `dir` may be shared with other servers.
    pub(crate) is_redis_format: bool,
}

/// How well a data directory matches a server's settings, best first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    SameNames,
    /// Only `appendonly` has changed.
    SameRdbName,
    EarlierRdbName,
    /// The directory has no `kvorum-instance`, for example because releases before 0.6.0 wrote none.
    Unrecorded,
    Renamed,
}

fn line(kind: &str, name: &str) -> String {
    format!("{kind} \"{}\"", name.as_bytes().escape_ascii())
}

impl Instance {
    /// Returns the server's data directory, if it has one. Blocking.
    pub(crate) fn find(&self) -> Result<Option<PathBuf>, DataDirError> {
        let _turn = lock_shared_dir(&self.dir);
        self.best_match()
    }

    /// Locks the server's data directory, creating one if there is none. Blocking.
    pub(crate) fn open(&self) -> Result<DataDir, DataDirError> {
        disk::create_dir_all(&self.dir).map_err(failed("create the directory", &self.dir))?;
        let _turn = lock_shared_dir(&self.dir);
        if let Some(path) = self.best_match()? {
            return DataDir::open(&path);
        }
        // In kvorum's own configuration format, `dir` is not meant to be shared, so other data in it is probably this
        // server's. Refuse to start empty next to it.
        let is_alone =
            !self.is_redis_format && self.persistence != Persistence::None && !self.dir.join(&self.rdb_name).exists();
        for other in data_directories(&self.dir) {
            if is_alone && !is_in_use(&other) && !contents::is_cache(&other)? {
                return Err(DataDirError::OtherNames(other));
            }
            tracing::warn!(
                "{} is not opened: it is in use, or was written with another dbfilename or appendfilename",
                other.display()
            );
        }
        let data_dir = DataDir::open(&self.new_path()?)?;
        self.record(&data_dir)?;
        Ok(data_dir)
    }

    /// Records these settings in `data_dir`, so that later starts find it. Blocking.
    pub(crate) fn record(&self, data_dir: &DataDir) -> Result<(), DataDirError> {
        let (before, own) = (data_dir.read(RECORD)?.unwrap_or_default(), line("rdb", &self.rdb_name));
        let earlier = before.lines().filter(|it| it.starts_with("rdb ") && *it != own).take(RDB_NAMES_MAX - 1);
        if let Some(last) = before.lines().find(|it| it.starts_with("rdb ")).filter(|it| *it != own) {
            tracing::warn!(
                "serving the data in {}, which last had the dbfilename {}",
                data_dir.path.display(),
                &last[4..]
            );
        }
        let (port, aof) = (self.port_line(), self.aof_line());
        let lines: Vec<&str> =
            [port.as_str()].into_iter().chain(aof.as_deref()).chain([own.as_str()]).chain(earlier).collect();
        data_dir.update(RECORD, &lines.join("\n"))
    }

    fn port_line(&self) -> String {
        format!("port {}", self.port)
    }

    /// Returns whether this server is a cache, and `path` holds the log of a crashed server with save points on another
    /// port. Opening `path` would set that log aside, although its latest writes exist nowhere else.
    fn would_displace(&self, path: &Path, record: &str) -> bool {
        self.persistence == Persistence::None
            && !record.lines().any(|it| it == self.port_line() || it.starts_with("aof "))
            && matches!(contents::is_cache(path), Ok(false))
            && !path.join(super::CLEAN).exists()
    }

    fn aof_line(&self) -> Option<String> {
        (self.persistence == Persistence::AppendOnly).then(|| line("aof", &self.aof_name))
    }

    fn folder(&self, number: u32) -> PathBuf {
        let suffix = if number == 1 { String::new() } else { format!("-{number}") };
        self.dir.join(format!("kvorum-{}{suffix}.data", self.rdb_name))
    }

    fn best_match(&self) -> Result<Option<PathBuf>, DataDirError> {
        let (is_cache, mut matches) = (self.persistence == Persistence::None, Vec::new());
        for path in candidates(&self.dir)? {
            let is_usual = path == self.dir || path == self.folder(1);
            match is_data_directory(&path) {
                // Another user's instance may be unreadable, but an error at the usual paths could hide this server's
                // own data.
                Err(error) if is_usual => return Err(error),
                Err(_) | Ok(false) => continue,
                Ok(true) => {}
            }
            let found = match read_line(&path.join(RECORD))? {
                Some(record) if self.is_redis_format && self.would_displace(&path, &record) => None,
                Some(record) => self.compare(&record, path == self.dir),
                None => is_usual.then_some(Match::Unrecorded),
            };
            let (Some(found), was_cache) = (found, contents::is_cache(&path)?) else { continue };
            // A Redis cache writes no files, so its file names may equal another instance's. If either side is a cache,
            // or the names have changed, a directory that is in use may be another server's, so skip it.
            let may_be_another = is_cache || was_cache || found == Match::Renamed;
            if !(may_be_another && is_in_use(&path)) {
                matches.push((found >= Match::Unrecorded, was_cache != is_cache, found, path));
            }
        }
        Ok(matches.into_iter().min().map(|(.., path)| path))
    }

    fn compare(&self, record: &str, is_dir_itself: bool) -> Option<Match> {
        let (own_aof, own_rdb) = (self.aof_line(), line("rdb", &self.rdb_name));
        let aof = record.lines().find(|it| it.starts_with("aof "));
        let position = record.lines().filter(|it| it.starts_with("rdb ")).position(|it| it == own_rdb);
        let is_same_aof = aof.zip(own_aof.as_deref()).map(|(recorded, own)| recorded == own);
        // In kvorum's own configuration format, data in `dir` itself is this server's even under other file names,
        // unless a new `dbfilename` names an existing file and no append-only file name matches.
        let owns_dir = is_dir_itself && !self.is_redis_format;
        match (position, is_same_aof) {
            (Some(_), Some(false)) => owns_dir.then_some(Match::Renamed),
            (Some(0), _) if aof == own_aof.as_deref() => Some(Match::SameNames),
            (Some(0), _) => Some(Match::SameRdbName),
            (Some(_), _) => Some(Match::EarlierRdbName),
            (None, Some(true)) => Some(Match::Renamed),
            (None, _) => (owns_dir && !self.dir.join(&self.rdb_name).exists()).then_some(Match::Renamed),
        }
    }

    fn new_path(&self) -> Result<PathBuf, DataDirError> {
        let taken = own_files::list(&self.dir, contents::is_reserved).map_err(failed("list", &self.dir))?;
        // An empty data folder does not make `dir` unusable: an operator may have mounted another disk at `log`.
        let is_prepared = |path: &PathBuf| {
            path.file_name().and_then(|name| name.to_str()).is_some_and(contents::is_data_folder) && is_vacant(path)
        };
        if !self.is_redis_format && taken.iter().all(is_prepared) {
            return Ok(self.dir.clone());
        }
        Ok((1..).map(|number| self.folder(number)).find(|path| is_vacant(path)).expect("the numbers do not end"))
    }
}

impl DataDir {
    /// Lets a later start find this directory under a new `dbfilename` as well as the old one, because the
    /// configuration file may or may not be updated. Blocking.
    pub(crate) fn add_rdb_name(&self, name: &str) -> Result<(), DataDirError> {
        let (record, new) = (self.read(RECORD)?.unwrap_or_default(), line("rdb", name));
        let mut lines: Vec<&str> = record.lines().collect();
        match lines.iter().position(|it| it.starts_with("rdb ")) {
            Some(first) if !lines.contains(&new.as_str()) => {
                lines.insert(first + 1, &new);
                lines.truncate(first + RDB_NAMES_MAX);
                self.update(RECORD, &lines.join("\n"))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the readable data directories of all servers that use `dir`.
pub(crate) fn data_directories(dir: &Path) -> Vec<PathBuf> {
    candidates(dir).into_iter().flatten().filter(|path| is_data_directory(path).unwrap_or(false)).collect()
}

fn candidates(dir: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    let mut paths = own_files::list(dir, |name| name.starts_with("kvorum-") && name.ends_with(".data"))
        .map_err(failed("list", dir))?;
    paths.insert(0, dir.to_owned());
    paths.retain(|path| path.is_dir());
    Ok(paths)
}

/// Returns whether a server has used a directory. Any one sign is enough, so that corruption never causes a start with
/// a new, empty directory.
fn is_data_directory(path: &Path) -> Result<bool, DataDirError> {
    let first_line = |name: &str| {
        let is_other = path.join(name).metadata().is_ok_and(|found| !found.is_file());
        let text = if is_other { None } else { read_line(&path.join(name))? };
        Ok(text.unwrap_or_default().lines().next().unwrap_or_default().to_owned())
    };
    Ok(is_hex(&first_line(NODE_ID)?, NODE_ID_DIGITS)
        || is_hex(&first_line(CLUSTER_ID)?, 32)
        || own_files::list(&path.join("log"), own_files::is_segment).is_ok_and(|segments| !segments.is_empty())
        || ([LOCK, BOOT].iter().all(|name| path.join(name).is_file()) && first_line(VERSION)?.parse::<u8>().is_ok()))
}

/// Returns whether `path` does not exist, or is a directory that has nothing but `lost+found`.
fn is_vacant(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut entries) => entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found")),
        Err(error) => error.kind() != ErrorKind::NotADirectory && path.symlink_metadata().is_err(),
    }
}

fn is_locked(file: &File) -> bool {
    flock(file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK)
}

fn is_in_use(path: &Path) -> bool {
    File::open(path.join(LOCK)).is_ok_and(|file| is_locked(&file))
}

/// Locks `dir` until the result is dropped, so that servers that start concurrently do not choose the same data
/// directory. Proceeds without the lock after `TURN_ATTEMPTS`.
fn lock_shared_dir(dir: &Path) -> Option<File> {
    let file = File::open(dir).ok()?;
    (0..TURN_ATTEMPTS).take_while(|_| is_locked(&file)).for_each(|_| std::thread::sleep(TURN_PAUSE));
    Some(file)
}
