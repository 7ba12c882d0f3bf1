//! A snapshot of an LSM engine: of its tree, and of the value files that the tree listed at that time.

use std::mem::ManuallyDrop;
use std::sync::Arc;

use roaring::RoaringTreemap;
use rocksdb::{DB, ReadOptions, SnapshotWithThreadMode};

use super::value_log::{Files, ValueLog, logged_id, missing};
use super::view::walk_rows;
use crate::storage::StorageResult;
use crate::storage::rows::damage::DamageReport;
use crate::storage::rows::format::after_row;
use crate::storage::rows::frozen::{CHUNK_BYTES, push_row};
use crate::storage::rows::pinned::Pinned;
use crate::storage::rows::store::{FrozenRows, Verified, VisitRow};

/// A chunk ends after this many stubs, so that making one never takes long.
const CHUNK_STUBS_MAX: usize = if cfg!(test) { 100 } else { 1 << 16 };

/// Owns its database. The crate's snapshot type borrows the database, so it could not otherwise outlive the call that
/// created it.
pub(super) struct Snapshot {
    snapshot: ManuallyDrop<SnapshotWithThreadMode<'static, DB>>,
    files: Files,
    db: Arc<DB>,
    damage: DamageReport,
}

impl Snapshot {
    pub(super) fn new(db: Arc<DB>, values: &ValueLog, damage: DamageReport) -> Self {
        let (files, snapshot) = values.files_with(|| db.snapshot());
        // SAFETY: only the lifetime changes. The snapshot refers to the heap-allocated DB, which does not move and is
        // kept alive by the Arc stored next to it. `drop` releases the snapshot before the Arc.
        let snapshot = unsafe {
            std::mem::transmute::<SnapshotWithThreadMode<'_, DB>, SnapshotWithThreadMode<'static, DB>>(snapshot)
        };
        Self { snapshot: ManuallyDrop::new(snapshot), files, db, damage }
    }

    fn options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        options
    }

    fn read(&self, row: &[u8], needs_value: bool, found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        let Some(value) = self.db.get_pinned_opt(row, &self.options())? else { return Ok(()) };
        match logged_id(row, &value).filter(|_| needs_value) {
            Some(id) => found(&self.files.read(id, row, true)?),
            None => found(&value),
        }
        Ok(())
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        // SAFETY: the snapshot is dropped only here, and is not used afterwards.
        unsafe { ManuallyDrop::drop(&mut self.snapshot) };
    }
}

impl Pinned for Snapshot {
    fn get(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        self.damage.watch(self.read(row, true, found))
    }

    fn get_attributes(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        self.damage.watch(self.read(row, false, found))
    }

    fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        let stubs = |start: &[u8], visit: &mut VisitRow<'_>| self.walk_attributes(start, end, reverse, visit);
        self.damage.watch(self.files.walk(start, reverse, &stubs, visit))
    }

    fn walk_attributes(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        let mut options = self.options();
        // These blocks are read only once, so they should not evict the ones that clients use.
        options.fill_cache(false);
        self.damage.watch(walk_rows(&self.db, options, (start, end), reverse, visit))
    }

    /// The position is the next ID and the last, which keeps a slow check from chasing the writes.
    fn verify_values(&self, position: &[u8]) -> StorageResult<Verified> {
        let (id, end_id) = match position.as_chunks() {
            (&[id, end_id], _) => (u64::from_be_bytes(id), u64::from_be_bytes(end_id)),
            _ => (0, self.files.end_id()),
        };
        let span = self.damage.watch(self.files.verify_from(id))?;
        let next = span.as_ref().map(|span| span.end_id).filter(|&id| id < end_id);
        let next = next.map(|id| [id, end_id].map(u64::to_be_bytes).concat());
        Ok(Verified { bytes: span.map_or(0, |span| span.bytes()), next })
    }
}

/// The rows of a snapshot: first those in the tree, and then the logged ones in the order of the files, so that the
/// disk is read sequentially.
pub(super) struct FrozenLsm {
    snapshot: Snapshot,
    /// The row key at which the walk of the tree continues, or `None` after it.
    next: Option<Vec<u8>>,
    /// The IDs of the stubs that the walk has passed, until their values are in a chunk.
    wanted: RoaringTreemap,
}

impl FrozenLsm {
    pub(super) fn new(snapshot: Snapshot) -> Self {
        Self { snapshot, next: Some(vec![0]), wanted: RoaringTreemap::new() }
    }

    fn fill(&mut self, chunk: &mut Vec<u8>) -> StorageResult<()> {
        let Self { snapshot, next, wanted } = self;
        if let Some(start) = next.clone() {
            let (mut stubs, mut resume) = (0, None);
            snapshot.walk_attributes(&start, &[0xff], false, &mut |row, value| {
                match logged_id(row, value) {
                    None => push_row(chunk, row, value),
                    // An empty chunk would end the rows.
                    Some(id) if stubs == CHUNK_STUBS_MAX => push_row(chunk, row, &snapshot.files.read(id, row, true)?),
                    Some(id) => {
                        wanted.insert(id);
                        stubs += 1;
                        return Ok(true);
                    }
                }
                resume = (chunk.len() >= CHUNK_BYTES || stubs == CHUNK_STUBS_MAX).then(|| after_row(row));
                Ok(resume.is_none())
            })?;
            *next = resume;
        }
        while let Some(id) = wanted.min().filter(|_| next.is_none() && chunk.len() < CHUNK_BYTES) {
            snapshot.files.span_from(id)?.ok_or_else(|| missing(id))?.for_each(&mut |record| {
                // Compressed values may be far longer than their span.
                if chunk.len() < CHUNK_BYTES && wanted.remove(record.id) {
                    push_row(chunk, record.row, &record.value()?);
                }
                Ok(())
            })?;
            if wanted.contains(id) {
                return Err(missing(id));
            }
        }
        Ok(())
    }
}

impl FrozenRows for FrozenLsm {
    fn next(&mut self) -> StorageResult<Option<Vec<u8>>> {
        let mut chunk = Vec::new();
        let filled = self.fill(&mut chunk);
        self.snapshot.damage.watch(filled)?;
        Ok((!chunk.is_empty()).then_some(chunk))
    }
}
