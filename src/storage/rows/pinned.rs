//! Read-only snapshots of an `OrderedStore`, which can be read while the shard keeps serving.
//!
//! [`frozen`](super::frozen) copies the raw rows of such a snapshot, and `RowEngine::pin` reads typed values from it.

use super::format::RowRange;
use super::store::{FrozenRows, OrderedStore, Rows, StoreView, Verified, VisitRow};
use crate::fail_point;
use crate::storage::value::EngineUsage;
use crate::storage::{StorageError, StorageResult, SyncJob};

pub(super) trait Pinned: Send + Sync {
    fn get(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()>;
    fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()>;
    fn get_attributes(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        self.get(row, found)
    }
    fn walk_attributes(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        self.walk(start, end, reverse, visit)
    }
    fn verify_structure(&self) -> StorageResult<()> {
        Ok(())
    }
    fn verify_values(&self, _position: &[u8]) -> StorageResult<Verified> {
        Ok(Verified { bytes: 0, next: None })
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

    fn verify_values(&self, position: &[u8]) -> StorageResult<Verified> {
        self.0.verify_values(position)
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

    fn get_attributes(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        self.0.get_attributes(row, found)
    }

    fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        self.0.walk(start, end, reverse, &mut with_fail_point(visit))
    }

    fn walk_attributes(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        self.0.walk_attributes(start, end, reverse, &mut with_fail_point(visit))
    }
}

fn with_fail_point(visit: &mut VisitRow<'_>) -> impl FnMut(&[u8], &[u8]) -> StorageResult<bool> {
    |row, value| {
        fail_point::reach_read(row);
        visit(row, value)
    }
}
