//! Ranges that hold many tombstones and no row, so that walks can seek past them.
//!
//! A walk that had to skip many tombstones notes the range. Without this, a consumer group with one old pending entry would
//! cross every acknowledged entry on each walk. Gaps are kept in memory only and never change a result.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use crate::storage::rows::format::RowRange;

/// Most gaps of an engine. All are forgotten when there are more.
const GAPS_MAX: usize = 4096;

/// The end of each gap by its start. Gaps are not empty, and neither overlap nor touch.
#[derive(Default)]
pub(super) struct Gaps(BTreeMap<Vec<u8>, Vec<u8>>);

impl Gaps {
    /// Notes that a range holds no row.
    pub(super) fn add(&mut self, RowRange { mut start, mut end }: RowRange) {
        if start >= end {
            return;
        }
        while let Some((other_start, other_end)) =
            self.0.range::<[u8], _>((Unbounded, Included(&end[..]))).next_back().filter(|(_, other)| **other >= start)
        {
            let (other_start, other_end) = (other_start.clone(), other_end.clone());
            self.0.remove(&other_start);
            (start, end) = (start.min(other_start), end.max(other_end));
        }
        if self.0.len() >= GAPS_MAX {
            self.0.clear();
        }
        self.0.insert(start, end);
    }

    /// Notes that a row was written. Its gap now ends at it: queues grow upwards and leave their tombstones below.
    pub(super) fn written(&mut self, row: &[u8]) {
        let Some((start, end)) = self.0.range_mut::<[u8], _>((Unbounded, Included(row))).next_back() else { return };
        if start[..] == *row {
            self.0.remove(row);
        } else if *row < end[..] {
            *end = row.to_vec();
        }
    }

    /// Splits off the first part of `rest` that lies outside all gaps, or the last one if `reverse`.
    pub(super) fn take_part(&self, rest: &mut RowRange, reverse: bool) -> Option<RowRange> {
        if reverse { self.take_last(rest) } else { self.take_first(rest) }
    }

    fn take_first(&self, rest: &mut RowRange) -> Option<RowRange> {
        let before = self.0.range::<[u8], _>((Unbounded, Included(&rest.start[..]))).next_back();
        if let Some((_, end)) = before.filter(|(_, end)| **end > rest.start) {
            rest.start.clone_from(end);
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
        if let Some((start, _)) = gap.filter(|(_, end)| **end >= rest.end) {
            rest.end.clone_from(start);
            gap = before.next_back();
        }
        if rest.start >= rest.end {
            return None;
        }
        let start = gap.map_or(&rest.start, |(_, end)| end.max(&rest.start)).clone();
        Some(RowRange { end: std::mem::replace(&mut rest.end, start.clone()), start })
    }
}
