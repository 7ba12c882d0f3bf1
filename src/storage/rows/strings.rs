//! Strings as rows. A short string is stored in the row of its key. A long one is a collection of pages, so that a
//! command accesses only the pages that it needs. A missing page, and the missing end of a short page, read as zeros.
//!
//! In files from before feature level 8, a string of any length may be in one row, until it is next written.

use std::borrow::Cow;
use std::ops::Range;

use super::RowEngine;
use super::format::{
    COLLECTION_BYTES, Meta, RowRange, Shape, be_u64, canonical_int, collection_body, corrupt, element_prefix,
};
use super::known::{Known, expires_at};
use super::overlay::Merged;
use crate::storage::strings::{Patch, StringRead, VisitPiece, apply};
use crate::storage::{Address, Expiry, Kind, StorageError, StorageResult, StringValue};
use crate::types::UnixMs;

/// Part of the on-disk format. With its checksum and LMDB's header, a page fits one 4 KiB page of the B+ tree.
const PAGE_BYTES: usize = 4032;
/// A string longer than this is split into pages when it is set. Below that, one row is much cheaper for GET and SET.
const WHOLE_MAX_BYTES: usize = 1 << 20;
/// A string longer than this is split into pages by a partial write, such as SETRANGE.
const PATCHED_MAX_BYTES: usize = 4 * PAGE_BYTES;

static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

#[derive(Clone, Copy)]
pub(super) struct Pages {
    version: u64,
    pub(super) len: usize,
}

impl Pages {
    pub(super) fn of(meta: &Meta<'_>) -> StorageResult<Self> {
        let (version, _) = meta.collection()?;
        Ok(Self { version, len: be_u64(&meta.body[COLLECTION_BYTES..], "paged string")? as usize })
    }

    fn count(self) -> usize {
        self.len.div_ceil(PAGE_BYTES)
    }

    fn row(self, number: usize) -> Vec<u8> {
        let mut row = element_prefix(self.version);
        row.extend_from_slice(&u32::try_from(number).expect("strings are below 4 GiB").to_be_bytes());
        row
    }

    /// Returns the row key of the page that contains `offset`, or of the last page if `offset` is past the end.
    pub(super) fn row_near(self, offset: usize) -> Vec<u8> {
        self.row(offset.min(self.len.saturating_sub(1)) / PAGE_BYTES)
    }
}

pub struct PagedString<'a> {
    reads: Merged<'a>,
    pages: Pages,
}

impl PagedString<'_> {
    pub(in crate::storage) fn len(&self) -> usize {
        self.pages.len
    }

    pub(in crate::storage) fn visit(&self, range: Range<usize>, visit: &mut VisitPiece<'_>) -> StorageResult<()> {
        let mut next = range.start;
        // Visits the zeros of any gap before a page, and then the page.
        let mut advance = |start: usize, page: &[u8]| {
            let end = range.end.min(start + page.len());
            while next < end {
                let piece = if next < start {
                    &ZEROS[..PAGE_BYTES.min(start - next)]
                } else {
                    &page[next - start..end - start]
                };
                next = if visit(next, piece) { next + piece.len() } else { range.end };
            }
            Ok(next < range.end)
        };
        let (first, end) = (range.start / PAGE_BYTES, range.end.div_ceil(PAGE_BYTES));
        if first + 1 == end {
            // Unlike a scan, a point lookup uses RocksDB's Bloom filters.
            self.reads.get_with(&self.pages.row(first), |page| advance(first * PAGE_BYTES, page))?;
        } else {
            let rows = RowRange { start: self.pages.row(first), end: self.pages.row(end) };
            self.reads.walk(&rows, &mut |row, page| {
                let number = row.last_chunk().filter(|_| row.len() == rows.start.len());
                let number = u32::from_be_bytes(*number.ok_or_else(|| corrupt("page of a string", row))?);
                advance(number as usize * PAGE_BYTES, page)
            })?;
        }
        advance(range.end, &[]).map(drop)
    }

    pub(in crate::storage) fn read(&self, range: Range<usize>) -> StorageResult<Vec<u8>> {
        super::reserve(range.len())?;
        let mut bytes = Vec::with_capacity(range.len());
        self.visit(range, &mut |_, piece| {
            bytes.extend_from_slice(piece);
            true
        })?;
        Ok(bytes)
    }
}

enum Body {
    Whole(StringValue<'static>),
    Paged(Pages),
}

impl Body {
    #[inline]
    fn of(meta: &Meta<'_>) -> StorageResult<Self> {
        match meta.shape {
            Shape::Bytes => Ok(Self::Whole(StringValue::Bytes(Cow::Owned(meta.body.to_vec())))),
            Shape::Int => Ok(Self::Whole(StringValue::Int(meta.int()?))),
            Shape::Paged => Ok(Self::Paged(Pages::of(meta)?)),
            _ => Err(StorageError::WrongType),
        }
    }
}

impl RowEngine {
    /// Returns the size of the pages that a paged string has stored.
    pub(super) fn page_bytes(&self, version: u64) -> StorageResult<usize> {
        let mut bytes = 0;
        self.reads().walk(&RowRange::with_prefix(element_prefix(version)), &mut |_, page| {
            bytes += page.len();
            Ok(true)
        })?;
        Ok(bytes)
    }

    #[inline]
    pub(super) fn whole_string(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<StringValue<'static>>> {
        let reads = self.reads();
        Ok(match self.read_live(&reads, at, now, Body::of)? {
            Some(Body::Whole(value)) => Some(value),
            Some(Body::Paged(pages)) => {
                Some(StringValue::Bytes(PagedString { reads, pages }.read(0..pages.len)?.into()))
            }
            None => None,
        })
    }

    pub(super) fn view_string(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<StringRead<'_>>> {
        let reads = self.reads();
        Ok(self.read_live(&reads, at, now, Body::of)?.map(|body| match body {
            Body::Whole(value) => StringRead::Whole(value.into_bytes()),
            Body::Paged(pages) => StringRead::Paged(PagedString { reads, pages }),
        }))
    }

    /// Sets a key to a string, replacing any value. A canonical decimal number is stored as an integer.
    pub(super) fn put_string(
        &mut self,
        at: Address<'_>,
        old: Option<Known>,
        value: &[u8],
        expires_at: Option<UnixMs>,
    ) -> StorageResult<()> {
        let Some(number) = canonical_int(value).map(i64::to_be_bytes) else {
            return self.put_bytes(at, old, Meta { expires_at, ..Meta::new(Shape::Bytes, at.key, value) });
        };
        self.replace(at, old, Some(&Meta { expires_at, ..Meta::new(Shape::Int, at.key, &number) }))
    }

    /// Sets a key to the string in `meta`, replacing any value. Splits a long string into pages.
    #[inline]
    pub(super) fn put_bytes(&mut self, at: Address<'_>, old: Option<Known>, meta: Meta<'_>) -> StorageResult<()> {
        if meta.body.len() <= WHOLE_MAX_BYTES {
            return self.replace(at, old, Some(&meta));
        }
        let pages = self.put_pages(old, meta.body)?;
        self.put_paged_key(at, old, pages, meta.expires_at)
    }

    pub(super) fn patch_rows(&mut self, at: Address<'_>, now: UnixMs, patches: &[Patch<'_>]) -> StorageResult<()> {
        let (old, body) = self
            .read_key(&self.reads(), at, |meta| {
                let known = Known::of(meta)?;
                Ok((known, known.is_live(now).then(|| Body::of(meta)).transpose()?))
            })?
            .unzip();
        let expires_at = expires_at(old, Expiry::Keep, now);
        let end = patches.iter().map(|(start, bytes)| start + bytes.len()).max().unwrap_or(0);
        let pages = match body.flatten().unwrap_or(Body::Whole(StringValue::Bytes(Cow::default()))) {
            Body::Paged(pages) => pages,
            Body::Whole(value) => {
                let mut value = value.into_bytes().into_owned();
                if value.len().max(end) <= PATCHED_MAX_BYTES {
                    patches.iter().for_each(|&patch| apply(&mut value, patch));
                    let meta = Meta { expires_at, edited: true, ..Meta::new(Shape::Bytes, at.key, &value) };
                    return self.replace(at, old, Some(&meta));
                }
                self.put_pages(None, &value)?
            }
        };
        for &patch in patches {
            self.patch_pages(pages, patch)?;
        }
        self.put_paged_key(at, old, Pages { len: pages.len.max(end), ..pages }, expires_at)
    }

    /// Writes the pages of a string. Reuses the version of an `old` paged string that is at most twice as long, which
    /// leaves no garbage to sweep.
    fn put_pages(&mut self, old: Option<Known>, value: &[u8]) -> StorageResult<Pages> {
        let count = value.len().div_ceil(PAGE_BYTES);
        let old = old.filter(|old| old.kind == Kind::String).and_then(|old| old.collection);
        let reused = old.filter(|&(_, old_count)| old_count <= 2 * count as u64);
        let (version, old_count) = reused.unwrap_or_else(|| (self.new_version(), 0));
        let pages = Pages { version, len: value.len() };
        (count..old_count as usize).for_each(|number| self.overlay.remove(pages.row(number)));
        for (number, page) in value.chunks(PAGE_BYTES).enumerate() {
            if page != &ZEROS[..page.len()] {
                self.overlay.put(pages.row(number), page.to_vec());
            } else if number < old_count as usize {
                self.overlay.remove(pages.row(number));
            }
            self.entry_open = true;
        }
        Ok(pages)
    }

    fn patch_pages(&mut self, pages: Pages, (mut offset, mut rest): Patch<'_>) -> StorageResult<()> {
        while !rest.is_empty() {
            let (row, start) = (pages.row(offset / PAGE_BYTES), offset % PAGE_BYTES);
            let (piece, after) = rest.split_at(rest.len().min(PAGE_BYTES - start));
            let mut page = Vec::new();
            if piece.len() < PAGE_BYTES {
                page = self.reads().get_with(&row, |old| Ok(old.to_vec()))?.unwrap_or_default();
            }
            apply(&mut page, (start, piece));
            self.overlay.put(row, page);
            self.entry_open = true;
            (offset, rest) = (offset + piece.len(), after);
        }
        Ok(())
    }

    fn put_paged_key(
        &mut self,
        at: Address<'_>,
        old: Option<Known>,
        pages: Pages,
        expires_at: Option<UnixMs>,
    ) -> StorageResult<()> {
        let counts = collection_body(pages.version, pages.count() as u64);
        let body = [&counts[..], &(pages.len as u64).to_be_bytes()].concat();
        self.replace(at, old, Some(&Meta { expires_at, ..Meta::new(Shape::Paged, at.key, &body) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Engine;
    use crate::storage::rows::tests::{NOW, at, open_watched, rows_tagged, sync};
    use crate::types::rng::Rng;

    fn random_bytes(rng: &mut Rng, len: usize) -> Vec<u8> {
        let period: Vec<u8> = (0..251).map(|_| rng.below(256) as u8).collect();
        period.repeat(len / period.len() + 1)[..len].to_vec()
    }

    /// Returns a random offset, half of the time at or next to a page boundary.
    fn random_offset(rng: &mut Rng, max: usize) -> usize {
        let offset = rng.below(max as u64 + 1) as usize;
        if rng.below(2) == 0 {
            offset
        } else {
            (offset / PAGE_BYTES * PAGE_BYTES + rng.below(3) as usize).saturating_sub(1)
        }
    }

    #[test]
    fn a_string_follows_its_model_through_writes_and_rollbacks() {
        for (seed, name) in (1..).zip(["lsm", "btree"]) {
            let (dir, rng, key) = (tempfile::tempdir().unwrap(), &mut Rng::new(seed), at(b"key"));
            let (mut engine, mut model) = (open_watched(name, dir.path()).0, Vec::new());
            engine.set_string(key, b"", Expiry::Clear, NOW).unwrap();
            for index in 1..=400 {
                let before = model.clone();
                engine.set_savepoint(true);
                if rng.below(8) == 0 {
                    let len = [9, PATCHED_MAX_BYTES, WHOLE_MAX_BYTES + 1, 3 << 19, 3 << 20][rng.below(5) as usize];
                    model = random_bytes(rng, len);
                    model[len / 4..len / 2].fill(0);
                    engine.set_string(key, &model, Expiry::Clear, NOW).unwrap();
                } else {
                    let (offset, len) = (random_offset(rng, model.len() + 30_000), random_offset(rng, 10_000));
                    let bytes = random_bytes(rng, len);
                    apply(&mut model, (offset, &bytes));
                    engine.write_string(key, NOW, &[(offset, &bytes)]).unwrap();
                }
                if rng.below(5) == 0 {
                    engine.roll_back();
                    model = before;
                }
                engine.set_savepoint(false);
                engine.commit(index).unwrap();
                assert!(engine.string(key, NOW).unwrap().unwrap().into_bytes() == model, "{name}, step {index}");
                let start = random_offset(rng, model.len()).min(model.len());
                let range = start..model.len().min(start + random_offset(rng, 10_000));
                let view = engine.read_string(key, NOW).unwrap().unwrap();
                assert!(*view.slice(range.clone()).unwrap() == model[range], "{name}, step {index}");
            }
            engine.remove(key, NOW).unwrap();
            engine.commit(401).unwrap();
            while engine.sweep(10_000).unwrap() > 0 {}
            sync(&mut engine);
            assert_eq!((rows_tagged(&engine, b'E'), rows_tagged(&engine, b'G')), (0, 0), "{name}");
        }
    }

    #[test]
    fn a_patch_splits_a_long_row_into_pages() {
        for name in ["lsm", "btree"] {
            let (dir, key) = (tempfile::tempdir().unwrap(), at(b"key"));
            let (mut engine, watch) = open_watched(name, dir.path());
            let (mut model, expiry) = (random_bytes(&mut Rng::new(1), 500 * PAGE_BYTES), UnixMs(5000));
            let row = Meta { expires_at: Some(expiry), ..Meta::new(Shape::Bytes, key.key, &model) };
            engine.replace(key, None, Some(&row)).unwrap();
            engine.commit(1).unwrap();
            assert_eq!(rows_tagged(&engine, b'E'), 0, "{name}");
            for index in [2, 3] {
                watch.take();
                apply(&mut model, (index * 100_000, b"patch"));
                engine.write_string(key, NOW, &[(index * 100_000, b"patch")]).unwrap();
                engine.commit(index as u64).unwrap();
                sync(&mut engine);
                let (read, written) = watch.take();
                assert!(index != 3 || read + written <= 6, "{name}: {read} rows read, {written} written");
                assert_eq!(rows_tagged(&engine, b'E'), 500, "{name}");
                assert!(engine.string(key, NOW).unwrap().unwrap().into_bytes() == model, "{name}");
                assert_eq!(engine.meta(key, NOW).unwrap().unwrap().expires_at, Some(expiry));
            }
        }
    }

    #[test]
    fn a_patch_of_an_expired_string_starts_from_zeros_and_stores_one_page() {
        let (dir, key) = (tempfile::tempdir().unwrap(), at(b"key"));
        let mut engine = RowEngine::open_btree(dir.path()).unwrap();
        engine.set_string(key, &vec![1; 2 << 20], Expiry::At(UnixMs(1)), UnixMs(0)).unwrap();
        engine.write_string(key, NOW, &[(500 << 20, b"x")]).unwrap();
        engine.commit(1).unwrap();
        while engine.sweep(10_000).unwrap() > 0 {}
        assert_eq!(rows_tagged(&engine, b'E'), 1);
        engine.set_string(at(b"zeros"), &vec![0; 2 << 20], Expiry::Clear, NOW).unwrap();
        assert_eq!(rows_tagged(&engine, b'E'), 1);
        // Collection version 2, 130,032 pages and 524,288,001 bytes. The last page ends at its last written byte.
        let row = engine.read_key(&engine.reads(), key, |meta| Ok(meta.encode())).unwrap().unwrap();
        assert_eq!(row, b"\x08\0\0\0\0\0\0\0\x02\0\0\0\0\0\x01\xfb\xf0\0\0\0\0\x1f\x40\0\x01");
        let page = engine.reads().get_with(b"E\0\0\0\0\0\0\0\x02\0\x01\xfb\xef", |page| Ok(page.to_vec()));
        assert_eq!(page.unwrap().unwrap(), [&[0; 3008][..], b"x"].concat());
        let view = engine.read_string(key, NOW).unwrap().unwrap();
        assert_eq!((view.len(), &*view.slice(0..2).unwrap()), ((500 << 20) + 1, &[0, 0][..]));
    }
}
