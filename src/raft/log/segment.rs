//! Segment files. Each is named by its number, and contains a header and records.
//!
//! ```text
//! offset
//!  0  magic      8 bytes "kvorumWL"
//!  8  version    u32 = 3
//! 12  check      u32   crc32 of bytes 16..32
//! 16  log id     u64   random, the same in all segments of a node's log
//! 24  number     u64   consecutive
//! 32  records
//! ```
//!
//! A segment is created under a temporary name, with the state of every group as its first records (see `writer`). It
//! is renamed only after a sync, so a segment with its final name has a complete header.
//!
//! Overwriting a file is much cheaper than extending it (docs/internals/log.md, "Segment reuse"), so purged segments
//! become *spare* files that new segments overwrite. Stale data after the end of a segment is never a valid record,
//! because record checksums depend on the segment number.
//!
//! In version 1, checksums do not depend on the segment number, and a file ends with its last record. Version 2 lacks
//! the record kinds added in version 3. Both versions are still read, but not written.
//!
//! **Later format versions must keep this header, and compute its check over the version and bytes 16 to 31.** Only
//! that distinguishes a newer segment from one with a corrupt version field.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::record::Framer;
use crate::codec::Reader;
use crate::disk::own_files;
use crate::ordered::ColdSort;

pub(super) const HEADER_BYTES: usize = 32;
const MAGIC: &[u8; 8] = b"kvorumWL";
const VERSION: u32 = 3;
const SUFFIX: &str = ".log";
const DAMAGED_SUFFIX: &str = ".damaged";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) version: u32,
    pub(super) log_id: u64,
    pub(super) segment: u64,
}

impl Header {
    pub(super) fn new(log_id: u64, segment: u64) -> Self {
        Self { version: VERSION, log_id, segment }
    }

    /// Returns whether the segment's version supports every record kind.
    pub(super) fn takes_all_records(&self) -> bool {
        self.version == VERSION
    }

    /// Returns whether record checksums depend on the segment number.
    pub(super) fn binds_records(&self) -> bool {
        self.version >= 2
    }

    pub(super) fn encode(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&self.version.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.log_id.to_le_bytes());
        bytes[24..].copy_from_slice(&self.segment.to_le_bytes());
        let check = crc32fast::hash(&bytes[16..]);
        bytes[12..16].copy_from_slice(&check.to_le_bytes());
        bytes
    }

    pub(super) fn is_of_newer_version(bytes: &[u8]) -> bool {
        let word = |at: usize| bytes.get(at..at + 4).and_then(|word| word.try_into().ok()).map(u32::from_le_bytes);
        let check = bytes.get(..HEADER_BYTES).map(|header| crc32fast::hash(&[&header[8..12], &header[16..]].concat()));
        bytes.starts_with(MAGIC) && word(8) > Some(VERSION) && check.is_some() && word(12) == check
    }

    /// Infers the header from the checksum of the first record, for use if the header itself is corrupt. Returns `None`
    /// if that record's head is corrupt too.
    pub(super) fn guess(log_id: u64, segment: u64, bytes: &[u8]) -> Option<Self> {
        let new = Self::new(log_id, segment);
        let rest = bytes.get(HEADER_BYTES..)?;
        [new, Self { version: 1, ..new }].into_iter().find(|header| Framer::new(header).record_length(rest).is_ok())
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let header = bytes.get(..HEADER_BYTES).ok_or("the header is incomplete")?;
        if &header[..8] != MAGIC {
            return Err("this is not a log segment");
        }
        let mut reader = Reader::new(&header[8..], "segment header");
        let (version, check) =
            (reader.u32().map_err(|error| error.reason)?, reader.u32().map_err(|error| error.reason)?);
        if !(1..=VERSION).contains(&version) {
            return Err("unknown segment version");
        }
        if check != crc32fast::hash(&header[16..]) {
            return Err("the header's checksum does not match");
        }
        let (log_id, segment) =
            (reader.u64().map_err(|error| error.reason)?, reader.u64().map_err(|error| error.reason)?);
        Ok(Self { version, log_id, segment })
    }
}

pub(super) fn path(dir: &Path, segment: u64) -> PathBuf {
    dir.join(format!("{segment:016x}{SUFFIX}"))
}

pub(super) fn temporary_path(dir: &Path, segment: u64) -> PathBuf {
    dir.join(format!("{segment:016x}.tmp"))
}

/// `segment` is the number that the file had as a segment, or 0 for a zero-filled file.
pub(super) fn spare_path(dir: &Path, segment: u64) -> PathBuf {
    dir.join(format!("{segment:016x}.spare.tmp"))
}

pub(super) fn damaged_path(dir: &Path, segment: u64) -> PathBuf {
    dir.join(format!("{segment:016x}{DAMAGED_SUFFIX}"))
}

/// Lists the corrupt segments that are kept, oldest first.
pub(super) fn list_damaged(dir: &Path) -> io::Result<Vec<PathBuf>> {
    own_files::list(dir, |name| own_files::is_segment(name) && name.ends_with(DAMAGED_SUFFIX))
}

/// Returns the segment numbers in `dir`, in order. Deletes temporary and spare files.
pub(super) fn list(dir: &Path) -> io::Result<Vec<u64>> {
    let mut segments = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let Some(name) = name.to_str().filter(|name| own_files::is_own(name)) else { continue };
        if name.ends_with(".tmp") {
            fs::remove_file(entry.path())?;
        } else if let Some(number) = name.strip_suffix(SUFFIX)
            && let Ok(number) = u64::from_str_radix(number, 16)
        {
            segments.push(number);
        }
    }
    segments.cold_sort();
    Ok(segments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_round_trips_and_notices_damage() {
        let header = Header::new(0x1122_3344_5566_7788, 9);
        let bytes = header.encode();
        assert_eq!(Header::decode(&bytes), Ok(header));
        for at in 0..HEADER_BYTES {
            let mut damaged = bytes;
            damaged[at] ^= 0x10;
            assert!(Header::decode(&damaged).is_err(), "byte {at}");
            assert!(Header::decode(&bytes[..at]).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn a_damaged_version_is_not_taken_for_a_later_one() {
        let mut bytes = Header::new(77, 1).encode();
        bytes[8] += 1;
        assert!(!Header::is_of_newer_version(&bytes) && Header::decode(&bytes).is_err());
        let check = crc32fast::hash(&[&bytes[8..12], &bytes[16..]].concat());
        bytes[12..16].copy_from_slice(&check.to_le_bytes());
        assert!(Header::is_of_newer_version(&bytes));
    }
}
