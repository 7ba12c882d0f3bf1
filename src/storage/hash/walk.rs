//! The walk over a database's keys, for SCAN and KEYS: slots in ascending order, and each slot's records in descending
//! order (see `dense`).
//!
//! Reading a key takes two dependent cache misses, for its table's entry and for its record. Most slots have few keys,
//! so the walk prefetches in batches that span slots.

use smallvec::SmallVec;

use super::database::Database;
use super::record::Record;
use super::slot_table::SlotTable;
use crate::storage::ScanCursor;
use crate::types::{SLOT_COUNT, Slot, UnixMs};

/// Number of low bits of a cursor that hold the slot. The higher bits hold the position below which to resume, where 0
/// means the slot's current end.
const CURSOR_SLOT_BITS: u32 = SLOT_COUNT.trailing_zeros();
const BATCH_KEYS: usize = 32;

/// Visits the unexpired keys from `cursor` on, until `visit` returns false. Returns the cursor at which to resume.
pub(super) fn walk(
    database: &Database,
    cursor: ScanCursor,
    now: UnixMs,
    mut visit: impl FnMut(&SlotTable, Record<'_>) -> bool,
) -> ScanCursor {
    let mut places = places(database, cursor);
    let mut batch = SmallVec::<[_; BATCH_KEYS]>::new();
    loop {
        batch.clear();
        for place @ (_, table, position) in places.by_ref().take(BATCH_KEYS) {
            table.table.entries().prefetch(position);
            batch.push(place);
        }
        if batch.is_empty() {
            return ScanCursor::START;
        }
        for &(_, table, position) in &batch {
            table.table.entries()[position].prefetch();
        }
        for &(slot, table, position) in &batch {
            let record = table.table.record(position);
            if !record.is_expired(now) && !visit(table, record) {
                return cursor_after(database, slot, position);
            }
        }
    }
}

/// Iterates over the slot, table and position of each visible record from `cursor` on, without reading the records.
fn places(database: &Database, cursor: ScanCursor) -> impl Iterator<Item = (Slot, &SlotTable, usize)> {
    let first = (cursor.0 & ((1 << CURSOR_SLOT_BITS) - 1)) as usize;
    let below = (cursor.0 >> CURSOR_SLOT_BITS) as usize;
    let next = |slot: &Slot| database.next_visible(usize::from(slot.0) + 1);
    std::iter::successors(database.next_visible(first), next).flat_map(move |slot| {
        let table = database.slot(slot).expect("its bit is set");
        let end = if usize::from(slot.0) == first && below > 0 { below } else { usize::MAX };
        (0..table.table.len().min(end)).rev().map(move |position| (slot, table, position))
    })
}

fn cursor_after(database: &Database, slot: Slot, position: usize) -> ScanCursor {
    if position > 0 {
        return ScanCursor((position as u64) << CURSOR_SLOT_BITS | u64::from(slot.0));
    }
    database.next_visible(usize::from(slot.0) + 1).map_or(ScanCursor::START, |next| ScanCursor(next.0.into()))
}

#[cfg(test)]
mod tests {
    use std::cmp::Reverse;
    use std::collections::BTreeMap;

    use super::*;
    use crate::storage::hash::HashEngine;
    use crate::storage::{Address, EncodingSettings, Engine, Expiry};
    use crate::types::Db;
    use crate::types::rng::Rng;

    #[test]
    fn keys_and_cursors_agree_with_an_ordered_map() {
        let mut rng = Rng::new(1);
        for tags in [1, 3, 40, 10_000] {
            let mut engine = HashEngine::new(EncodingSettings::default());
            let (mut model, mut lens) = (BTreeMap::new(), BTreeMap::<u64, u64>::new());
            for number in 0..300 {
                let (key, is_live) = (format!("{{{}}}{number}", rng.below(tags)).into_bytes(), rng.below(4) > 0);
                let at = Address::new(Db(0), &key);
                let expiry = if is_live { Expiry::Clear } else { Expiry::At(UnixMs(5)) };
                engine.set_string(at, b"", expiry, UnixMs(0)).unwrap();
                let slot = u64::from(at.slot.0);
                let len = lens.entry(slot).or_default();
                model.insert((slot, Reverse(*len)), is_live.then_some(key));
                *len += 1;
            }
            let (mut cursor, mut rest) = (ScanCursor::START, model.iter());
            loop {
                let (count, mut seen) = (1 + rng.below(3 * BATCH_KEYS as u64) as usize, Vec::new());
                let mut visit = |key: &[u8], _| {
                    seen.push(key.to_vec());
                    true
                };
                cursor = engine.scan(Db(0), cursor, count, UnixMs(10), &mut visit).unwrap();
                assert_eq!(seen, Vec::from_iter(rest.by_ref().filter_map(|(_, key)| key.clone()).take(count)));
                let Some((&(slot, Reverse(position)), _)) = rest.clone().next() else { break };
                assert_eq!(cursor.0, (((position + 1) % lens[&slot]) << CURSOR_SLOT_BITS) | slot);
            }
            assert_eq!(cursor, ScanCursor::START);
        }
    }
}
