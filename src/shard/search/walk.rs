//! A *walk* is a scan of the keys of whole slots. One walk serves all indexes that need it.

use std::ops::RangeInclusive;

use crate::storage::store::Store;
use crate::storage::{EngineKind, ScanCursor, StorageResult};
use crate::types::slot::slot_of;
use crate::types::{Db, Slot, SlotSet, UnixMs};

/// The keys scanned per step. It is less than an index processes per step, so that the scan cannot outrun indexing.
const STEP_KEYS: usize = super::contents::STEP_KEYS / 2;

/// Walks are numbered from 1.
#[derive(Default)]
pub(super) struct Walks {
    begun: u64,
    /// The remaining ranges of the current walk, processed last to first.
    left: Vec<(EngineKind, RangeInclusive<Slot>, ScanCursor)>,
    slots_at_start: usize,
    next: Option<SlotSet>,
}

impl Walks {
    /// Returns the number of the walk that will visit these slots.
    pub(super) fn request(&mut self, slots: &SlotSet) -> u64 {
        self.next.get_or_insert_default().insert_all(slots);
        self.begun + 1
    }

    pub(super) fn has_finished(&self, number: u64) -> bool {
        number < self.begun || (number == self.begun && self.left.is_empty())
    }

    pub(super) fn are_done(&self) -> bool {
        self.left.is_empty() && self.next.is_none()
    }

    fn slots_left(&self) -> usize {
        self.left.iter().map(|(_, range, _)| usize::from(range.end().0 - range.start().0) + 1).sum()
    }

    /// Returns the remaining fraction of walk `number`.
    pub(super) fn share_left(&self, number: u64) -> f64 {
        match self.has_finished(number) {
            true => 0.0,
            false if number == self.begun => self.slots_left() as f64 / self.slots_at_start as f64,
            false => 1.0,
        }
    }

    /// Calls `visit` with the walk's number for each of the next keys. A key that moves to another engine meanwhile is
    /// not missed, because the move counts as a write.
    pub(super) fn step(&mut self, store: &Store, visit: &mut dyn FnMut(u64, &[u8])) -> StorageResult<()> {
        if let Some(slots) = self.next.take_if(|_| self.left.is_empty()) {
            for (kind, _) in store.engines_of(Db(0)) {
                let owned = slots.intersection(store.owned());
                self.left.extend(owned.ranges().map(|range| (kind, range.clone(), kind.cursor_at(*range.start()))));
            }
            (self.begun, self.slots_at_start) = (self.begun + 1, self.slots_left());
        }
        let Some((kind, range, cursor)) = self.left.last_mut() else { return Ok(()) };
        let mut is_within = true;
        let mut found = |key: &[u8], _| {
            let slot = slot_of(key);
            is_within &= slot <= *range.end();
            if is_within {
                *range = slot..=*range.end();
                visit(self.begun, key);
            }
            is_within
        };
        let scanned =
            store.engine_of_kind(*kind).map(|it| it.scan(Db(0), *cursor, STEP_KEYS, UnixMs(i64::MIN), &mut found));
        *cursor = scanned.transpose()?.unwrap_or(ScanCursor::START);
        if !is_within || *cursor == ScanCursor::START {
            self.left.pop();
        }
        Ok(())
    }
}
