//! Partial reads and writes of strings, which avoid copying the whole value.

use std::borrow::Cow;
use std::ops::Range;

use super::StorageResult;
use super::rows::PagedString;

/// An offset in a string, and the bytes to write there. Zeros fill any gap after the end of the string.
pub(crate) type Patch<'a> = (usize, &'a [u8]);

/// Called with an offset in a string and the bytes there; returns whether to continue.
pub(crate) type VisitPiece<'v> = dyn FnMut(usize, &[u8]) -> bool + 'v;

pub(super) fn apply(string: &mut Vec<u8>, (start, bytes): Patch<'_>) {
    let end = start + bytes.len();
    if string.len() < end {
        string.resize(end, 0);
    }
    string[start..end].copy_from_slice(bytes);
}

/// A read view of a string. The default is the empty string.
pub enum StringRead<'a> {
    /// A string in memory.
    Whole(Cow<'a, [u8]>),
    /// A long string on disk.
    Paged(PagedString<'a>),
}

impl Default for StringRead<'_> {
    fn default() -> Self {
        Self::Whole(Cow::Borrowed(&[]))
    }
}

impl StringRead<'_> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Whole(bytes) => bytes.len(),
            Self::Paged(paged) => paged.len(),
        }
    }

    /// Visits a range in consecutive, non-empty pieces. The range may reach beyond the end.
    pub(crate) fn visit(&self, range: Range<usize>, visit: &mut VisitPiece<'_>) -> StorageResult<()> {
        let range = range.start..range.end.min(self.len());
        match self {
            _ if range.is_empty() => {}
            Self::Whole(bytes) => _ = visit(range.start, &bytes[range]),
            Self::Paged(paged) => paged.visit(range, visit)?,
        }
        Ok(())
    }

    /// Returns the bytes of a range, which must lie within the string.
    pub(crate) fn slice(&self, range: Range<usize>) -> StorageResult<Cow<'_, [u8]>> {
        match self {
            Self::Whole(bytes) => Ok(Cow::Borrowed(&bytes[range])),
            Self::Paged(paged) => paged.read(range).map(Cow::Owned),
        }
    }

    /// Returns the start of the string, or all of it if it has at most `max_bytes`.
    pub(crate) fn head(&self, max_bytes: usize) -> StorageResult<Cow<'_, [u8]>> {
        self.slice(0..self.len().min(max_bytes))
    }

    /// Visits the whole string in consecutive, non-empty pieces.
    pub(crate) fn for_each_piece(&self, mut visit: impl FnMut(&[u8])) -> StorageResult<()> {
        self.visit(0..self.len(), &mut |_, piece| {
            visit(piece);
            true
        })
    }

    /// Copies the bytes from `start` onwards into `out`. Any part of `out` past the end of the string stays unchanged.
    pub(crate) fn copy_to(&self, start: usize, out: &mut [u8]) -> StorageResult<()> {
        self.visit(start..start + out.len(), &mut |offset, piece| {
            out[offset - start..][..piece.len()].copy_from_slice(piece);
            true
        })
    }
}
