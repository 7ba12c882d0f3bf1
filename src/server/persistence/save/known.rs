//! Detects that Redis has rewritten its files, or that a backup was put in their place, since this server loaded them or
//! was told to ignore them.
//!
//! `kvorum-redis-files` has one line per file: its XXH3-64 in hexadecimal, its size, its modification time in
//! nanoseconds, and its quoted path in `dir`. The checksum decides, because copying a directory changes the times. A
//! file whose size and time both match counts as unchanged without being read.

use std::fs::File;
use std::hash::Hasher;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use twox_hash::XxHash3_64;

use crate::datadir::{DataDir, DataDirError};
use crate::disk::own_files;
use crate::limits::IMPORT_CHUNK_BYTES;

const RECORD: &str = "kvorum-redis-files";
/// Files whose modification times differ by less than this may have been copied together.
const COPY_SLACK: Duration = Duration::from_secs(1);

/// The result of comparing Redis's files with the record. All methods block.
pub(super) struct KnownFiles {
    lines: Vec<String>,
    /// Whether an earlier start left a record.
    pub(super) was_recorded: bool,
    /// The first file that is new or has different content.
    pub(super) changed: Option<PathBuf>,
}

impl KnownFiles {
    pub(super) fn compare(data_dir: &DataDir, dir: &Path, paths: &[PathBuf]) -> Result<Self, DataDirError> {
        let record = data_dir.read(RECORD)?;
        let mut lines: Vec<String> = record.iter().flat_map(|text| text.lines()).map(str::to_owned).collect();
        let mut changed = None;
        for path in paths {
            let relative = path.strip_prefix(dir).unwrap_or(path);
            let (name, Some(stamp)) = (quoted(relative), stamp(dir, relative)) else { continue };
            if lines.iter().any(|line| line.ends_with(&stamp)) {
                continue;
            }
            let before = lines.iter().position(|line| line.ends_with(&name)).map(|at| lines.remove(at));
            let checksum = checksum(path).map(|sum| format!("{sum:016x}")).ok();
            let is_known = match record {
                Some(_) => before.zip(checksum.as_ref()).is_some_and(|(line, sum)| line.starts_with(sum)),
                // Releases before 0.6.0 kept no record, so accept a file that is no newer than the server's last run.
                None => modified(path) <= last_use(data_dir) + COPY_SLACK,
            };
            changed = changed.or((!is_known).then(|| path.clone()));
            lines.push(format!("{}{stamp}", checksum.as_deref().unwrap_or("unreadable")));
        }
        Ok(Self { lines, changed, was_recorded: record.is_some() })
    }

    /// Records the files as they were when compared, so that later starts accept them.
    pub(super) fn record(&self, data_dir: &DataDir) -> Result<(), DataDirError> {
        data_dir.update(RECORD, &self.lines.join("\n"))
    }
}

/// Returns whether the file `name` in `dir` is as the start found it.
pub(super) fn is_known(data_dir: &DataDir, dir: &Path, name: &str) -> Result<bool, DataDirError> {
    let record = data_dir.read(RECORD)?.unwrap_or_default();
    Ok(stamp(dir, Path::new(name)).is_some_and(|stamp| record.lines().any(|line| line.ends_with(&stamp))))
}

/// Removes a file from the record, so that it counts as new if it is put back.
pub(super) fn forget(data_dir: &DataDir, name: &str) -> Result<(), DataDirError> {
    let (Some(record), name) = (data_dir.read(RECORD)?, quoted(Path::new(name))) else { return Ok(()) };
    data_dir.update(RECORD, &Vec::from_iter(record.lines().filter(|line| !line.ends_with(&name))).join("\n"))
}

/// Returns the last field of a record's line, with its separator.
pub(super) fn quoted(name: &Path) -> String {
    format!(" \"{}\"", name.as_os_str().as_encoded_bytes().escape_ascii())
}

/// Returns a file's line without the checksum.
fn stamp(dir: &Path, name: &Path) -> Option<String> {
    let path = dir.join(name);
    Some(format!(" {} {}{}", path.metadata().ok()?.len(), modified(&path).as_nanos(), quoted(name)))
}

/// Returns whether `path` was written clearly before `other`.
pub(super) fn is_older(path: &Path, other: &Path) -> bool {
    modified(path) + COPY_SLACK < modified(other)
}

pub(super) fn modified(path: &Path) -> Duration {
    let time = path.metadata().and_then(|found| found.modified());
    time.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default()
}

fn last_use(data_dir: &DataDir) -> Duration {
    let log = own_files::list(&data_dir.path().join("log"), own_files::is_own).unwrap_or_default();
    let markers = ["BOOT", "CLEAN"].map(|name| data_dir.path().join(name));
    log.iter().chain(&markers).map(|path| modified(path)).max().unwrap_or_default()
}

fn checksum(path: &Path) -> io::Result<u64> {
    let (mut input, mut hasher) = (BufReader::with_capacity(IMPORT_CHUNK_BYTES, File::open(path)?), XxHash3_64::new());
    while !input.fill_buf()?.is_empty() {
        hasher.write(input.buffer());
        input.consume(input.buffer().len());
    }
    Ok(hasher.finish())
}
