//! *Gaps*: key ranges with many tombstones and no live row, which scans can seek past.
//!
//! A scan that had to skip many tombstones records their range. Otherwise, in a consumer group with one old pending
//! entry, each scan would skip the tombstone of every acknowledged entry. Gaps are in memory only and never change a
//! result.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use crate::storage::rows::format::{RowRange, after_row};

/// Maximum number of gaps per engine. On overflow, all are discarded.
const GAPS_MAX: usize = 4096;

/// Maximum consecutive splits of a gap. Otherwise a queue growing into a gap would leave a tiny gap after each row.
const SPLITS_MAX: u8 = 8;

struct Gap {
    end: Vec<u8>,
    /// How often the gap was split by a written row, less how often it was merged again. Limited to `SPLITS_MAX`.
    splits: u8,
}

/// The gaps, keyed by start. They are non-empty, and neither overlap nor touch.
#[derive(Default)]
pub(super) struct Gaps(BTreeMap<Vec<u8>, Gap>);

impl Gaps {
    /// Records that a range has no live row.
    pub(super) fn add(&mut self, RowRange { mut start, mut end }: RowRange) {
        if start >= end {
            return;
        }
        while let Some((other_start, other)) = self.last_from(&end).filter(|(_, other)| other.end >= start) {
            let (other_start, other_end) = (other_start.clone(), other.end.clone());
            self.0.remove(&other_start);
            (start, end) = (start.min(other_start), end.max(other_end));
        }
        if self.0.len() >= GAPS_MAX {
            self.0.clear();
        }
        self.0.insert(start, Gap { end, splits: 0 });
    }

    /// Returns the last gap that starts at or before `row`.
    fn last_from(&self, row: &[u8]) -> Option<(&Vec<u8>, &Gap)> {
        self.0.range::<[u8], _>((Unbounded, Included(row))).next_back()
    }

    /// Splits the gap that contains a newly written row. After too many splits, only the lower part is kept, because
    /// queues grow upwards and leave their tombstones below.
    pub(super) fn written(&mut self, row: &[u8]) {
        let has_room = self.0.len() < GAPS_MAX;
        let before = self.0.range_mut::<[u8], _>((Unbounded, Included(row))).next_back();
        let Some((start, gap)) = before.filter(|(_, gap)| *row < gap.end[..]) else { return };
        let is_split = has_room && gap.splits < SPLITS_MAX;
        gap.splits += u8::from(is_split);
        let upper = Gap { end: std::mem::replace(&mut gap.end, row.to_vec()), splits: gap.splits };
        if start[..] == *row {
            self.0.remove(row);
        }
        if is_split && after_row(row) < upper.end {
            self.0.insert(after_row(row), upper);
        }
    }

    /// Merges the gaps on both sides of a deleted row.
    pub(super) fn removed(&mut self, row: &[u8]) {
        if self.last_from(row).is_none_or(|(_, lower)| lower.end != row) {
            return;
        }
        let upper = self.0.remove(&after_row(row));
        let lower = self.0.range_mut::<[u8], _>((Unbounded, Included(row))).next_back();
        if let (Some((_, lower)), Some(upper)) = (lower, upper) {
            *lower = Gap { end: upper.end, splits: lower.splits.min(upper.splits).saturating_sub(1) };
        }
    }

    /// Splits off the first part of `rest` that lies outside all gaps, or the last part if `reverse` is set.
    pub(super) fn take_part(&self, rest: &mut RowRange, reverse: bool) -> Option<RowRange> {
        if reverse { self.take_last(rest) } else { self.take_first(rest) }
    }

    fn take_first(&self, rest: &mut RowRange) -> Option<RowRange> {
        if let Some((_, gap)) = self.last_from(&rest.start).filter(|(_, gap)| gap.end > rest.start) {
            rest.start.clone_from(&gap.end);
        }
        if rest.start >= rest.end {
            return None;
        }
        let next = self.0.range::<[u8], _>((Included(&rest.start[..]), Excluded(&rest.end[..]))).next();
        let end = next.map_or(&rest.end, |(start, _)| start).clone();
        Some(RowRange { start: std::mem::replace(&mut rest.start, end.clone()), end })
    }

    fn take_last(&self, rest: &mut RowRange) -> Option<RowRange> {
        let mut before = self.0.range::<[u8], _>((Unbounded, Excluded(&rest.end[..])));
        let mut gap = before.next_back();
        if let Some((start, _)) = gap.filter(|(_, gap)| gap.end >= rest.end) {
            rest.end.clone_from(start);
            gap = before.next_back();
        }
        if rest.start >= rest.end {
            return None;
        }
        let start = gap.map_or(&rest.start, |(_, gap)| (&gap.end).max(&rest.start)).clone();
        Some(RowRange { end: std::mem::replace(&mut rest.end, start.clone()), start })
    }
}
