//! Values of extension types as rows. A value has a head and numbered pages (see `types::extension`). It is stored as a
//! collection whose elements are the pages and, if it is long, the head.

use super::RowEngine;
use super::format::{
    COLLECTION_BYTES, Meta, Shape, collection_body, corrupt, decode_element, element_row, elements_from,
};
use super::known::{Known, expires_at};
use super::overlay::Merged;
use crate::storage::extension::{
    EditExtension, ExtensionEngine, ExtensionObject, ExtensionView, Pages, PagesMut, decode_head, page_number,
};
use crate::storage::{Address, Expiry, StorageError, StorageResult};
use crate::types::UnixMs;
use crate::types::extension::{AnyHead, ExtensionId, Head};

/// A head longer than this gets its own row, so that SCAN, TYPE, EXPIRE and RENAME do not read it.
const INLINE_HEAD_MAX_BYTES: usize = 4096;

pub(super) fn head_row(version: u64) -> Vec<u8> {
    element_row(version, b"")
}

pub(super) fn page_row(version: u64, number: u32) -> Vec<u8> {
    element_row(version, &number.to_be_bytes())
}

/// Returns the head that is stored in the key's row, or `None` if the head has its own row.
pub(super) fn inline_head<'r>(meta: &Meta<'r>) -> Option<&'r [u8]> {
    meta.body.get(COLLECTION_BYTES..).filter(|head| !head.is_empty())
}

#[derive(Clone, Copy)]
struct Layout {
    version: u64,
    pages: u64,
    has_head_row: bool,
}

struct RowValue<'a> {
    reads: Merged<'a>,
    known: Known,
    layout: Layout,
    head: Head,
}

fn read_row(reads: &Merged<'_>, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<Option<()>> {
    reads.get_with(row, |page| {
        found(page);
        Ok(())
    })
}

impl Pages for RowValue<'_> {
    fn read(&self, number: u32, found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        read_row(&self.reads, &page_row(self.layout.version, number), found).map(drop)
    }
}

impl ExtensionView for RowValue<'_> {
    fn head(&self) -> &dyn AnyHead {
        &*self.head
    }

    fn page_count(&self) -> u64 {
        self.layout.pages
    }

    fn for_each_page(&self, visit: &mut dyn FnMut(u32, &[u8]) -> bool) -> StorageResult<()> {
        if self.layout.pages == 0 {
            return Ok(());
        }
        self.reads.walk(&elements_from(self.layout.version, 0), &mut |row, value| {
            let (_, name, page) = decode_element(row, value)?;
            Ok(name.is_empty() || visit(page_number(name)?, page))
        })
    }
}

struct RowEdit<'a> {
    engine: &'a mut RowEngine,
    layout: Layout,
}

impl Pages for RowEdit<'_> {
    fn read(&self, number: u32, found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        read_row(&self.engine.reads(), &page_row(self.layout.version, number), found).map(drop)
    }
}

impl PagesMut for RowEdit<'_> {
    fn edit(&mut self, number: u32, edit: &mut dyn FnMut(&mut Vec<u8>)) -> StorageResult<()> {
        let (row, mut page) = (page_row(self.layout.version, number), Vec::new());
        let is_new = read_row(&self.engine.reads(), &row, &mut |old| page = old.to_vec())?.is_none();
        edit(&mut page);
        self.put_page(row, page, is_new)
    }
}

impl RowEdit<'_> {
    fn put_page(&mut self, row: Vec<u8>, page: Vec<u8>, is_new: bool) -> StorageResult<()> {
        self.layout.pages += u64::from(is_new);
        self.engine.overlay.put(row, page);
        self.engine.entry_open = true;
        Ok(())
    }

    /// Writes the head and the key's row.
    fn finish(self, at: Address<'_>, old: Option<Known>, head: &Head, expires_at: Option<UnixMs>) -> StorageResult<()> {
        let (Layout { version, pages, has_head_row }, bytes) = (self.layout, head.encoded());
        let is_inline = (1..=INLINE_HEAD_MAX_BYTES).contains(&bytes.len());
        let counts = collection_body(version, pages + u64::from(!is_inline));
        let body = [&counts[..], if is_inline { &bytes } else { &[] }].concat();
        if !is_inline {
            self.engine.overlay.put(head_row(version), bytes);
        } else if has_head_row {
            self.engine.overlay.remove(head_row(version));
        }
        let meta = Meta { expires_at, ..Meta::new(Shape::Extension(head.identity().id), at.key, &body) };
        self.engine.replace(at, old, Some(&meta))
    }
}

impl RowEngine {
    /// Encodes the edited heads into the overlay. Must be called before the overlay is written or all rows are copied.
    pub(super) fn encode_heads(&mut self) {
        self.heads.write(|version, bytes| self.overlay.put(head_row(version), bytes));
    }

    fn extension_value(&self, at: Address<'_>, id: ExtensionId, now: UnixMs) -> StorageResult<Option<RowValue<'_>>> {
        let reads = self.reads();
        let found = self.read_collection(&reads, at, now, |meta| {
            if meta.shape != Shape::Extension(id) {
                return Err(StorageError::WrongType);
            }
            let head = inline_head(meta).map(|bytes| decode_head(id, bytes)).transpose()?;
            Ok((Known::of(meta)?, meta.collection()?, head))
        })?;
        let Some((known, (version, rows), mut head)) = found else { return Ok(None) };
        let has_head_row = head.is_none();
        head = head.or_else(|| self.heads.get(version));
        if head.is_none() {
            head = reads.get_with(&head_row(version), |bytes| decode_head(id, bytes))?;
            head.iter().filter(|_| rows == 1).for_each(|head| self.heads.offer(version, head));
        }
        let head = head.ok_or_else(|| corrupt("head row", b""))?;
        let layout = Layout { version, pages: rows.saturating_sub(has_head_row.into()), has_head_row };
        Ok(Some(RowValue { reads, known, layout, head }))
    }
}

impl ExtensionEngine for RowEngine {
    fn extension(
        &self,
        at: Address<'_>,
        id: ExtensionId,
        now: UnixMs,
    ) -> StorageResult<Option<Box<dyn ExtensionView + '_>>> {
        Ok(self.extension_value(at, id, now)?.map(|value| Box::new(value) as Box<dyn ExtensionView>))
    }

    fn edit_extension(
        &mut self,
        at: Address<'_>,
        id: ExtensionId,
        now: UnixMs,
        edit: &mut EditExtension<'_>,
    ) -> StorageResult<()> {
        let Some(RowValue { known, layout, mut head, .. }) = self.extension_value(at, id, now)? else { return Ok(()) };
        let mut rows = RowEdit { engine: self, layout };
        let to_write = if rows.engine.heads.has(layout.version) {
            // Drop this clone first: it shares containers with the cached head, so the edit would have to copy them.
            drop(head);
            let mut heads = std::mem::take(&mut rows.engine.heads);
            rows.engine.entry_open = true;
            let left = heads.edit(layout.version, &mut |head| edit(head, &mut rows));
            rows.engine.heads = heads;
            assert_eq!(rows.layout.pages, 0, "a type with large heads has no pages");
            left
        } else {
            edit(&mut *head, &mut rows).then_some(head)
        };
        to_write.map_or(Ok(()), |head| rows.finish(at, Some(known), &head, known.expires_at))
    }

    fn put_extension(
        &mut self,
        at: Address<'_>,
        object: ExtensionObject,
        expiry: Expiry,
        now: UnixMs,
    ) -> StorageResult<()> {
        let (old, version) = (self.known(at)?, self.new_version());
        let mut rows = RowEdit { engine: self, layout: Layout { version, pages: 0, has_head_row: false } };
        for (number, page) in object.pages {
            rows.put_page(page_row(version, number), page, true)?;
        }
        rows.finish(at, old, &object.head, expires_at(old, expiry, now))
    }
}
