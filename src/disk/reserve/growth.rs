//! The part of the reserve that grows with the node's LSM trees.
//!
//! It grows only while there is free space, so it never fills a disk that still accepts writes. Its size is saved in a
//! file; otherwise a restart on a full disk would release most of it to ordinary writes.

use std::fs;
use std::path::PathBuf;

/// Growth stops when the whole reserve reaches this, or the file system's size divided by `DISK_FRACTION`. The base
/// alone may be larger.
const MAX_BYTES: u64 = 8 << 30;
const DISK_FRACTION: u64 = 20;
/// The reserve grows to this multiple of the LSM files' size, so that the five eighths that it lends suffice for a full
/// compaction of a small tree.
const LSM_FACTOR: u64 = 2;
/// Growth stops at 1/`FREE_FRACTION` of the space that is available beyond the reserve's base size. It does not shrink
/// when the disk then fills up.
const FREE_FRACTION: u64 = 4;
const STEP_BYTES: u64 = 16 << 20;

pub(super) struct Growth {
    record: PathBuf,
    bytes: u64,
    lsm_bytes: u64,
}

impl Growth {
    pub(super) fn open(record: PathBuf) -> Self {
        let recorded = fs::read_to_string(&record).ok().and_then(|text| text.trim().parse().ok());
        Self { record, bytes: recorded.unwrap_or(0), lsm_bytes: 0 }
    }

    pub(super) fn set_lsm_bytes(&mut self, bytes: u64) {
        self.lsm_bytes = bytes;
    }

    /// The bytes to hold in addition to `base_bytes`. `available_bytes` is the free space plus the reserve. Blocking.
    pub(super) fn update(&mut self, base_bytes: u64, available_bytes: u64, total_bytes: u64) -> u64 {
        let max_bytes = (total_bytes / DISK_FRACTION).min(MAX_BYTES).saturating_sub(base_bytes);
        let affordable = available_bytes.saturating_sub(base_bytes) / FREE_FRACTION;
        let wanted = self.lsm_bytes.saturating_mul(LSM_FACTOR).saturating_sub(base_bytes);
        let bytes = if affordable >= self.bytes { wanted.min(affordable) } else { self.bytes };
        let bytes = bytes.min(max_bytes) / STEP_BYTES * STEP_BYTES;
        if std::mem::replace(&mut self.bytes, bytes) != bytes {
            // If this fails, the next start merely begins with a different size.
            drop(fs::write(&self.record, format!("{bytes}\n")));
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn it_grows_with_the_data_and_outlasts_a_full_disk_and_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Growth::open(dir.path().join("reserve"));
        let mib_with = |growth: &mut Growth, lsm_mib: u64, available_mib: u64| {
            growth.set_lsm_bytes(lsm_mib * MIB);
            growth.update(64 * MIB, available_mib * MIB, 10_240 * MIB) / MIB
        };
        assert_eq!(mib_with(&mut open(), 9900, 200), 32, "a nearly full disk keeps most of its free space");
        let mut growth = open();
        assert_eq!(mib_with(&mut growth, 0, 10_000), 0);
        assert_eq!(mib_with(&mut growth, 128, 10_000), 192);
        assert_eq!(mib_with(&mut growth, 1000, 9000), 448);
        assert_eq!(mib_with(&mut growth, 9600, 512), 448);
        assert_eq!(mib_with(&mut open(), 0, 512), 448, "the trees may not be open yet");
        assert_eq!(mib_with(&mut open(), 0, 10_000), 0);
    }
}
