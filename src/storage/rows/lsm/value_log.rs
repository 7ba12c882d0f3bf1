//! The *value log*: files that hold an LSM engine's longer strings, so that compactions do not rewrite them.
//!
//! Each write of such a string appends a *record* with a new ID, and puts a *stub* with that ID into the tree. IDs only
//! grow, and each file has a range of them in order. A record is *live* while its key's row is a stub with its ID, so a
//! dead record stays dead. The [cleaner](super::cleaner) replaces files with copies of their live records. A copy keeps
//! the IDs, so cleaning changes no stub, and cannot undo a write that races with it.
//!
//! The tree also *lists* the files, each in a row with its length (`format`). Nothing outside this engine sees a stub or
//! such a row: replicas, backups and migrations get whole rows.
//!
//! # Recovery rules
//! The tree recovers to a prefix of its batches, and the raft log replays the rest. These rules give every such prefix
//! its values:
//!
//! 1. The batch with a stub also lists the file, at a length that includes the record. The record is written first.
//! 2. No memtable is flushed before the files that it lists are synced (`syncer`). RocksDB's listener enforces this,
//!    because RocksDB also flushes by itself. After a failed sync, no flush ever takes effect.
//! 3. A copy is synced before one batch lists it and unlists the files that it replaces. That batch follows the writes
//!    that killed the omitted records, so a prefix has either those writes or the old files.
//! 4. An unlisted file is deleted only once that batch is flushed, and no snapshot or read has the file.
//! 5. Opening deletes the files that are not listed, and cuts the last one to its listed length.

mod appender;
mod file;
mod files;
mod format;
mod garbage;
mod syncer;
#[cfg(test)]
mod tests;
mod writing;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, RwLock};
use rocksdb::{DB, Direction, IteratorMode};

pub(super) use appender::Appender;
pub(super) use file::ValueFile;
pub(super) use files::{Files, is_read_again, missing};
pub(super) use format::logged_id;
pub(super) use syncer::Syncer;
pub(super) use writing::Writing;

use file::Folder;
use format::{Extent, FILE_ROWS, file_name, number_of_name, number_of_row};

use super::geometry::Geometry;
use crate::storage::StorageResult;
use crate::storage::rows::format::corrupt;

/// The end of the log. Its lock orders all batches of the tree.
struct Tail {
    /// The last file, unless it is sealed, with the size at which it will be.
    open: Option<(Appender, u64)>,
    next_id: u64,
    /// The last append failed, and has been logged.
    is_failing: bool,
}

/// Files that are unlisted, but not deleted.
#[derive(Default)]
struct Retired {
    /// Each with the number of the batch that unlisted it.
    files: Vec<(u64, Arc<ValueFile>)>,
    /// The number of such batches, and of those that are flushed.
    batches: u64,
    flushed: u64,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    pub(super) disk_bytes: u64,
    /// An estimate, which includes the retired files.
    pub(super) dead_bytes: u64,
    pub(super) saved_bytes: u64,
    pub(super) memory_bytes: u64,
}

pub(super) struct ValueLog {
    folder: Arc<Folder>,
    pub(super) syncer: Arc<Syncer>,
    geometry: Geometry,
    /// Held exclusively during a batch, so that it always matches the tree.
    files: RwLock<Files>,
    tail: Mutex<Tail>,
    retired: Mutex<Retired>,
    next_number: AtomicU64,
    /// The writes that may have killed a record of an unknown file, and that the cleaner has not counted yet.
    suspects: AtomicU64,
}

impl ValueLog {
    pub(super) fn open(
        db: &DB,
        syncer: Arc<Syncer>,
        geometry: Geometry,
        descriptors_max: usize,
    ) -> StorageResult<Self> {
        let mut listed = BTreeMap::new();
        for found in db.iterator(IteratorMode::From(&FILE_ROWS, Direction::Forward)) {
            let (row, value) = found?;
            let file = number_of_row(&row).zip(Extent::decode(&value));
            listed.extend([file.ok_or_else(|| corrupt("row of a value file", &value))?]);
        }
        let folder = Arc::new(Folder::new(db.path().to_owned(), descriptors_max));
        let by_id = BTreeMap::from_iter(
            listed.iter().map(|(&it, &extent)| (extent.first_id, ValueFile::new(&folder, it, extent))),
        );
        let files = Files(by_id.into_values().collect());
        for file in files.all() {
            let (found_bytes, extent) =
                (fs::metadata(file.path()).map_err(|error| file.failed(error))?.len(), file.extent());
            if found_bytes < extent.bytes() {
                return Err(file.corrupt(format_args!("it has {found_bytes} of its {} bytes", extent.bytes())));
            }
            file.garbage.suspect(extent.records.into());
        }
        let last = files.all().last().filter(|file| !file.extent().is_sealed());
        let open = last.map(|file| Appender::resume(Arc::clone(file))).transpose()?;
        open.iter().try_for_each(|open| syncer.add(&open.out))?;
        remove_unlisted(db.path(), &listed)?;
        let open = open.map(|open| (open, geometry.value_file_bytes(files.bytes())));
        Ok(Self {
            folder,
            syncer,
            geometry,
            tail: Tail { open, next_id: files.end_id(), is_failing: false }.into(),
            files: files.into(),
            retired: Mutex::default(),
            next_number: listed.last_key_value().map_or(1, |(number, _)| number + 1).into(),
            suspects: AtomicU64::new(0),
        })
    }

    pub(super) fn files(&self) -> Files {
        self.files.read().clone()
    }

    /// Returns the result of `snapshot` together with the files that the tree lists at that time.
    pub(super) fn files_with<T>(&self, snapshot: impl FnOnce() -> T) -> (Files, T) {
        let files = self.files.read();
        (files.clone(), snapshot())
    }

    /// Starts a file that is not listed yet.
    pub(super) fn create_file(&self, first_id: u64) -> std::io::Result<Appender> {
        Appender::create(ValueFile::new(&self.folder, self.next_number.fetch_add(1, Relaxed), Extent::empty(first_id)))
    }

    /// Notes the death of the record with this ID, or with `None` that some record may have died.
    pub(super) fn note_death(&self, id: Option<u64>) {
        match id {
            Some(id) => self.files.read().file_of(id).into_iter().for_each(|file| file.garbage.note_death()),
            None => _ = self.suspects.fetch_add(1, Relaxed),
        }
    }

    /// Notes that any number of records may have died.
    pub(super) fn suspect_all(&self) {
        self.files().all().iter().for_each(|file| file.garbage.suspect(file.extent().records.into()));
    }

    /// Returns whether records have died, or may have, since their files were last sampled.
    pub(super) fn has_changed(&self) -> bool {
        self.suspects.load(Relaxed) > 0 || self.files().all().iter().any(|file| file.garbage.has_changed())
    }

    /// Spreads the possible deaths in unknown files over all files.
    pub(super) fn count_suspects(&self) {
        let (files, suspects) = (self.files(), self.suspects.swap(0, Relaxed));
        let share = (suspects as f64 / files.records() as f64).min(1.0);
        for file in files.all() {
            file.garbage.suspect((share * f64::from(file.extent().records)).ceil() as u64);
        }
    }

    /// Returns the sizes of the retired files that wait for a flush, and of those that only snapshots or reads hold.
    pub(super) fn retired_bytes(&self) -> [u64; 2] {
        let retired = self.retired.lock();
        [false, true].map(|is_flushed| {
            let files = retired.files.iter().filter(|(batch, _)| (*batch <= retired.flushed) == is_flushed);
            files.map(|(_, file)| file.extent().bytes()).sum()
        })
    }

    /// Returns the number of batches that have unlisted files.
    pub(super) fn retiring_batches(&self) -> u64 {
        self.retired.lock().batches
    }

    /// Notes that this many of the [`retiring_batches`](Self::retiring_batches) are flushed, and deletes the retired
    /// files that nothing needs any more.
    pub(super) fn release(&self, flushed: u64) {
        let mut retired = self.retired.lock();
        let flushed = retired.flushed.max(flushed);
        retired.flushed = flushed;
        let is_unused = |(batch, file): &mut (u64, Arc<ValueFile>)| *batch <= flushed && Arc::strong_count(file) == 1;
        let unused = Vec::from_iter(retired.files.extract_if(.., is_unused));
        drop(retired);
        for (_, file) in unused {
            if let Err(error) = fs::remove_file(file.path()) {
                tracing::warn!(file = %file.path().display(), %error, "cannot delete a value file before the next start");
            }
        }
    }

    pub(super) fn usage(&self) -> Usage {
        let retired_bytes = self.retired_bytes().iter().sum();
        let mut usage = Usage { disk_bytes: retired_bytes, dead_bytes: retired_bytes, ..Usage::default() };
        for file in self.files().all() {
            let contents = file.contents.read();
            usage.disk_bytes += contents.extent.bytes();
            usage.dead_bytes += file.garbage.bytes(&contents.extent);
            usage.saved_bytes += contents.extent.saved_bytes;
            usage.memory_bytes +=
                contents.index.as_ref().map_or(0, |it| size_of_val(&it.blocks[..]) + it.dictionary.len()) as u64;
        }
        usage
    }
}

fn remove_unlisted(folder: &Path, listed: &BTreeMap<u64, Extent>) -> std::io::Result<()> {
    for entry in fs::read_dir(folder)? {
        if let Some(number) = entry?.file_name().to_str().and_then(number_of_name).filter(|it| !listed.contains_key(it))
        {
            fs::remove_file(folder.join(file_name(number)))?;
        }
    }
    Ok(())
}
