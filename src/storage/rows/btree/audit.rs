//! Checks that no page is referenced twice, and that the file contains every page in use.
//!
//! A corrupt page number can point to a stale copy of a page, whose rows have valid checksums. Only this check detects
//! that, by finding the same page on the free list. It reads the branch pages and the free list, about one percent of
//! the file. It does not read the leaves that hold rows, so their overflow pages are not checked.

use super::header::{Header, Root};
use super::page::{Fault, META_PAGES, Page, Pages, u64_at};
use super::read_ahead::Window;

const WORD_BYTES: usize = size_of::<u64>();

struct Audit<'p> {
    pages: &'p Pages,
    header: &'p Header,
    is_cancelled: &'p dyn Fn() -> bool,
    /// A bitmap of the pages seen so far.
    claimed: Vec<u64>,
    /// The key of the last free list record seen.
    last_transaction: u64,
}

/// Checks the free list, the rows' branch pages, and their leaves' page numbers. Returns early once `is_cancelled` is
/// true, which must then stay true.
pub(super) fn audit(pages: &Pages, header: &Header, is_cancelled: &dyn Fn() -> bool) -> Result<(), Fault> {
    let truncated = |page| Fault { page, what: "is missing: the file is truncated" };
    // `last_page` may lie beyond the end of the file, because LMDB does not write trailing pages that are already free.
    // The free list needs one word for each such page, so the file's size bounds their number.
    if header.last_page + 1 - pages.count > pages.count * (pages.page_bytes / WORD_BYTES) as u64 {
        return Err(truncated(pages.count));
    }
    let claimed = vec![0; header.last_page as usize / 64 + 1];
    let mut audit = Audit { pages, header, is_cancelled, claimed, last_transaction: 0 };
    audit.tree(header.free_list, true)?;
    if is_cancelled() {
        return Ok(());
    }
    if let Some(page) = (pages.count..=header.last_page).find(|&page| !audit.is_claimed(page)) {
        return Err(truncated(page));
    }
    audit.tree(header.rows, false)
}

impl Audit<'_> {
    fn is_claimed(&self, page: u64) -> bool {
        self.claimed[page as usize / 64] & 1 << (page % 64) != 0
    }

    fn claim(&mut self, page: u64) -> Result<(), Fault> {
        if !(META_PAGES..=self.header.last_page).contains(&page) {
            return Err(Fault { page, what: "is referenced but was never allocated" });
        }
        if self.is_claimed(page) {
            return Err(Fault { page, what: "is referenced twice" });
        }
        self.claimed[page as usize / 64] |= 1 << (page % 64);
        Ok(())
    }

    fn tree(&mut self, Root { page, depth }: Root, is_free_list: bool) -> Result<(), Fault> {
        if depth == 0 {
            return Ok(());
        }
        self.claim(page)?;
        if (depth == 1 && !is_free_list) || (self.is_cancelled)() {
            return Ok(());
        }
        let page = self.pages.page(page, depth == 1)?;
        // The free list's keys are native-endian integers, which do not sort bytewise.
        page.check(!is_free_list)?;
        if page.is_leaf {
            return self.free_pages(&page);
        }
        let mut ahead = Window::default();
        (0..page.len).try_for_each(|at| {
            if depth > 2 || is_free_list {
                ahead.advance(self.pages, (page, at), true, |node| Some(node.child()..node.child() + 1));
            }
            self.tree(Root { page: page.node(at)?.child(), depth: depth - 1 }, is_free_list)
        })
    }

    /// Claims the pages in a leaf of the free list. Each record maps `transaction u64` to `count u64 | page u64 *`.
    fn free_pages(&mut self, leaf: &Page<'_>) -> Result<(), Fault> {
        let invalid = leaf.fault("has an invalid record of the free list");
        for at in 0..leaf.len {
            let node = leaf.node(at)?;
            let transaction = u64::from_ne_bytes(node.key.try_into().map_err(|_| invalid)?);
            if transaction <= self.last_transaction || transaction > self.header.transaction {
                return Err(invalid);
            }
            self.last_transaction = transaction;
            let pages = self.pages;
            let list = pages.value(&node)?;
            if let Some(first) = node.overflow() {
                let count = pages.overflow_pages(first)?;
                if count < pages.pages_for(&node) {
                    return Err(invalid);
                }
                (first..first + count).try_for_each(|page| self.claim(page))?;
            }
            if list.len() < WORD_BYTES || u64_at(list, 0) >= (list.len() / WORD_BYTES) as u64 {
                return Err(invalid);
            }
            (1..=u64_at(list, 0) as usize).try_for_each(|word| self.claim(u64_at(list, word * WORD_BYTES)))?;
        }
        Ok(())
    }
}
