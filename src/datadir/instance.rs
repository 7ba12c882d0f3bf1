//! Finds a server's data directory in `dir`, which it may share with other servers and with other people's files.
//!
//! The data directory is `dir` itself, or a folder `kvorum-DBFILENAME.data` in it. Redis tells the data of its instances apart
//! by the names of their files, so each data directory records those names, one on each line of `kvorum-instance`:
//!
//! ```text
//! port 6379
//! aof "appendonlydir/appendonly.aof"     only with appendonly yes
//! rdb "dump.rdb"                         dbfilename at the last start
//! rdb "other.rdb"                        other values that it has had, the newest first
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
/// A backup script may set a new `dbfilename` every day.
const RDB_NAMES_MAX: usize = 16;
/// How long a start waits for other starts in the same `dir`. The wait is bounded because any program may lock a directory.
const TURN_ATTEMPTS: u32 = 500;
const TURN_PAUSE: Duration = Duration::from_millis(10);

/// The settings that say which data is a server's.
#[derive(Debug)]
pub struct Instance {
    /// `dir`
    pub dir: PathBuf,
    /// `dbfilename`
    pub rdb_name: String,
    /// `appenddirname/appendfilename`
    pub aof_name: String,
    /// `port`
    pub port: i64,
    /// What makes the data outlive the process.
    pub persistence: Persistence,
    /// The configuration has Redis's format, so `dir` is probably not the server's alone.
    pub is_redis_format: bool,
}

/// Why a data directory is taken for a server's, the best reason first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    SameNames,
    /// `appendonly` was switched.
    SameRdbName,
    EarlierRdbName,
    /// A release before 0.6.0 used it last.
    Unrecorded,
    Renamed,
}

fn line(kind: &str, name: &str) -> String {
    format!("{kind} \"{}\"", name.as_bytes().escape_ascii())
}

impl Instance {
    /// The server's data directory, if it has one. Blocking.
    pub fn find(&self) -> Result<Option<PathBuf>, DataDirError> {
        let _turn = take_turn(&self.dir);
        self.best_match()
    }

    /// Claims the server's data directory, or a new one. Blocking.
    pub fn open(&self) -> Result<DataDir, DataDirError> {
        disk::create_dir_all(&self.dir).map_err(failed("create the directory", &self.dir))?;
        let _turn = take_turn(&self.dir);
        if let Some(path) = self.best_match()? {
            return DataDir::open(&path);
        }
        // Without Redis's format, `dir` alone names the data, unless there is another instance's file to load.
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

    /// Has later starts with these settings find a data directory. Blocking.
    pub fn record(&self, data_dir: &DataDir) -> Result<(), DataDirError> {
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

    /// Whether this is a cache, and would set aside writes that a crashed server on another port has only in its log.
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
                // Another user's instance may be unreadable, but this server's data must not be overlooked.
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
            // Caches have no files, so Redis needs no names to tell them from other instances.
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
        // Without Redis's format, `dir` alone names the data, unless there is another instance's file to load.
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
        // An operator may have prepared `log` on another disk.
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
    /// Has a start find this directory under a new `dbfilename` too, because the configuration may or may not get it. Blocking.
    pub fn add_rdb_name(&self, name: &str) -> Result<(), DataDirError> {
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

/// The readable data directories of all servers that use a `dir`.
pub fn data_directories(dir: &Path) -> Vec<PathBuf> {
    candidates(dir).into_iter().flatten().filter(|path| is_data_directory(path).unwrap_or(false)).collect()
}

fn candidates(dir: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    let mut paths = own_files::list(dir, |name| name.starts_with("kvorum-") && name.ends_with(".data"))
        .map_err(failed("list", dir))?;
    paths.insert(0, dir.to_owned());
    paths.retain(|path| path.is_dir());
    Ok(paths)
}

/// Whether a server has used a directory. Any one proof is enough, so that damage never leads to a new, empty directory.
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

/// Whether there is nothing at a path, or an empty directory.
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

/// Keeps servers that start together from choosing the same directory, until the result is dropped.
fn take_turn(dir: &Path) -> Option<File> {
    let file = File::open(dir).ok()?;
    (0..TURN_ATTEMPTS).take_while(|_| is_locked(&file)).for_each(|_| std::thread::sleep(TURN_PAUSE));
    Some(file)
}
