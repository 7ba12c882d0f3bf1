//! The RDB file that a restore writes. It gets its final name only when it is complete and on disk.

use std::io;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use crate::server::version::{KVORUM_VERSION, REDIS_VERSION};
use crate::shard::ShardImage;
use crate::storage::rdb::file::FileWriter;
use crate::storage::rdb::{FIELD_EXPIRY_MAX_MS, SaveOptions};
use crate::types::{Db, UnixMs};

const KEYS_PER_REPORT: u64 = 4096;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    pub(crate) db: Option<Db>,
    pub(crate) prefix: Option<Vec<u8>>,
}

impl Selection {
    fn contains(&self, db: Db, key: &[u8]) -> bool {
        self.db.is_none_or(|only| only == db) && self.prefix.as_ref().is_none_or(|prefix| key.starts_with(prefix))
    }
}

#[derive(Clone, Copy)]
pub(super) struct Expiries {
    /// The restore point's time. Keys that had expired by then are left out, even if they were not deleted yet.
    pub(super) now: UnixMs,
    pub(super) shift_ms: i64,
}

impl Expiries {
    fn shifted(self, at: UnixMs) -> UnixMs {
        UnixMs(at.0.saturating_add(self.shift_ms).max(1))
    }
}

/// The file being written. Dropping this deletes it.
pub(super) struct Output {
    path: PathBuf,
    writer: FileWriter<NamedTempFile>,
    expiries: Expiries,
    pub(super) selection: Selection,
    pub(super) keys: u64,
    /// One more than the highest database number that has a key.
    pub(super) databases: u16,
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

impl Output {
    pub(super) fn create(
        path: &Path,
        libraries: &[Vec<u8>],
        indexes: &[Vec<Vec<u8>>],
        expiries: Expiries,
    ) -> io::Result<Self> {
        if path.symlink_metadata().is_ok() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the file exists; a restore replaces no file"));
        }
        let file =
            tempfile::Builder::new().prefix("kvorum-restore-").suffix(".part").tempfile_in(directory_of(path))?;
        let mut writer = FileWriter::new(file, true)?;
        writer.aux(b"redis-ver", REDIS_VERSION.as_bytes())?;
        writer.aux(b"redis-bits", b"64")?;
        writer.aux(b"ctime", (expiries.now.0 / 1000).to_string().as_bytes())?;
        writer.aux(b"kvorum-ver", KVORUM_VERSION.as_bytes())?;
        libraries.iter().try_for_each(|text| writer.library(text))?;
        indexes.iter().try_for_each(|command| writer.index(command))?;
        Ok(Self { path: path.to_owned(), writer, expiries, selection: Selection::default(), keys: 0, databases: 0 })
    }

    /// Appends the selected keys of a shard. Calls `report` periodically with the number of keys read.
    pub(super) fn add(&mut self, mut image: ShardImage, report: &dyn Fn(u64)) -> io::Result<()> {
        let (encoding, expiries, mut read) = (image.encoding().clone(), self.expiries, 0u64);
        let options = SaveOptions { encoding: &encoding, compress: true };
        let field_expiry = |at| expiries.shifted(at).min(UnixMs(FIELD_EXPIRY_MAX_MS));
        image.advance_to(expiries.now);
        image.for_each_stored(&mut |db, key, expires_at, value| {
            read += 1;
            if read.is_multiple_of(KEYS_PER_REPORT) {
                report(read);
            }
            if !self.selection.contains(db, key) {
                return Ok(());
            }
            self.keys += 1;
            self.databases = self.databases.max(db.0 + 1);
            self.writer.select(db)?;
            value.save(&mut self.writer, (key, expires_at.map(|at| expiries.shifted(at))), options, &field_expiry)
        })
    }

    pub(super) fn portability_warning(&self) -> Option<String> {
        self.writer.portability_warning()
    }

    /// Syncs the file, renames it to its final name, and returns its size in bytes.
    pub(super) fn finish(self) -> io::Result<u64> {
        let file = self.writer.finish()?;
        file.as_file().sync_all()?;
        let file = file.persist_noclobber(&self.path)?;
        crate::disk::sync_dir(directory_of(&self.path))?;
        Ok(file.metadata()?.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXPIRIES: Expiries = Expiries { now: UnixMs(100), shift_ms: 1000 };

    #[test]
    fn the_file_appears_whole_or_not_at_all_and_replaces_none() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("out.rdb");
        let create = || Output::create(&path, &[], &[], EXPIRIES);
        drop(create().unwrap());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        let (first, second) = (create().unwrap(), create().unwrap());
        assert!(!path.exists());
        assert_eq!(first.finish().unwrap(), path.metadata().unwrap().len());
        assert!(second.finish().is_err() && create().is_err());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
