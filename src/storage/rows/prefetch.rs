//! Finds the rows that a command would have to read from disk, so that they can be prefetched without the store's lock.
//!
//! A probe follows a lookup through the key directory, the overlay and the caches, and stops at the first row that is
//! in none of them. Reading that row loads it into a cache. Commands never use the prefetched data directly, so errors
//! are ignored: the command's own read reports them.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use parking_lot::RwLock;

use super::RowEngine;
use super::counted_btree::{CountedBTree, NodeRows};
use super::extensions::{head_row, inline_head, page_row};
use super::format::{Meta, RowRange, Shape, element_body, element_row, elements_from, key_row, node_row};
use super::heads::Heads;
use super::lists::tree_of;
use super::overlay::Overlay;
use super::store::{DirectRead, OrderedStore, StoreView};
use super::strings::Pages;
use super::zset_view::{Head, decode_score, item};
use crate::storage::extension::decode_head;
use crate::storage::{Address, StorageError, StorageResult};
use crate::types::UnixMs;

/// Number of elements prefetched from the start of a hash or set.
const FIRST_ELEMENTS: usize = 128;
const QUICK_ROWS_MAX_BYTES: usize = 256 << 10;

/// The part of a value that a command reads, in addition to the key's row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValuePart<'a> {
    /// None: only the key's existence, type and expiry, which a key directory may know without the row.
    Attributes,
    /// No particular part. Only the key's row is prefetched, although the command may read a whole paged string.
    Key,
    /// A field of a hash, a member of a set or sorted set, or an item of an extension type.
    Member(&'a [u8]),
    /// A member of a sorted set, and the tree nodes needed for its rank.
    RankedMember(&'a [u8]),
    /// The first elements of a hash or set, both ends of a list or sorted set, or the head of an extension type. This
    /// covers the whole of a small collection.
    Ends,
    /// The byte of a string at this offset, or its last byte if the string is shorter.
    Byte(usize),
}

impl ValuePart<'_> {
    /// Returns whether a prefetch reads no more than the key's row.
    pub(crate) fn ends_at_key(self) -> bool {
        matches!(self, Self::Attributes | Self::Key)
    }
}

pub(super) type SharedFiles = Arc<RwLock<Option<Arc<dyn OrderedStore>>>>;

/// Gives background reads access to an engine's files. Dropping it waits for the running reads and turns later ones
/// into no-ops, so that the files close and the directory can be reopened immediately.
pub(super) struct Readable(SharedFiles);

impl Readable {
    pub(super) fn new(files: &Arc<dyn OrderedStore>) -> Self {
        Self(Arc::new(RwLock::new(Some(Arc::clone(files)))))
    }

    pub(super) fn share(&self) -> SharedFiles {
        Arc::clone(&self.0)
    }
}

impl Drop for Readable {
    fn drop(&mut self) {
        *self.0.write() = None;
    }
}

#[derive(PartialEq, Eq)]
enum Missing {
    Rows(Vec<Vec<u8>>),
    /// The row of a key, of which a stub would do.
    Attributes(Vec<u8>),
    FirstOf(RowRange),
}

/// A disk read that loads rows into the caches.
pub(crate) struct RowRead {
    files: SharedFiles,
    missing: Missing,
}

impl PartialEq for RowRead {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.files, &other.files) && self.missing == other.missing
    }
}

impl RowRead {
    /// Returns a read that does the same without a thread, if the store offers one.
    pub(crate) fn as_direct(&self) -> Option<DirectRead> {
        let Missing::Rows(rows) = &self.missing else { return None };
        let [row] = &rows[..] else { return None };
        self.files.try_read()?.as_ref()?.direct_read(row)
    }

    /// Performs the read, blocking on the disk. Needs no store lock, and may run concurrently with writes.
    pub(crate) fn run(&self) {
        let files = self.files.read();
        let Some(Ok(view)) = files.as_ref().map(|files| files.view()) else { return };
        let mut left = FIRST_ELEMENTS;
        let _ = match &self.missing {
            Missing::Rows(rows) => rows.iter().try_for_each(|row| view.get(row, &mut |_| {})),
            Missing::Attributes(row) => view.get_attributes(row, &mut |_| {}),
            Missing::FirstOf(range) => view.walk(&range.start, &range.end, false, &mut |_, _| {
                left -= 1;
                Ok(left > 0)
            }),
        };
    }
}

/// A reader that fails instead of waiting for the disk.
struct Probe<'a> {
    overlay: &'a Overlay,
    heads: &'a Heads,
    view: Box<dyn StoreView + 'a>,
    /// Only the key's row is looked up, and a stub will do.
    takes_stub: bool,
    missing: Cell<Option<Missing>>,
    /// Total size of the values found so far, plus the length of a paged string that the command may read whole.
    bytes: Cell<usize>,
}

impl Probe<'_> {
    fn miss(&self, missing: Missing) -> StorageError {
        self.missing.set(Some(missing));
        io::Error::from(io::ErrorKind::WouldBlock).into()
    }

    /// Calls `read` on a row in memory. An absent row or a needed disk read is an error, which ends the probe.
    fn get<T>(&self, row: Vec<u8>, read: impl FnOnce(&[u8]) -> StorageResult<T>) -> StorageResult<T> {
        let (mut read, mut result) = (Some(read), None);
        let mut found = |value: &[u8]| {
            self.bytes.update(|bytes| bytes + value.len());
            result = read.take().map(|read| read(value));
        };
        match self.overlay.get(&row) {
            Some(value) => value.into_iter().for_each(found),
            None if self.takes_stub && self.view.attributes_from_memory(&row, &mut found) => {}
            None if self.takes_stub => return Err(self.miss(Missing::Attributes(row))),
            None if self.view.get_from_memory(&row, &mut found) => {}
            None => {
                // Collect all missing rows: an item's pages are independent, so one `RowRead` can fetch them all.
                let mut rows = if let Some(Missing::Rows(rows)) = self.missing.take() { rows } else { Vec::new() };
                rows.push(row);
                return Err(self.miss(Missing::Rows(rows)));
            }
        }
        result.unwrap_or_else(|| Err(io::Error::from(io::ErrorKind::NotFound).into()))
    }

    fn follow(&self, meta: &Meta<'_>, part: ValuePart<'_>) -> StorageResult<()> {
        if meta.shape == Shape::Paged {
            let pages = Pages::of(meta)?;
            let ValuePart::Byte(offset) = part else {
                // The command may read all pages.
                self.bytes.update(|bytes| bytes + pages.len);
                return Ok(());
            };
            return self.get(pages.row_near(offset), |_| Ok(()));
        }
        if part.ends_at_key() || !meta.shape.is_collection() {
            return Ok(());
        }
        let (version, _) = meta.collection()?;
        match (meta.shape, part) {
            (Shape::Zset, ValuePart::RankedMember(name)) => {
                let score = self.get(element_row(version, name), |value| decode_score(element_body(name, value)?))?;
                Head::of(meta)?.tree.rank(self, &item(score, name)).map(drop)
            }
            (Shape::Hash | Shape::Set | Shape::Zset, ValuePart::Member(name)) => {
                self.get(element_row(version, name), |_| Ok(()))
            }
            (Shape::Hash | Shape::Set, ValuePart::Ends) => {
                let range = elements_from(version, 0);
                if self.view.begins_in_memory(&range) { Ok(()) } else { Err(self.miss(Missing::FirstOf(range))) }
            }
            (Shape::List, ValuePart::Ends) => self.follow_ends(&tree_of(meta)?),
            (Shape::Zset, ValuePart::Ends) => self.follow_ends(&Head::of(meta)?.tree),
            (Shape::Extension(id), _) => match (inline_head(meta), part) {
                (None, _) if self.heads.has(version) => Ok(()),
                (None, _) => self.get(head_row(version), |_| Ok(())),
                (Some(head), ValuePart::Member(item)) => {
                    // Ignore errors, so that the probe collects all pages that are not in memory.
                    let mut probe = |number| drop(self.get(page_row(version, number), |_| Ok(())));
                    decode_head(id, head).map(|head| head.visit_pages_of(item, &mut probe))
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }

    fn follow_ends(&self, tree: &CountedBTree) -> StorageResult<()> {
        [0, tree.len().saturating_sub(1)].into_iter().try_for_each(|index| tree.get(self, index, |_| ()).map(drop))
    }
}

impl NodeRows for Probe<'_> {
    fn with_node<T>(
        &self,
        tree: &CountedBTree,
        node: u64,
        read: impl FnOnce(&[u8]) -> StorageResult<T>,
    ) -> StorageResult<T> {
        self.get(node_row(tree.version(), node), read)
    }
}

impl RowEngine {
    /// Returns the first disk read that a lookup needs, if any. Further reads may be needed after it.
    pub(in crate::storage) fn missing_rows(&self, at: Address<'_>, part: ValuePart<'_>) -> Option<RowRead> {
        let missing = self.probe(at, part)?.missing.take()?;
        Some(RowRead { files: self.readable.share(), missing })
    }

    /// Returns the disk reads that a sweep of expired keys needs.
    pub(in crate::storage) fn missing_due_rows(&self, now: UnixMs, limit: usize) -> impl Iterator<Item = RowRead> {
        let due = self.due_keys(now, limit).unwrap_or_default();
        due.into_iter().filter_map(|(_, db, key)| self.missing_rows(Address::new(db, &key), ValuePart::Attributes))
    }

    /// Returns whether the rows of a lookup are all in memory and small in total.
    pub(in crate::storage) fn reads_quickly(&self, at: Address<'_>, part: ValuePart<'_>) -> bool {
        self.probe(at, part)
            .is_none_or(|probe| probe.missing.take().is_none() && probe.bytes.get() <= QUICK_ROWS_MAX_BYTES)
    }

    /// Returns `None` if the lookup reads no row of the files.
    fn probe(&self, at: Address<'_>, part: ValuePart<'_>) -> Option<Probe<'_>> {
        let row = key_row(self.order, self.databases.get(at.db)?.physical, at.slot, at.key);
        let takes_stub = part == ValuePart::Attributes;
        if takes_stub && self.files.known(&row).is_some() {
            return None;
        }
        let (view, (missing, bytes)) = (self.files.view().ok()?, Default::default());
        let probe = Probe { overlay: &self.overlay, heads: &self.heads, view, takes_stub, missing, bytes };
        let _ = probe.get(row, |value| probe.follow(&Meta::decode(value)?, part));
        Some(probe)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::rows::tests::{NOW, at, sync};
    use crate::storage::{Engine, Expiry};

    #[test]
    fn a_long_row_is_never_read_quickly() {
        for open in [RowEngine::open_lsm, RowEngine::open_btree] {
            let dir = tempfile::tempdir().unwrap();
            let mut engine = open(dir.path()).unwrap();
            engine.set_string(at(b"short"), b"v", Expiry::Clear, NOW).unwrap();
            engine.set_string(at(b"long"), &vec![0; 2 * QUICK_ROWS_MAX_BYTES], Expiry::Clear, NOW).unwrap();
            engine.commit(1).unwrap();
            assert!(engine.reads_quickly(at(b"short"), ValuePart::Key));
            assert!(!engine.reads_quickly(at(b"long"), ValuePart::Key));
            sync(&mut engine);
            assert!(!engine.reads_quickly(at(b"long"), ValuePart::Key));
        }
    }
}
