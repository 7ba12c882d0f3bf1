//! LMDB's two meta pages, read and validated before LMDB sees them.
//!
//! ```text
//! offset
//!   0  page header, see `page`
//!  16  magic u32 | version u32 | address u64 | map size u64
//!  40  free list: page size u32 | flags u16 | depth u16 | four counters u64 | root u64
//!  88  rows:      unused u32    | flags u16 | depth u16 | four counters u64 | root u64
//! 136  last page u64 | transaction u64
//! ```
//!
//! Transaction `n` writes meta page `n % 2`, and the page with the higher transaction is current.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::page::{Fault, META_PAGES, u16_at, u32_at, u64_at};

const META_BYTES: usize = 152;
const META_FLAG: u16 = 0x08;
const MAGIC: u32 = 0xBEEF_C0DE;
const VERSION: u32 = 1;
const FREE_LIST_AT: usize = 40;
const ROWS_AT: usize = 88;
/// LMDB's `MDB_INTEGERKEY`: the free list is keyed by transaction number.
const FREE_LIST_FLAGS: u16 = 0x08;
/// The size of LMDB's cursor stack.
const DEPTH_MAX: usize = 32;
const NO_PAGE: u64 = u64::MAX;

/// The root page and depth of a tree. An empty tree has depth 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Root {
    pub(super) page: u64,
    pub(super) depth: usize,
}

impl Root {
    fn parse(bytes: &[u8], flags: u16) -> Option<Self> {
        let root = Self { page: u64_at(bytes, 40), depth: usize::from(u16_at(bytes, 6)) };
        (u16_at(bytes, 4) == flags && root.depth <= DEPTH_MAX && (root.depth == 0) == (root.page == NO_PAGE))
            .then_some(root)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) page_bytes: usize,
    pub(super) free_list: Root,
    pub(super) rows: Root,
    /// The number of branch, leaf and overflow pages that hold rows. Not verified, so use it only for estimates.
    pub(super) row_pages: u64,
    pub(super) row_count: u64,
    pub(super) last_page: u64,
    pub(super) transaction: u64,
}

impl Header {
    /// Reads the current meta page. The outer error is an I/O error, the inner one is corruption.
    pub(super) fn read(file: &File) -> io::Result<Result<Self, Fault>> {
        let Some(first) = Self::read_page(file, 0, 0)? else { return Ok(Err(invalid(0))) };
        let second = Self::read_page(file, 1, first.page_bytes)?.filter(|it| it.page_bytes == first.page_bytes);
        let current = second.map(|second| if second.transaction > first.transaction { second } else { first });
        Ok(current.ok_or(invalid(1)))
    }

    fn read_page(file: &File, number: u64, offset: usize) -> io::Result<Option<Self>> {
        let mut bytes = [0; META_BYTES];
        match file.read_exact_at(&mut bytes, offset as u64) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            read => read.map(|()| Self::parse(&bytes, number)),
        }
    }

    fn parse(bytes: &[u8], number: u64) -> Option<Self> {
        let header = Self {
            page_bytes: u32_at(bytes, FREE_LIST_AT) as usize,
            free_list: Root::parse(&bytes[FREE_LIST_AT..], FREE_LIST_FLAGS)?,
            rows: Root::parse(&bytes[ROWS_AT..], 0)?,
            row_pages: [8, 16, 24].into_iter().map(|at| u64_at(bytes, ROWS_AT + at)).fold(0, u64::saturating_add),
            row_count: u64_at(bytes, ROWS_AT + 32),
            last_page: u64_at(bytes, 136),
            transaction: u64_at(bytes, 144),
        };
        let is_valid = (u64_at(bytes, 0), u16_at(bytes, 10)) == (number, META_FLAG)
            && (u32_at(bytes, 16), u32_at(bytes, 20)) == (MAGIC, VERSION)
            && header.page_bytes.is_power_of_two()
            && (4096..=32768).contains(&header.page_bytes)
            && (META_PAGES - 1..1 << 48).contains(&header.last_page)
            && (header.transaction % 2 == number || header.transaction == 0);
        is_valid.then_some(header)
    }
}

fn invalid(page: u64) -> Fault {
    Fault { page, what: "is not a valid meta page" }
}
