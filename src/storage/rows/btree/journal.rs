//! Defers new rows of the slot index, so that each rewrite of an index page covers many rows.
//!
//! The index is ordered by slot and hash, so each new key would dirty a different page. Its index row is instead
//! appended to a journal, and kept in memory. Once the journal exceeds its limit, each commit that changes the index
//! also moves the next deferred rows into it, in key order. One pass through the whole index is a *lap*. Deletions are
//! not deferred. The journal is invisible to callers: reads see deferred rows as if they were in the index.
//!
//! ```text
//! row 'J' number u64 = entry*, where entry = (kind << 14 | length) as a big-endian u16 | row key
//! kind 0: the row is deferred   1: the row is no longer deferred
//! kind 2, then 3: the rows from the first key (inclusive) to the second (exclusive) are no longer deferred
//! ```

use std::collections::BTreeSet;
use std::ops::Range;

use super::packed_rows::PackedRows;
use super::tree::Tree;
use super::{Change, END};
use crate::ordered::ColdSort;
use crate::storage::StorageResult;
use crate::storage::rows::format::{RowRange, be_u64, corrupt};
use crate::storage::rows::store::{Rows, VisitRow};

const JOURNAL: Range<&[u8]> = b"J"..b"K";
const INDEX: Range<&[u8]> = b"S"..b"T";
/// A row of the journal, called a *piece*, is closed once it reaches this size. Much longer rows would need overflow
/// pages, which LMDB allocates contiguously; in a fragmented file, that would make the file keep growing.
const PIECE_BYTES: usize = 960;
const KIND_SHIFT: u16 = 14;
const DEFERRED: u16 = 0;
const REMOVED: u16 = 1;
const RANGE_START: u16 = 2;
const RANGE_END: u16 = 3;
const WHAT: &str = "journal of the slot index";

/// The journal's state as of one commit.
#[derive(Clone, Default)]
pub(super) struct Journal {
    deferred: PackedRows,
    /// The numbers of the journal's rows in the file.
    pieces: Range<u64>,
    lap: Option<Lap>,
}

#[derive(Clone)]
struct Lap {
    /// The key at which the lap continues. Rows that are newly deferred below it wait for the next lap.
    cursor: Vec<u8>,
    /// The first piece written during this lap. Earlier pieces become obsolete when the lap ends.
    first_piece: u64,
}

/// The changes that a commit actually makes for a batch, once the journal is taken into account.
pub(super) struct Plan<'b> {
    /// The rows of the batch that are not deferred.
    direct: Vec<Change<'b>>,
    /// New journal pieces, and deferred rows that move into the index.
    own: Vec<(Vec<u8>, Vec<u8>)>,
    pub(super) removed: Vec<RowRange>,
    pub(super) journal: Journal,
}

impl Plan<'_> {
    pub(super) fn changes(&self) -> Vec<Change<'_>> {
        let mut changes = self.direct.clone();
        changes.extend(self.own.iter().map(|(row, value)| (&row[..], Some(&value[..]))));
        changes.cold_sort_by(|one, other| one.0.cmp(other.0));
        changes.dedup();
        changes
    }
}

/// The journal pieces that a commit adds.
#[derive(Default)]
struct Pieces(Vec<Vec<u8>>);

impl Pieces {
    fn push(&mut self, kind: u16, row: &[u8]) {
        if self.0.last().is_none_or(|piece| piece.len() >= PIECE_BYTES) {
            self.0.push(Vec::new());
        }
        let piece = self.0.last_mut().expect("one was just added");
        piece.extend((kind << KIND_SHIFT | row.len() as u16).to_be_bytes());
        piece.extend(row);
    }
}

fn piece_row(number: u64) -> Vec<u8> {
    [JOURNAL.start, &number.to_be_bytes()].concat()
}

impl Journal {
    pub(super) fn load(tree: &Tree) -> StorageResult<Self> {
        let (mut rows, mut range_start, mut pieces) = (BTreeSet::<Vec<u8>>::new(), Vec::new(), None::<Range<u64>>);
        tree.walk(JOURNAL.start, JOURNAL.end, false, &mut |row, mut piece| {
            let number = be_u64(&row[1..], WHAT)?;
            pieces.get_or_insert(number..number).end = number + 1;
            while !piece.is_empty() {
                let (head, rest) = piece.split_first_chunk().ok_or_else(|| corrupt(WHAT, piece))?;
                let head = u16::from_be_bytes(*head);
                let (row, rest) =
                    rest.split_at_checked((head % (1 << KIND_SHIFT)).into()).ok_or_else(|| corrupt(WHAT, piece))?;
                match head >> KIND_SHIFT {
                    DEFERRED => _ = rows.insert(row.to_vec()),
                    REMOVED => _ = rows.remove(row),
                    RANGE_START => range_start = row.to_vec(),
                    _ => rows.extract_if(range_start.clone()..row.to_vec(), |_| true).for_each(drop),
                }
                piece = rest;
            }
            Ok(true)
        })?;
        let deferred = PackedRows::default().with(&Vec::from_iter(rows.iter().map(|row| (&row[..], true))));
        Ok(Self { deferred, pieces: pieces.unwrap_or_default(), lap: None })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.deferred.bytes()
    }

    #[inline]
    pub(super) fn defers(&self, row: &[u8]) -> bool {
        row.starts_with(INDEX.start) && self.deferred.contains(row)
    }

    /// Visits the rows as if there were no journal: deferred rows are merged in, and the pieces are hidden.
    #[inline]
    pub(super) fn walk(
        &self,
        tree: &Tree,
        (start, end): (&[u8], &[u8]),
        reverse: bool,
        visit: &mut VisitRow<'_>,
    ) -> StorageResult<()> {
        if self.pieces.is_empty() || ![JOURNAL, INDEX].iter().any(|it| start < it.end && it.start < end) {
            return tree.walk(start, end, reverse, visit);
        }
        let mut deferred = self.deferred.range(start, end);
        let mut deferred =
            std::iter::from_fn(|| if reverse { deferred.next_back() } else { deferred.next() }).peekable();
        let mut goes_on = true;
        tree.walk(start, end, reverse, &mut |row, value| {
            while goes_on && let Some(earlier) = deferred.next_if(|it| if reverse { *it > row } else { *it < row }) {
                goes_on = visit(earlier, &[])?;
            }
            // A key that was removed and re-added in one batch can have both a deferred row and an index row.
            deferred.next_if_eq(&row);
            goes_on = goes_on && (row.starts_with(JOURNAL.start) || visit(row, value)?);
            Ok(goes_on)
        })?;
        while goes_on && let Some(row) = deferred.next() {
            goes_on = visit(row, &[])?;
        }
        Ok(())
    }

    /// Plans the commit of a batch. With a limit of 0, no further rows are deferred.
    pub(super) fn plan<'b>(&self, rows: &'b Rows, removed: &[RowRange], limit_bytes: u64) -> Plan<'b> {
        let (mut journal, mut pieces) = (self.clone(), Pieces::default());
        for range in removed {
            journal.forget(&range.start, &range.end, &mut pieces);
        }
        let (mut direct, mut changes, mut index_bytes) = (Vec::new(), Vec::new(), 0);
        for (row, value) in rows {
            let is_of_index = row.starts_with(INDEX.start);
            index_bytes += if is_of_index { row.len() } else { 0 };
            // Only rows with empty values are deferred. The row of a very long key has the full name as its value.
            let is_deferred = is_of_index && limit_bytes > 0 && value.as_ref().is_some_and(Vec::is_empty);
            if is_deferred || journal.defers(row) {
                pieces.push(if is_deferred { DEFERRED } else { REMOVED }, row);
                changes.push((&row[..], is_deferred));
            }
            if !is_deferred {
                direct.push((&row[..], value.as_deref()));
            }
        }
        if !changes.is_empty() {
            journal.deferred = journal.deferred.with(&changes);
        }
        let mut own = Vec::new();
        if index_bytes > 0 && (self.pieces.end - self.pieces.start) * PIECE_BYTES as u64 > limit_bytes {
            // Move slightly more bytes than this commit adds, so that the deferred rows shrink even with small commits.
            own = journal.advance_lap(index_bytes / 8 * 9 + PIECE_BYTES, &mut pieces);
        }
        if journal.deferred.is_empty() {
            journal = Self::default();
        } else {
            let numbers = journal.pieces.end..journal.pieces.end + pieces.0.len() as u64;
            journal.pieces.end = numbers.end;
            own.extend(numbers.map(piece_row).zip(pieces.0));
        }
        let obsolete =
            self.pieces.start..if journal.pieces.is_empty() { self.pieces.end } else { journal.pieces.start };
        let mut removed = removed.to_vec();
        if !obsolete.is_empty() {
            removed.push(RowRange { start: piece_row(obsolete.start), end: piece_row(obsolete.end) });
        }
        Plan { direct, own, removed, journal }
    }

    /// Takes about `bytes` of deferred rows at the lap's cursor, and returns them for insertion into the index.
    fn advance_lap(&mut self, mut bytes: usize, pieces: &mut Pieces) -> Vec<(Vec<u8>, Vec<u8>)> {
        let lap = self.lap.take().unwrap_or(Lap { cursor: Vec::new(), first_piece: self.pieces.end });
        let is_behind_step = |row: &&[u8]| {
            bytes = bytes.saturating_sub(row.len());
            bytes == 0
        };
        let next = self.deferred.range(&lap.cursor, END).find(is_behind_step).map(<[u8]>::to_vec);
        let moved = self.forget(&lap.cursor, next.as_deref().unwrap_or(END), pieces);
        match next {
            Some(cursor) => self.lap = Some(Lap { cursor, ..lap }),
            None => self.pieces.start = lap.first_piece,
        }
        moved.into_iter().map(|row| (row, Vec::new())).collect()
    }

    /// Removes and returns the deferred rows in a range, and records that in `pieces`.
    fn forget(&mut self, start: &[u8], end: &[u8], pieces: &mut Pieces) -> Vec<Vec<u8>> {
        let rows = Vec::from_iter(self.deferred.range(start, end).map(<[u8]>::to_vec));
        if !rows.is_empty() {
            self.deferred = self.deferred.with(&Vec::from_iter(rows.iter().map(|row| (&row[..], false))));
            pieces.push(RANGE_START, start);
            pieces.push(RANGE_END, end);
        }
        rows
    }
}
