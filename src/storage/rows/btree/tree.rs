//! One committed version of the tree. Rows with a checksum are verified before they are returned.

use std::fmt::Display;
use std::fs::File;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::Change;
use super::audit::audit;
use super::checksum::{self, Coverage, FIRST_ROW, MARKER_ROW};
use super::cursor::Cursor;
use super::header::Header;
use super::map::FileMap;
use super::page::{Fault, META_PAGES, Node, Page, Pages};
use super::read_ahead::ReadAhead;
use crate::storage::rows::damage::DamageReport;
use crate::storage::rows::store::VisitRow;
use crate::storage::{StorageError, StorageResult};

/// Minimum size of a map, so that a small file is not remapped each time it grows.
const MAP_MIN_BYTES: usize = 16 << 20;
/// Number of leaves on each side with which LMDB may merge an underfull leaf.
const MERGED_LEAVES: usize = 2;
/// If a value of at least this many pages is not in the page cache, all its pages are requested at once.
const LONG_VALUE_PAGES: u64 = 4;
const CHECKSUM_MISMATCH: &str = "has a row that does not match its checksum";

/// The path of a tree's file for error messages, and where to report corruption.
#[derive(Clone)]
pub(super) struct Origin {
    pub(super) path: Arc<Path>,
    pub(super) report: DamageReport,
}

impl Origin {
    #[cold]
    pub(super) fn damaged(&self, what: impl Display) -> StorageError {
        let error = StorageError::Corrupt { what: "B+ tree file", detail: format!("{}: {what}", self.path.display()) };
        self.report.note(&error);
        error
    }
}

pub(super) struct Tree {
    origin: Origin,
    header: Header,
    pages: Pages,
    pub(super) coverage: Coverage,
}

impl Tree {
    /// Loads and audits the last commit of a newly opened file.
    pub(super) fn open(file: &File, origin: Origin) -> StorageResult<Self> {
        let tree = Self::load(file, origin, None)?;
        tree.audit()?;
        tree.with_coverage()
    }

    /// Loads the commit that follows this one.
    pub(super) fn reload(&self, file: &File) -> StorageResult<Self> {
        let tree = Self::load(file, self.origin.clone(), Some(&self.pages.map))?;
        if self.coverage == Coverage::All { Ok(Self { coverage: Coverage::All, ..tree }) } else { tree.with_coverage() }
    }

    fn load(file: &File, origin: Origin, map: Option<&Arc<FileMap>>) -> StorageResult<Self> {
        let header = Header::read(file)?.map_err(|fault| origin.damaged(fault))?;
        let count = (file.metadata()?.len() / header.page_bytes as u64).min(header.last_page + 1);
        if count < META_PAGES {
            return Err(origin.damaged("the file is truncated"));
        }
        let bytes = count as usize * header.page_bytes;
        let map = match map.filter(|map| map.capacity() >= bytes) {
            Some(map) => Arc::clone(map),
            // Leave room to grow, but fall back to the exact size if address space is limited.
            None => {
                Arc::new(FileMap::new(file, (bytes * 4).max(MAP_MIN_BYTES)).or_else(|_| FileMap::new(file, bytes))?)
            }
        };
        Ok(Self {
            origin,
            header,
            pages: Pages { map, page_bytes: header.page_bytes, count },
            coverage: Coverage::None,
        })
    }

    /// Reads the marker row, which sorts first and says which rows have a checksum. Fails if corruption seems to have
    /// hidden the marker, since checksums would then be returned as part of the values.
    fn with_coverage(self) -> StorageResult<Self> {
        let mut first = Vec::new();
        self.walk_all(&[], &[0xff], false, &mut |row, stored| {
            let marker = checksum::verified(MARKER_ROW, stored).map(<[u8]>::to_vec);
            first.push((row == MARKER_ROW, marker, row < FIRST_ROW || checksum::is_key_intact(row, stored)));
            Ok(first.len() < 2)
        })?;
        match first.first() {
            Some((true, Some(marker), _)) => Ok(Self { coverage: Coverage::of_marker(marker)?, ..self }),
            _ if first.iter().any(|(_, marker, is_checksummed)| marker.is_some() || *is_checksummed) => {
                Err(self.origin.damaged("the row that describes the checksums is damaged"))
            }
            _ => Ok(self),
        }
    }

    pub(super) fn page_bytes(&self) -> usize {
        self.header.page_bytes
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.header.row_pages.saturating_mul(self.header.page_bytes as u64)
    }

    /// Returns the row count from the meta page. The count is not verified, so use it only for estimates.
    pub(super) fn row_count(&self) -> u64 {
        self.header.row_count
    }

    /// Converts a fault to an error that names the file. Also fails once the map has raised a SIGBUS, because
    /// unreadable pages then read as zeros.
    #[inline]
    fn checked<T>(&self, result: Result<T, Fault>) -> StorageResult<T> {
        if self.pages.map.has_faulted() {
            return Err(self.origin.damaged("the file is truncated, or the disk cannot read it"));
        }
        result.map_err(|fault| self.origin.damaged(fault))
    }

    pub(super) fn audit(&self) -> StorageResult<()> {
        self.audit_until(&|| false)
    }

    /// Like `audit`, but returns an error without reporting corruption once `is_cancelled` is true.
    pub(super) fn audit_until(&self, is_cancelled: &dyn Fn() -> bool) -> StorageResult<()> {
        self.checked(audit(&self.pages, &self.header, is_cancelled))?;
        if is_cancelled() { Err(std::io::Error::from(std::io::ErrorKind::Interrupted).into()) } else { Ok(()) }
    }

    /// Checks that this is still the file's last commit, and that the file has not been truncated.
    pub(super) fn check_file(&self, file: &File) -> StorageResult<()> {
        if file.metadata()?.len() < self.pages.count * self.header.page_bytes as u64 {
            return Err(self.origin.damaged("the file is truncated"));
        }
        if self.checked(Header::read(file)?)? != self.header {
            return Err(self.origin.damaged("a meta page has changed"));
        }
        Ok(())
    }

    #[inline]
    fn stored<'t>(&'t self, node: &Node<'t>) -> Result<&'t [u8], Fault> {
        // Verify the page count in the overflow page's header, because LMDB uses it to free the pages.
        if let Some(page) = node.overflow()
            && self.pages.overflow_pages(page)? != self.pages.pages_for(node)
        {
            return Err(Fault { page, what: "has an invalid header" });
        }
        self.pages.value(node)
    }

    #[inline]
    fn value<'t>(&'t self, leaf: &Page<'t>, node: &Node<'t>) -> Result<&'t [u8], Fault> {
        let stored = self.stored(node)?;
        if let Some(first) = node.overflow() {
            self.request_value(first..first + self.pages.pages_for(node));
        }
        if !self.coverage.covers(node.key) {
            return Ok(stored);
        }
        checksum::verified(node.key, stored).ok_or(leaf.fault(CHECKSUM_MISMATCH))
    }

    fn request_value(&self, pages: Range<u64>) {
        // Probe the second-to-last page: verifying the row's key may have loaded the first and the last.
        if pages.end - pages.start >= LONG_VALUE_PAGES && !self.pages.is_in_memory(pages.end - 2) {
            self.pages.will_need(pages);
        }
    }

    fn verify_key<'t>(&'t self, leaf: &Page<'t>, node: &Node<'t>) -> Result<(), Fault> {
        if self.coverage.covers(node.key) && !checksum::is_key_intact(node.key, self.stored(node)?) {
            return Err(leaf.fault(CHECKSUM_MISMATCH));
        }
        Ok(())
    }

    #[inline]
    fn find(&self, row: &[u8]) -> Result<Option<&[u8]>, Fault> {
        let Some(mut cursor) = Cursor::new(&self.pages, self.header.rows)? else { return Ok(None) };
        match cursor.seek(row)? {
            Some(node) => self.value(&cursor.position().0, &node).map(Some),
            None => cursor.check_gap(row, |leaf, node| self.verify_key(leaf, node)).map(|()| None),
        }
    }

    pub(super) fn get(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        self.checked(self.find(row).map(|value| value.into_iter().for_each(found)))
    }

    /// Like [`get`](Self::get), but returns false if it finds a needed page not in memory. Does not report corruption.
    pub(super) fn get_from_memory(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> bool {
        let (pages, root) = (&self.pages, self.header.rows);
        let mut descend = || {
            let mut number = root.page;
            for level in 1..=root.depth {
                // Check only the lowest two levels: each check is a system call, and upper pages stay cached.
                if level + 1 >= root.depth && !pages.is_in_memory(number) {
                    return Ok(false);
                }
                let page = pages.page(number, level == root.depth)?;
                let (at, is_equal) = page.search(row)?;
                if !page.is_leaf {
                    number = page.node(at)?.child();
                } else if is_equal {
                    let node = page.node(at)?;
                    let ends = node.overflow().map(|first| [first, first.saturating_add(pages.pages_for(&node) - 1)]);
                    if !ends.into_iter().flatten().all(|number| pages.is_in_memory(number)) {
                        return Ok(false);
                    }
                    found(self.value(&page, &node)?);
                }
            }
            Ok::<_, Fault>(true)
        };
        descend().unwrap_or(true)
    }

    /// Visits the engine's rows from `start` (inclusive) to `end` (exclusive).
    pub(super) fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        self.walk_all(start.max(FIRST_ROW), end, reverse, visit)
    }

    fn walk_all(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        let Some(mut cursor) = self.checked(Cursor::new(&self.pages, self.header.rows))? else { return Ok(()) };
        let mut next = self.checked(self.first_of_walk(&mut cursor, if reverse { end } else { start }, reverse))?;
        let mut ahead: Option<ReadAhead> = None;
        while let Some(node) = next {
            let leaf = cursor.position().0;
            if node.key < start || node.key >= end {
                // Verify the key that ends the scan: it may lie outside the range only because it is corrupt.
                return self.checked(self.verify_key(&leaf, &node));
            }
            match &mut ahead {
                Some(ahead) => ahead.advance(&self.pages, &cursor, &node, !reverse),
                None => ahead = Some(ReadAhead::default()),
            }
            if !visit(node.key, self.checked(self.value(&leaf, &node))?)? {
                break;
            }
            next = self.checked(cursor.step(!reverse))?;
        }
        self.checked(Ok(()))
    }

    fn first_of_walk<'t>(
        &'t self,
        cursor: &mut Cursor<'t>,
        from: &[u8],
        reverse: bool,
    ) -> Result<Option<Node<'t>>, Fault> {
        let found = cursor.seek(from)?;
        cursor.check_leaf()?;
        let (leaf, at) = cursor.position();
        match found {
            Some(node) => self.verify_key(&leaf, &node)?,
            None => cursor.check_gap(from, |leaf, node| self.verify_key(leaf, node))?,
        }
        if reverse || at == leaf.len { cursor.step(!reverse) } else { leaf.node(at).map(Some) }
    }

    /// Checks the pages that LMDB will read to write these rows. Corruption there could crash LMDB or misplace a row.
    pub(super) fn check_before_writing(&self, rows: &[Change<'_>]) -> StorageResult<()> {
        self.checked(self.check_paths(rows))
    }

    fn check_paths(&self, rows: &[Change<'_>]) -> Result<(), Fault> {
        let Some(mut cursor) = Cursor::new(&self.pages, self.header.rows)? else { return Ok(()) };
        // The current leaf, a lower bound for its used bytes after the writes, and whether its neighbours were checked.
        let (mut current, mut kept_bytes, mut has_neighbours) = (0, 0, false);
        for &(row, value) in rows {
            let found = cursor.seek(row)?;
            cursor.check_path()?;
            let leaf = cursor.position().0;
            if leaf.number != current {
                (current, kept_bytes, has_neighbours) = (leaf.number, leaf.used_bytes(), false);
            }
            // Writing over or next to a row with a corrupt key would hide that the row's real key is missing.
            let Some(node) = found else {
                cursor.check_gap(row, |leaf, node| self.verify_key(leaf, node))?;
                continue;
            };
            self.stored(&node)?;
            self.verify_key(&leaf, &node)?;
            kept_bytes -= node.stored_bytes();
            // LMDB rebalances a leaf if a deletion leaves it less than a quarter full.
            if value.is_none() && kept_bytes <= self.header.page_bytes / 4 && !has_neighbours {
                has_neighbours = true;
                Self::check_neighbours(&cursor)?;
            }
        }
        Ok(())
    }

    fn check_neighbours(cursor: &Cursor<'_>) -> Result<(), Fault> {
        for forward in [false, true] {
            let mut neighbour = cursor.clone();
            for _ in 0..MERGED_LEAVES {
                neighbour.cross(forward)?;
            }
        }
        Ok(())
    }
}
