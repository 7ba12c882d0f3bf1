//! Removes much of a list or a sorted set in bounded memory, by copying the rest.
//!
//! The tombstones of an entry stay in memory until it ends. Rows under a new version need not: nobody reads them before the key's row
//! names that version. So the copy goes straight to the files, with a garbage row that lets the sweep remove it after a crash. The
//! entry then only deletes that row and replaces the key's. No reply shows the difference, so each replica decides for itself.

use std::io;
use std::ops::Range;

use super::counted_btree::{CountedBTree, NodeWriter};
use super::format::{Garbage, RowRange, STATE_ROW, StateRow, after_row, element_prefix};
use super::front::Front;
use super::known::Known;
use super::options::process_memory_bytes;
use super::overlay::Overlay;
use super::{BEHIND_POLL, RowEngine, read_state};
use crate::disk;
use crate::storage::{Address, Engine, StorageResult};
use crate::types::UnixMs;

/// The memory of a tombstone with a short key: in the overlay, in its batch and in a memtable.
pub(super) const TOMBSTONE_BYTES: u64 = 256;
/// A removal of up to so many elements is never worth a copy.
const REMOVED_MIN: u64 = 1 << 16;
/// The tombstones of one removal may take this part of the process's memory.
const MEMORY_DIVISOR: u64 = 8;
const SAMPLED_ITEMS: usize = 1024;
/// Bytes that are copied at a time.
const STEP_BYTES: usize = 1 << 20;
/// A copy ends when the disk has less room.
const ROOM_MIN_BYTES: u64 = 64 << 20;

/// Called with the row and the value of an element; returns whether it stays.
pub(super) type Stays<'s> = dyn Fn(&[u8], &[u8]) -> StorageResult<bool> + 's;

impl RowEngine {
    /// Whether to [`rewrite`](Self::rewrite) a tree instead of removing so many items. `tombstone_bytes` gives the memory that the
    /// removal takes for an item of some length.
    pub(super) fn is_worth_rewriting(
        &self,
        tree: &CountedBTree,
        removed: u64,
        tombstone_bytes: impl FnOnce(u64) -> u64,
    ) -> StorageResult<bool> {
        if removed <= REMOVED_MIN || self.is_fork() {
            return Ok(false);
        }
        let item_bytes = self.item_bytes(tree)?;
        let (memory_bytes, kept_bytes) = (removed * tombstone_bytes(item_bytes), (tree.len() - removed) * item_bytes);
        Ok(self.has_room_to_copy(kept_bytes) && memory_bytes > kept_bytes.min(process_memory_bytes() / MEMORY_DIVISOR))
    }

    /// A sorted set has each member twice, and files have slack.
    fn has_room_to_copy(&self, item_bytes: u64) -> bool {
        disk::free_bytes(&self.directory).is_none_or(|free| free >= 4 * item_bytes + ROOM_MIN_BYTES)
    }

    /// Whether any removal from the list or sorted set at a key takes bounded memory.
    pub(in crate::storage) fn removes_in_bounded_memory(&self, at: Address<'_>) -> bool {
        let Ok(Some(Known { collection: Some((_, len)), .. })) = self.known(at) else { return true };
        let bytes = || self.memory_usage(at, 1, UnixMs(i64::MIN)).ok().flatten().unwrap_or(0) as u64;
        len <= REMOVED_MIN || self.has_room_to_copy(bytes())
    }

    /// A copy of a tree without some ranges of items, and of the elements that stay. The key's row has to be replaced afterwards.
    /// `None` if the disk has no room for it.
    pub(super) fn rewrite(
        &mut self,
        tree: &CountedBTree,
        removed: &[Range<u64>],
        stays: Option<&Stays<'_>>,
    ) -> StorageResult<Option<CountedBTree>> {
        if self.is_fork_or_view() {
            return self.rewrite_in_view(tree, removed, stays).map(Some);
        }
        // The batch in flight has an older count of versions.
        while self.has_running_batch() {
            std::thread::sleep(BEHIND_POLL);
        }
        let mut copy = tree.empty_under(self.new_version());
        let (garbage, mut rows) = (Garbage::Collection(copy.version()), Overlay::default());
        let state = StateRow { next_version: self.next_version, ..read_state(&*self.files)?.0 };
        rows.put(STATE_ROW.to_vec(), state.encode());
        rows.put(garbage.row(), u64::MAX.to_be_bytes().to_vec());
        // The sweep must find that row if the copy is abandoned or rolled back.
        self.garbage = Front::default();
        self.file_bytes.take();
        match self.write_directly(&mut rows).and_then(|()| self.copy_rest((tree, removed, stays), &mut copy, &mut rows))
        {
            Ok(()) => {
                self.forget_garbage(&garbage);
                Ok(Some(copy))
            }
            Err(error) if error.is_storage_full() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// A view serves to measure the memory of writes, and the real copy takes none. So only a short rest is copied, and later commands
    /// find a long one untrimmed.
    fn rewrite_in_view(
        &mut self,
        tree: &CountedBTree,
        removed: &[Range<u64>],
        stays: Option<&Stays<'_>>,
    ) -> StorageResult<CountedBTree> {
        let kept = tree.len() - removed.iter().map(|range| range.end - range.start).sum::<u64>();
        if kept * self.item_bytes(tree)? > STEP_BYTES as u64 {
            return Ok(*tree);
        }
        let (mut copy, mut rows) = (tree.empty_under(self.new_version()), Overlay::default());
        self.copy_rest((tree, removed, stays), &mut copy, &mut rows)?;
        self.overlay.copy_from(&rows, &RowRange { start: vec![0], end: vec![0xff] });
        Ok(copy)
    }

    fn item_bytes(&self, tree: &CountedBTree) -> StorageResult<u64> {
        Ok((tree.sampled_bytes(&self.reads(), SAMPLED_ITEMS)? as u64).div_ceil(tree.len()))
    }

    fn copy_rest(
        &self,
        (tree, removed, stays): (&CountedBTree, &[Range<u64>], Option<&Stays<'_>>),
        copy: &mut CountedBTree,
        rows: &mut Overlay,
    ) -> StorageResult<()> {
        let (mut next, mut removed) = (0, removed.iter().peekable());
        while next < tree.len() {
            let (mut items, mut bytes) = (Vec::new(), 0);
            while next < tree.len() && bytes < STEP_BYTES {
                if let Some(range) = removed.next_if(|range| range.start == next) {
                    next = range.end;
                    continue;
                }
                let end = removed.peek().map_or(tree.len(), |range| range.start);
                tree.walk(&self.reads(), next, false, &mut |item| {
                    items.push(item.to_vec());
                    (next, bytes) = (next + 1, bytes + item.len() + size_of::<Vec<u8>>());
                    Ok(next < end && bytes < STEP_BYTES)
                })?;
            }
            copy.fill(&mut NodeWriter::new(rows, &*self.files), items.iter().map(Vec::as_slice))?;
            self.write_directly(rows)?;
        }
        stays.map_or(Ok(()), |stays| self.copy_elements((tree.version(), copy.version()), stays, rows))
    }

    /// In the order of the rows, so that a B+ tree writes each page once.
    fn copy_elements(&self, (from, to): (u64, u64), stays: &Stays<'_>, rows: &mut Overlay) -> StorageResult<()> {
        let prefix = element_prefix(to);
        let mut rest = Some(RowRange::with_prefix(element_prefix(from)));
        while let Some(range) = rest.take() {
            let full_bytes = rows.bytes() + STEP_BYTES;
            self.reads().walk(&range, &mut |row, value| {
                if stays(row, value)? {
                    rows.put([&prefix, &row[prefix.len()..]].concat(), value.to_vec());
                }
                rest = (rows.bytes() >= full_bytes).then(|| RowRange { start: after_row(row), end: range.end.clone() });
                Ok(rest.is_none())
            })?;
            self.write_directly(rows)?;
        }
        Ok(())
    }

    fn write_directly(&self, rows: &mut Overlay) -> StorageResult<()> {
        if self.is_fork_or_view() {
            return Ok(());
        }
        while self.has_room_to_copy(0) {
            // The store is locked, so this waits only as long as memory requires, and not for compactions.
            if !self.demand().has_full_memtables {
                return rows.flush(&*self.files);
            }
            std::thread::sleep(BEHIND_POLL);
        }
        Err(io::Error::from(io::ErrorKind::StorageFull).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::rows::tests::{NOW, at, sync};
    use crate::storage::{ListEngine, Object, ZsetEngine};

    const ITEMS: u64 = 100_000;
    const REMOVED: [Range<u64>; 2] = [10..50_000, 50_001..ITEMS - 3000];

    fn value(engine: &RowEngine, key: &[u8]) -> Object {
        engine.object(at(key), NOW).unwrap().unwrap().0
    }

    fn rows_after_sweep(engine: &mut RowEngine) -> [usize; 3] {
        while engine.sweep(10_000).unwrap() > 0 {}
        sync(engine);
        [b'E', b'N', b'G'].map(|tag| engine.rows_tagged(tag))
    }

    #[test]
    fn a_copy_counts_only_with_its_entry() {
        for open in [RowEngine::open_lsm, RowEngine::open_btree] {
            let dir = tempfile::tempdir().unwrap();
            let mut engine = open(dir.path()).unwrap();
            let name = |number: u64| format!("{number:040}").into_bytes();
            let score = |number: u64| if number < 5 { -0.0 } else { number as f64 };
            let list = |numbers: &mut dyn Iterator<Item = u64>| Object::List(numbers.map(name).collect());
            let zset = |numbers: &mut dyn Iterator<Item = u64>| {
                Object::Zset(numbers.map(|it| (name(it), score(it))).collect())
            };
            engine.put_object(at(b"list"), list(&mut (0..ITEMS)), None).unwrap();
            engine.put_object(at(b"zset"), zset(&mut (0..ITEMS)), None).unwrap();
            engine.commit(1).unwrap();
            let rows = rows_after_sweep(&mut engine);
            let remove = |engine: &mut RowEngine| {
                engine.list_remove(at(b"list"), &REMOVED, NOW).unwrap();
                engine.zset_remove_range(at(b"zset"), 10..ITEMS - 3000, false, NOW, &mut |_, _| {}).unwrap();
                assert!(engine.overlay.len() < 10, "no tombstones");
            };

            engine.set_savepoint(true);
            remove(&mut engine);
            engine.roll_back();
            engine.commit(2).unwrap();
            assert_eq!(rows_after_sweep(&mut engine), rows);

            remove(&mut engine);
            let drawn = engine.next_version;
            drop(engine);
            let mut engine = open(dir.path()).unwrap();
            assert_eq!((engine.applied(), engine.next_version), (Some(2), drawn));
            assert_eq!(rows_after_sweep(&mut engine), rows);
            assert!(value(&engine, b"list") == list(&mut (0..ITEMS)));

            remove(&mut engine);
            engine.commit(3).unwrap();
            let [elements, nodes, garbage] = rows_after_sweep(&mut engine);
            assert!((elements, garbage) == (3010, 0) && nodes < rows[1] / 20, "{elements} {nodes} {garbage}");
            let mut left = (0..ITEMS).filter(|number| !REMOVED.iter().any(|range| range.contains(number)));
            assert!(value(&engine, b"list") == list(&mut left));
            assert!(value(&engine, b"zset") == zset(&mut (0..10).chain(ITEMS - 3000..ITEMS)));
            assert!(
                engine.zset(at(b"zset"), NOW).unwrap().unwrap().score(&name(1)).unwrap().unwrap().is_sign_negative()
            );
        }
    }
}
