//! Shrinks a B+ tree file while the engine is in use.
//!
//! A thread copies the rows to a *mirror* in `ENGINE.new`, to which every commit is also applied. Once complete, the
//! mirror replaces the file as described in `reclaim`. The thread copies without the store's lock.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::idle::IDLE_MIN_BYTES;
use super::reclaim::{REPLACE_MIN_BYTES, remove};
use super::store::OrderedStore;
use super::{RowEngine, RowOptions};
use crate::disk;
use crate::storage::StorageResult;

/// A file at least this many times as large as its rows is shrunk. Copy-on-write alone makes a busy file three or four
/// times as large as its rows.
const SPARSE_FACTOR: u64 = 8;
/// The pause between two steps of a copy, which lets commits run.
const STEP_PAUSE: Duration = Duration::from_millis(5);
const FAILURE_PAUSE: Duration = Duration::from_secs(300);

/// The expected total size of the copies in progress. Process-wide, because all shards share the disk's free space.
static PLANNED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Owns the thread and the directory of a copy. Dropping it cancels the copy.
pub(super) struct Shrinker {
    /// The thread stops when the sender is dropped.
    running: Option<(Sender<()>, JoinHandle<()>)>,
    files: Arc<dyn OrderedStore>,
    /// The directory to delete on drop. `None` once the copy is to be kept.
    path: Option<PathBuf>,
    planned_bytes: u64,
}

impl Shrinker {
    fn start(
        files: &Arc<dyn OrderedStore>,
        path: PathBuf,
        options: &RowOptions,
        planned_bytes: u64,
    ) -> StorageResult<Self> {
        let ((sender, stop), given) = (channel(), (Arc::clone(files), path.clone(), options.clone()));
        let thread = thread::Builder::new().name("kvorum-shrink".to_owned()).spawn(move || {
            let (files, path, options) = given;
            if let Err(error) = copy(&*files, &path, &options, &stop) {
                tracing::warn!(%error, "the B+ tree's file cannot be shrunk now");
                abandon_copy(&*files, &path);
                let _ = stop.recv_timeout(FAILURE_PAUSE);
            }
        })?;
        PLANNED_BYTES.fetch_add(planned_bytes, Relaxed);
        Ok(Self { running: Some((sender, thread)), files: Arc::clone(files), path: Some(path), planned_bytes })
    }

    fn has_ended(&self) -> bool {
        self.running.as_ref().is_none_or(|(_, thread)| thread.is_finished())
    }
}

fn copy(files: &dyn OrderedStore, path: &Path, options: &RowOptions, stop: &Receiver<()>) -> StorageResult<()> {
    remove(path)?;
    let is_cancelled = || stop.try_recv() == Err(TryRecvError::Disconnected);
    match files.begin_mirror(path, options, &is_cancelled) {
        Err(_) if is_cancelled() => return Ok(()),
        result => result?,
    }
    path.ancestors().take(2).try_for_each(disk::sync_dir)?;
    while !files.extend_mirror()? && stop.recv_timeout(STEP_PAUSE) == Err(RecvTimeoutError::Timeout) {}
    Ok(())
}

/// Abandons a copy. Errors are ignored, because the next copy or restart deletes any leftover directory.
fn abandon_copy(files: &dyn OrderedStore, path: &Path) {
    drop(files.end_mirror());
    drop(remove(path));
}

impl Drop for Shrinker {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.running.take() {
            drop(sender);
            drop(thread.join());
        }
        if let Some(path) = &self.path {
            abandon_copy(&*self.files, path);
        }
        PLANNED_BYTES.fetch_sub(self.planned_bytes, Relaxed);
    }
}

impl RowEngine {
    /// Returns whether [`advance_shrinking`](Self::advance_shrinking) has work to do, given `room_bytes` for a copy.
    pub(in crate::storage) fn is_due_for_shrinking(&self, room_bytes: u64) -> bool {
        let is_due = match &self.shrinker {
            Some(shrinker) => shrinker.has_ended(),
            None => {
                let file_bytes = self.files.stored_bytes();
                let row_bytes = self.row_bytes();
                let min_bytes = if self.is_idle() { IDLE_MIN_BYTES } else { REPLACE_MIN_BYTES };
                let has_halved = self.files.peak_row_bytes() >= min_bytes.max(2 * row_bytes);
                let is_sparse = file_bytes >= min_bytes.max(SPARSE_FACTOR * row_bytes);
                let fits = row_bytes + PLANNED_BYTES.load(Relaxed) <= room_bytes;
                (has_halved || is_sparse) && fits && !self.has_garbage()
            }
        };
        is_due && self.damage().is_none() && self.can_be_replaced()
    }

    /// Starts or finishes the copy of a file that has much unused space. Returns whether a copy is ready to replace the
    /// engine's directory, in which case the engine must not be written to again.
    pub(in crate::storage) fn advance_shrinking(
        &mut self,
        options: &RowOptions,
        room_bytes: u64,
    ) -> StorageResult<bool> {
        if !self.is_due_for_shrinking(room_bytes) {
            return Ok(false);
        }
        let Some(mut shrinker) = self.shrinker.take() else {
            let path = self.directory.with_extension("new");
            self.shrinker = Some(Shrinker::start(&self.files, path, options, self.row_bytes())?);
            return Ok(false);
        };
        self.flush_overlay()?;
        let is_complete = self.files.end_mirror()?;
        shrinker.path.take_if(|_| is_complete);
        Ok(is_complete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::rows::btree::BTreeStore;
    use crate::storage::rows::store::Rows;
    use crate::storage::rows::tests::{NOW, at, sync};
    use crate::storage::{Engine, Expiry};
    use crate::types::rng::Rng;

    fn all_rows(store: &dyn OrderedStore) -> Rows {
        let mut rows = Rows::new();
        let visit = &mut |row: &[u8], value: &[u8]| Ok(rows.insert(row.to_vec(), Some(value.to_vec())).is_none());
        store.view().unwrap().walk(&[0], &[0xff], false, visit).unwrap();
        rows
    }

    fn unsynced() -> RowOptions {
        RowOptions { durable: false, ..RowOptions::default() }
    }

    #[test]
    fn a_mirror_follows_the_commits_between_its_steps() {
        for has_checksums in [false, true] {
            let (dir, mut rng) = (tempfile::tempdir().unwrap(), Rng::new(1));
            let (store, path) = (BTreeStore::open(&dir.path().join("a"), &unsynced()).unwrap(), dir.path().join("b"));
            if has_checksums {
                store.add_checksums(0).unwrap();
            }
            let mut write = |count: u64| {
                let change = |_| {
                    let value = (rng.below(4) > 0).then(|| rng.next_u64().to_le_bytes().repeat(500));
                    (format!("E{}", rng.below(2000)).into_bytes(), value)
                };
                store.write(&(0..count).map(change).collect(), &[]).unwrap();
            };
            write(3000);
            assert!(store.begin_mirror(&path, &unsynced(), &|| true).is_err());
            assert!(store.damage().is_none() && !path.exists(), "a cancelled audit leaves nothing behind");
            store.begin_mirror(&path, &unsynced(), &|| false).unwrap();
            let mut steps = 1;
            while !store.extend_mirror().unwrap() {
                write(200);
                steps += 1;
            }
            write(200);
            assert!(steps >= 4 && store.end_mirror().unwrap(), "{steps} steps");
            let copy = BTreeStore::open(&path, &unsynced()).unwrap();
            assert!(all_rows(&copy) == all_rows(&store));
            assert_eq!(copy.lacks_checksums(), !has_checksums);

            store.begin_mirror(&dir.path().join("c"), &unsynced(), &|| false).unwrap();
            assert!(!store.extend_mirror().unwrap());
            store.add_checksums(100).unwrap();
            assert_eq!(store.extend_mirror().is_ok(), has_checksums, "a mirror cannot follow a conversion");
            assert!(!store.end_mirror().unwrap(), "it is incomplete");
        }
    }

    #[test]
    fn a_file_whose_rows_have_halved_is_replaced_with_the_writes_made_meanwhile() {
        let dir = tempfile::tempdir().unwrap();
        let (path, key) = (dir.path().join("btree"), |number: u64| format!("key{number}").into_bytes());
        let mut engine = RowEngine::open_btree_with(&path, &unsynced()).unwrap();
        for number in 0..240 {
            engine.set_string(at(&key(number)), &vec![7; 100_000], Expiry::Clear, NOW).unwrap();
        }
        engine.commit(1).unwrap();
        sync(&mut engine);
        assert!(!engine.is_due_for_shrinking(u64::MAX));
        (0..160).for_each(|number| assert!(engine.remove(at(&key(number)), NOW).unwrap()));
        engine.commit(2).unwrap();
        sync(&mut engine);
        assert!(engine.is_due_for_shrinking(u64::MAX) && !engine.is_due_for_shrinking(1 << 20));
        let mut index = 2;
        while !engine.advance_shrinking(&unsynced(), u64::MAX).unwrap() {
            index += 1;
            engine.set_string(at(&key(1000 + index)), b"new", Expiry::Clear, NOW).unwrap();
            engine.commit(index).unwrap();
            thread::sleep(STEP_PAUSE);
        }
        drop(engine);
        RowEngine::install_replacement(&path).unwrap();
        let engine = RowEngine::open_btree_with(&path, &unsynced()).unwrap();
        assert_eq!((engine.applied(), engine.len(crate::types::Db(0))), (Some(index), 80 + index - 2));
        assert!(engine.usage().disk_bytes < 10 << 20 && !engine.is_due_for_shrinking(u64::MAX));
    }
}
