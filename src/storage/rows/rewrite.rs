//! Copies a collection to a new version in bounded memory: all of it for COPY, or what a long trim leaves of it.
//!
//! A log entry's tombstones must stay in memory until the entry ends. Rows under a new version need not, because they
//! are unreachable until the key's row names that version. So the copy goes straight to the files, with a garbage row
//! that lets the sweep remove it after a crash. The entry itself only deletes that garbage row and replaces the key's
//! row. Clients cannot tell a copy from a deletion in place, so each replica chooses independently.

use std::io;
use std::ops::Range;

use super::counted_btree::{CountedBTree, NodeWriter};
use super::format::{Garbage, RowRange, STATE_ROW, Shape, StateRow, after_row, element_prefix, node_prefix};
use super::front::Front;
use super::known::Known;
use super::options::process_memory_bytes;
use super::overlay::Overlay;
use super::{BEHIND_POLL, RowEngine, read_state};
use crate::disk;
use crate::storage::{Address, Engine, StorageResult};
use crate::types::UnixMs;

/// Memory used by a tombstone with a short key, across the overlay, its batch and a memtable.
pub(super) const TOMBSTONE_BYTES: u64 = 256;
/// Removing at most this many elements is never worth a copy.
const REMOVED_MIN: u64 = 1 << 16;
/// A copy is preferred if the tombstones would take more bytes than the remaining items, or more than
/// 1/`MEMORY_DIVISOR` of process memory.
const MEMORY_DIVISOR: u64 = 8;
const SAMPLED_ITEMS: usize = 1024;
const STEP_BYTES: usize = 1 << 20;
/// COPY reads a smaller value whole.
const WHOLE_MAX_BYTES: usize = 4 << 20;
/// A copy is aborted when the disk has less free space than this.
const ROOM_MIN_BYTES: u64 = 64 << 20;

/// Called with the row key and value of an element; returns whether to keep it.
pub(super) type KeepElement<'s> = dyn Fn(&[u8], &[u8]) -> StorageResult<bool> + 's;

impl RowEngine {
    /// Returns whether to [`rewrite`](Self::rewrite) a tree instead of deleting `removed` items. `tombstone_bytes` maps
    /// an item's size to the memory that deleting it takes.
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

    /// Returns whether the disk has room to copy `item_bytes` of items. Allows four times that size, because a sorted
    /// set stores each member twice and the files add overhead.
    fn has_room_to_copy(&self, item_bytes: u64) -> bool {
        disk::free_bytes(&self.directory).is_none_or(|free| free >= 4 * item_bytes + ROOM_MIN_BYTES)
    }

    /// Returns whether a trim of the list or sorted set at a key takes bounded memory: it is small, or can be copied.
    pub(in crate::storage) fn removes_in_bounded_memory(&self, at: Address<'_>) -> bool {
        let Ok(Some(Known { collection: Some((_, len)), .. })) = self.known(at) else { return true };
        let bytes = || self.memory_usage(at, 1, UnixMs(i64::MIN)).ok().flatten().unwrap_or(0) as u64;
        len <= REMOVED_MIN || self.has_room_to_copy(bytes())
    }

    /// Copies a collection to a new version: the tree's items outside `removed`, and the element rows that `stays`
    /// accepts. The caller must then replace the key's row. Returns `None` if the disk is too full.
    pub(super) fn rewrite(
        &mut self,
        tree: &CountedBTree,
        removed: &[Range<u64>],
        stays: Option<&KeepElement<'_>>,
    ) -> StorageResult<Option<CountedBTree>> {
        if self.is_fork_or_view() {
            return self.rewrite_in_view(tree, removed, stays).map(Some);
        }
        self.write_version(|engine, version, rows| {
            let mut copy = tree.empty_under(version);
            engine.copy_rest((tree, removed, stays), &mut copy, rows).map(|()| copy)
        })
    }

    /// Copies the rows of a large value to a new version, and returns that. Returns `None` if the value must be copied
    /// whole: it is small, its rows refer to other rows, or the disk is too full.
    pub(super) fn copy_version(&mut self, at: Address<'_>, shape: Shape) -> StorageResult<Option<u64>> {
        let Some(Known { collection: Some((from, _)), times: None, big, .. }) = self.known(at)? else {
            return Ok(None);
        };
        // A copy of a compact collection may get another encoding.
        let is_plain =
            shape == Shape::Paged || (big && matches!(shape, Shape::Hash | Shape::List | Shape::Set | Shape::Zset));
        if !is_plain || self.is_fork() {
            return Ok(None);
        }
        let bytes = self.memory_usage(at, SAMPLED_ITEMS, UnixMs(i64::MIN))?.unwrap_or(0);
        if bytes <= WHOLE_MAX_BYTES {
            return Ok(None);
        }
        let stored_bytes = if shape == Shape::Paged { self.page_bytes(from)? } else { bytes };
        if !self.has_room_to_copy(stored_bytes as u64) {
            return Ok(None);
        }
        if self.is_fork_or_view() {
            // A view only measures memory, and never sweeps. So both keys can share their rows.
            return Ok(Some(from));
        }
        self.write_version(|engine, to, rows| {
            for prefix in [element_prefix, node_prefix] {
                engine.copy_rows((prefix(from), &prefix(to)), &|_, _| Ok(true), rows)?;
            }
            Ok(to)
        })
    }

    /// Lets `write` fill a new version in the files. Returns `None` if the disk is too full.
    fn write_version<T>(
        &mut self,
        write: impl FnOnce(&Self, u64, &mut Overlay) -> StorageResult<T>,
    ) -> StorageResult<Option<T>> {
        // Wait for the batch in flight, which would overwrite the state row with an older `next_version`.
        while self.has_running_batch() {
            std::thread::sleep(BEHIND_POLL);
        }
        let version = self.new_version();
        let (garbage, mut rows) = (Garbage::Collection(version), Overlay::default());
        let state = StateRow { next_version: self.next_version, ..read_state(&*self.files)?.0 };
        rows.put(STATE_ROW.to_vec(), state.encode());
        rows.put(garbage.row(), u64::MAX.to_be_bytes().to_vec());
        // Reset the sweep's starting point, so that it finds the garbage row if the copy is abandoned or rolled back.
        self.garbage = Front::default();
        self.file_bytes.take();
        match self.write_directly(&mut rows).and_then(|()| write(self, version, &mut rows)) {
            Ok(copy) => {
                self.forget_garbage(&garbage);
                Ok(Some(copy))
            }
            Err(error) if error.is_storage_full() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The variant of `rewrite` for a view, on which the leader runs a write only to measure its memory use. A real
    /// rewrite needs almost no memory, but a view cannot write its copy to the files. So if many items remain, this
    /// skips the removal and returns the tree unchanged.
    fn rewrite_in_view(
        &mut self,
        tree: &CountedBTree,
        removed: &[Range<u64>],
        stays: Option<&KeepElement<'_>>,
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
        (tree, removed, stays): (&CountedBTree, &[Range<u64>], Option<&KeepElement<'_>>),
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
        let prefixes = (element_prefix(tree.version()), &element_prefix(copy.version())[..]);
        stays.map_or(Ok(()), |stays| self.copy_rows(prefixes, stays, rows))
    }

    /// Copies rows to another prefix of the same length, in key order so that a B+ tree writes each page only once.
    fn copy_rows(
        &self,
        (from, prefix): (Vec<u8>, &[u8]),
        stays: &KeepElement<'_>,
        rows: &mut Overlay,
    ) -> StorageResult<()> {
        let mut rest = Some(RowRange::with_prefix(from));
        while let Some(range) = rest.take() {
            let full_bytes = rows.bytes() + STEP_BYTES;
            self.reads().walk(&range, &mut |row, value| {
                if stays(row, value)? {
                    rows.put([prefix, &row[prefix.len()..]].concat(), value.to_vec());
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
            // The store is locked, so wait only for memtable flushes, which bound memory use, and not for compactions.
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
