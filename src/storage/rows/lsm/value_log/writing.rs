//! Changes the value log and the tree together.

use std::io;
use std::sync::Arc;

use parking_lot::MutexGuard;
use rocksdb::{DB, WriteBatch, WriteOptions};

use super::appender::Appender;
use super::file::ValueFile;
use super::files::Files;
use super::format::{file_row, stub};
use super::{Tail, ValueLog};
use crate::disk;
use crate::storage::StorageResult;
use crate::storage::rows::format::{Meta, Shape, physical_of_key};
use crate::storage::rows::store::Rows;

/// A shorter string stays in the tree, because its stub and its record's header would take too much space.
const VALUE_MIN_BYTES: usize = 512;
/// Only files from before strings had pages have longer rows.
const VALUE_MAX_BYTES: usize = 1 << 20;
/// The key directory has this many bits for an expiry, and could not tell when a record with a later one dies.
const EXPIRY_BITS: u32 = 48;

/// Returns the decoded row if its value belongs in the log. A digested name would be stored in the stub too.
fn loggable<'v>(row: &[u8], value: &'v [u8]) -> Option<Meta<'v>> {
    physical_of_key(row).filter(|_| value.len() > VALUE_MIN_BYTES)?;
    Meta::decode(value).ok().filter(|meta| {
        meta.shape == Shape::Bytes
            && (VALUE_MIN_BYTES..=VALUE_MAX_BYTES).contains(&meta.body.len())
            && meta.name.is_none()
            && meta.expires_at.is_none_or(|at| at.0 >> EXPIRY_BITS == 0)
    })
}

/// The exclusive right to write to the tree, and to seal its memtable.
pub(in crate::storage::rows::lsm) struct Writing<'l> {
    log: &'l ValueLog,
    db: &'l DB,
    tail: MutexGuard<'l, Tail>,
}

impl ValueLog {
    pub(in crate::storage::rows::lsm) fn writing<'l>(&'l self, db: &'l DB) -> Writing<'l> {
        Writing { log: self, db, tail: self.tail.lock() }
    }
}

impl Appender {
    /// Seals and syncs a copy of live records, so that [`Writing::replace`] may list it.
    pub(in crate::storage::rows::lsm) fn finish_copy(&mut self) -> io::Result<()> {
        self.write_index()?;
        self.out.sync_data()?;
        self.file.path().parent().map_or(Ok(()), disk::sync_dir)
    }
}

impl Writing<'_> {
    /// Appends the long strings among `rows`, and returns their stubs with their row keys. [`Self::write`] must follow.
    ///
    /// A row can always stay in the tree, so all do if the log cannot be written. A full disk then stops the memtable's
    /// flush, like any other.
    pub(in crate::storage::rows::lsm) fn append<'r>(&mut self, rows: &'r Rows) -> Vec<(&'r [u8], Vec<u8>)> {
        let long = rows.iter().filter_map(|(row, value)| {
            let value = value.as_deref()?;
            Some((&row[..], value, loggable(row, value)?))
        });
        let mut long = long.peekable();
        if long.peek().is_none() {
            return Vec::new();
        }
        let appended = self.try_append(long);
        let was_failing = std::mem::replace(&mut self.tail.is_failing, appended.is_err());
        appended.unwrap_or_else(|error| {
            if !was_failing && !error.is_storage_full() {
                tracing::warn!(%error, "cannot write the LSM engine's value log; new values stay in the tree meanwhile");
            }
            self.rewind();
            Vec::new()
        })
    }

    fn try_append<'r>(
        &mut self,
        long: impl Iterator<Item = (&'r [u8], &'r [u8], Meta<'r>)>,
    ) -> StorageResult<Vec<(&'r [u8], Vec<u8>)>> {
        if self.tail.open.as_ref().is_some_and(|(open, full_bytes)| open.extent.bytes() >= *full_bytes) {
            self.seal()?;
        }
        let (log, tail) = (self.log, &mut *self.tail);
        let open = match &mut tail.open {
            Some((open, _)) => open,
            none @ None => {
                let full_bytes = log.geometry.value_file_bytes(log.files().bytes());
                let (open, _) = none.insert((log.create_file(tail.next_id)?, full_bytes));
                log.syncer.add(&open.out)?;
                open
            }
        };
        let mut stubs = Vec::new();
        for (row, value, meta) in long {
            // The rest of a huge batch stays in the tree, because the cleaner must be able to copy the file.
            if open.extent.bytes() >= log.geometry.value_file_max_bytes() {
                break;
            }
            let id = open.extent.end_id;
            open.push(id, row, value)?;
            stubs.push((row, stub(meta, id)));
        }
        open.write_buffer()?;
        Ok(stubs)
    }

    fn rewind(&mut self) {
        self.tail.open = self.tail.open.take().and_then(|(open, full_bytes)| Some((open.rewind()?, full_bytes)));
    }

    /// Writes a batch to the tree, and lists what has been appended. If that fails, it is taken back.
    pub(in crate::storage::rows::lsm) fn write(&mut self, mut batch: WriteBatch) -> Result<(), rocksdb::Error> {
        let tail = &mut *self.tail;
        let Some((open, _)) = tail.open.as_mut().filter(|(open, _)| open.has_unpublished()) else {
            return write_unlogged(self.db, batch);
        };
        batch.put(file_row(open.file.number), open.extent.encode());
        let mut files = self.log.files.write();
        if let Err(error) = write_unlogged(self.db, batch) {
            drop(files);
            self.rewind();
            return Err(error);
        }
        if open.file.extent().records == 0 {
            *files = Files(files.all().iter().chain([&open.file]).cloned().collect());
        }
        open.publish();
        tail.next_id = open.extent.end_id;
        tail.open.take_if(|(open, _)| open.extent.is_sealed());
        Ok(())
    }

    /// Ends the last file, if it is open.
    pub(in crate::storage::rows::lsm) fn seal(&mut self) -> StorageResult<()> {
        let Some((open, _)) = &mut self.tail.open else { return Ok(()) };
        if let Err(error) = open.write_index() {
            self.rewind();
            return Err(error.into());
        }
        Ok(self.write(WriteBatch::default())?)
    }

    /// Unlists all files. No stub may be left.
    pub(in crate::storage::rows::lsm) fn clear(&mut self) -> StorageResult<()> {
        self.replace(&self.log.files(), &mut None)?;
        self.tail.open = None;
        Ok(())
    }

    /// Lists a finished copy of the live records of consecutive files instead of those files. Takes and returns the
    /// copy, unless there is none, or the files have been unlisted meanwhile.
    pub(in crate::storage::rows::lsm) fn replace(
        &mut self,
        old: &Files,
        copy: &mut Option<Appender>,
    ) -> StorageResult<Option<Arc<ValueFile>>> {
        let mut files = self.log.files.write();
        let is_first = |file| old.all().first().is_some_and(|first| Arc::ptr_eq(file, first));
        let Some(start) = files.all().iter().position(is_first) else { return Ok(None) };
        let mut batch = WriteBatch::default();
        old.all().iter().for_each(|file| batch.delete(file_row(file.number)));
        copy.iter().for_each(|copy| batch.put(file_row(copy.file.number), copy.extent.encode()));
        write_unlogged(self.db, batch)?;
        let new = copy.take().map(|mut copy| {
            copy.publish();
            copy.file
        });
        let (before, after) = (&files.all()[..start], &files.all()[start + old.all().len()..]);
        *files = Files(before.iter().chain(&new).chain(after).cloned().collect());
        drop(files);
        let retired = &mut *self.log.retired.lock();
        retired.batches += 1;
        retired.files.extend(old.all().iter().map(|file| (retired.batches, Arc::clone(file))));
        Ok(new)
    }
}

fn write_unlogged(db: &DB, batch: WriteBatch) -> Result<(), rocksdb::Error> {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    db.write_opt(batch, &options)
}
