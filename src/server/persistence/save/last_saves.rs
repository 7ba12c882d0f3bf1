//! Tells the server's last save from a backup that was put in its place, even if the backup is a copy of that save.
//!
//! The first line of `kvorum-saves` is the modification time of `node-id`. Each further line describes a saved file:
//! a fingerprint in hexadecimal, its modification time, and its quoted name. Times are in nanoseconds. Copying the whole
//! directory may change all times, so they count only while the first line matches.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use twox_hash::XxHash3_64;

use super::known::{modified, quoted};
use crate::datadir::{DataDir, DataDirError};
use crate::level::Level;

const RECORD: &str = "kvorum-saves";
/// A fingerprint covers this much of each end of a file: the time of the save is at its start, and a checksum at its
/// end.
const END_BYTES: u64 = 4096;

/// The lines of the record that describe files. All methods block.
#[derive(Default)]
pub(super) struct LastSaves {
    lines: Vec<String>,
    was_copied: bool,
}

impl LastSaves {
    /// Returns `None` if no release with feature level 9 has used the directory.
    pub(super) fn read(data_dir: &DataDir) -> Result<Option<Self>, DataDirError> {
        Ok(data_dir.read(RECORD)?.map(|text| {
            let mut lines = text.lines().map(str::to_owned);
            Self { was_copied: lines.next() != Some(first_line(data_dir)), lines: lines.collect() }
        }))
    }

    /// Returns whether the file at `path` is the last save under `name`.
    pub(super) fn has(&self, name: &str, path: &Path) -> bool {
        let Ok(found) = line(name, path) else { return false };
        let matches = |saved: &String| {
            *saved == found
                || (self.was_copied && saved.split(' ').next() == found.split(' ').next() && is_of(saved, name))
        };
        self.lines.iter().any(matches)
    }

    /// Accepts the file at `path` under `name`, beside the earlier save.
    pub(super) fn add(&mut self, name: &str, path: &Path) -> io::Result<()> {
        line(name, path).map(|line| self.lines.push(line))
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.lines.retain(|line| !is_of(line, name));
    }

    pub(super) fn write(&self, data_dir: &DataDir) -> Result<(), DataDirError> {
        // An older build that is started in between would save without updating the record.
        if Level::newest() < Level::LAST_SAVES {
            return Ok(());
        }
        data_dir.update(RECORD, &[&[first_line(data_dir)], &self.lines[..]].concat().join("\n"))
    }
}

fn first_line(data_dir: &DataDir) -> String {
    modified(&data_dir.path().join("node-id")).as_nanos().to_string()
}

fn is_of(line: &str, name: &str) -> bool {
    line.ends_with(&quoted(Path::new(name)))
}

fn line(name: &str, path: &Path) -> io::Result<String> {
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    let end_bytes = size.min(END_BYTES);
    let mut ends = vec![0; 2 * end_bytes as usize];
    let (first, last) = ends.split_at_mut(end_bytes as usize);
    file.read_exact_at(first, 0)?;
    file.read_exact_at(last, size - end_bytes)?;
    let fingerprint = XxHash3_64::oneshot_with_seed(size, &ends);
    Ok(format!("{fingerprint:016x} {}{}", modified(path).as_nanos(), quoted(Path::new(name))))
}
