//! An in-memory value of an extension type. Its pages are stored, and shared with snapshots, like hash fields.

use super::allocation::allocated_bytes;
use super::fields::LargeHash;
use super::record::Record;
use super::sharing::{Keep, Live};
use crate::storage::StorageResult;
use crate::storage::extension::{ExtensionObject, ExtensionView, Pages, page_number};
use crate::types::compaction::{Compaction, DONE, Step};
use crate::types::extension::{AnyHead, Head};

/// Size of the allocation through which snapshots share a head.
const HEAD_OVERHEAD_BYTES: usize = 48;

impl Keep for Head {
    fn keep(&self) -> usize {
        allocated_bytes(size_of_val(&**self)) + self.resident_bytes()
    }
}

/// A value's pages by number. Allocated with the first page.
#[derive(Clone, Default)]
pub(super) struct PageTable(pub(super) Option<Box<LargeHash>>);

impl PageTable {
    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |hash| hash.len())
    }

    pub(super) fn get(&self, number: u32) -> Option<&[u8]> {
        Some(self.0.as_ref()?.record(&number.to_be_bytes())?.payload_bytes())
    }

    pub(super) fn fields_mut(&mut self) -> &mut LargeHash {
        self.0.get_or_insert_with(|| Box::new(LargeHash::with_capacity(1)))
    }
}

#[derive(Clone)]
pub(super) struct ExtensionValue {
    pub(super) head: Live<Head>,
    pub(super) pages: PageTable,
}

impl ExtensionValue {
    pub(super) fn new(object: ExtensionObject) -> Self {
        let mut pages = PageTable::default();
        for (number, page) in object.pages {
            pages.fields_mut().load_field(&number.to_be_bytes(), &page, None);
        }
        Self { head: Live::new(object.head), pages }
    }

    /// Returns the size of the head's own allocation. It counts as overhead instead of data, so that data that fit its
    /// memory limit in release 0.6.0 still fits.
    pub(super) fn uncounted_bytes(&self) -> usize {
        allocated_bytes(size_of_val(&**self.head))
    }

    /// Returns the approximate size, excluding `uncounted_bytes`.
    pub(super) fn bytes(&self) -> usize {
        let pages = self.pages.0.as_ref().filter(|hash| hash.len() > 0);
        let page_bytes = pages.map_or(0, |hash| allocated_bytes(size_of::<LargeHash>()) + hash.bytes());
        HEAD_OVERHEAD_BYTES + self.head.resident_bytes() + page_bytes
    }

    pub(super) fn compact(&mut self, compaction: &mut Compaction) -> Step {
        compaction.each(2, |compaction, part| {
            if part == 1 {
                return self.pages.0.as_mut().map_or(DONE, |pages| pages.compact(compaction));
            }
            let Some(head) = self.head.compact(compaction) else { return DONE };
            if compaction.must_move((&raw const **head).cast::<u8>(), size_of_val(&**head)) {
                *head = head.cloned();
            }
            head.compact_parts(compaction)
        })
    }
}

impl Pages for &ExtensionValue {
    fn read(&self, number: u32, found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        self.pages.get(number).into_iter().for_each(found);
        Ok(())
    }
}

impl ExtensionView for &ExtensionValue {
    fn head(&self) -> &dyn AnyHead {
        &**self.head
    }

    fn page_count(&self) -> u64 {
        self.pages.len() as u64
    }

    fn for_each_page(&self, visit: &mut dyn FnMut(u32, &[u8]) -> bool) -> StorageResult<()> {
        for record in self.pages.0.iter().flat_map(|hash| hash.records().iter()).map(Record::of) {
            if !visit(page_number(record.key())?, record.payload_bytes()) {
                break;
            }
        }
        Ok(())
    }
}
