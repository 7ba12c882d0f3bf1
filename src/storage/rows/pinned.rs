//! Read-only snapshots of an `OrderedStore`, which can be read while the shard keeps serving.
//!
//! [`frozen`](super::frozen) copies the raw rows of such a snapshot, and `RowEngine::pin` reads typed values from it.

use std::mem::ManuallyDrop;
use std::sync::Arc;

use rocksdb::{DB, ReadOptions, SnapshotWithThreadMode};

use super::damage::DamageReport;
use super::format::RowRange;
use super::lsm::walk_rows;
use super::store::{FrozenRows, OrderedStore, Rows, StoreView, VisitRow};
use crate::fail_point;
use crate::storage::value::EngineUsage;
use crate::storage::{StorageError, StorageResult, SyncJob};

pub(super) trait Pinned: Send + Sync {
    fn get(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()>;
    fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()>;
    fn verify_structure(&self) -> StorageResult<()> {
        Ok(())
    }
}

/// Adapts a snapshot to `OrderedStore`. Writes fail.
pub(super) struct PinnedStore<P>(pub(super) P);

impl<P: Pinned> OrderedStore for PinnedStore<P> {
    fn view(&self) -> StorageResult<Box<dyn StoreView + '_>> {
        Ok(Box::new(PinnedView(&self.0)))
    }

    fn write(&self, _rows: &Rows, _removed: &[RowRange]) -> StorageResult<()> {
        Err(read_only())
    }

    fn sync_job(&self) -> SyncJob {
        Box::new(|| Ok(()))
    }

    fn removes_ranges_cheaply(&self) -> bool {
        false
    }

    fn freeze(&self) -> StorageResult<Box<dyn FrozenRows>> {
        Err(read_only())
    }

    fn usage(&self) -> EngineUsage {
        EngineUsage::default()
    }

    fn verify_structure(&self) -> StorageResult<()> {
        self.0.verify_structure()
    }
}

fn read_only() -> StorageError {
    StorageError::Io(std::io::Error::new(std::io::ErrorKind::ReadOnlyFilesystem, "a snapshot is read-only"))
}

struct PinnedView<'a, P>(&'a P);

impl<P: Pinned> StoreView for PinnedView<'_, P> {
    fn get(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        self.0.get(row, found)
    }

    fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        self.0.walk(start, end, reverse, &mut |row, value| {
            fail_point::reach_read(row);
            visit(row, value)
        })
    }
}

/// A RocksDB snapshot that owns its database. The crate's snapshot type borrows the database, so it could not otherwise
/// outlive the call that created it.
struct PinnedLsm {
    snapshot: ManuallyDrop<SnapshotWithThreadMode<'static, DB>>,
    db: Arc<DB>,
    damage: DamageReport,
}

pub(super) fn pin_lsm(db: Arc<DB>, damage: DamageReport) -> Box<dyn OrderedStore> {
    let snapshot = db.snapshot();
    // SAFETY: only the lifetime changes. The snapshot refers to the heap-allocated DB, which does not move and is kept
    // alive by the Arc stored next to it. `drop` releases the snapshot before the Arc.
    let snapshot =
        unsafe { std::mem::transmute::<SnapshotWithThreadMode<'_, DB>, SnapshotWithThreadMode<'static, DB>>(snapshot) };
    Box::new(PinnedStore(PinnedLsm { snapshot: ManuallyDrop::new(snapshot), db, damage }))
}

impl Drop for PinnedLsm {
    fn drop(&mut self) {
        // SAFETY: the snapshot is dropped only here, and is not used afterwards.
        unsafe { ManuallyDrop::drop(&mut self.snapshot) };
    }
}

impl Pinned for PinnedLsm {
    fn get(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        if let Some(value) = self.damage.watch(self.db.get_pinned_opt(row, &options).map_err(StorageError::from))? {
            found(&value);
        }
        Ok(())
    }

    fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        // These blocks are read only once, so they should not evict the ones that clients use.
        options.fill_cache(false);
        self.damage.watch(walk_rows(&self.db, options, (start, end), reverse, visit))
    }
}
