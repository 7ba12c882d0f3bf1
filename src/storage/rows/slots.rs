//! Hiding, counting and clearing whole slots in a row engine.

use std::ops::Range;

use super::RowEngine;
use super::databases::Database;
use super::format::{Position, position_of, slot_of_position, slot_runs};
use super::slot_counts::SlotCount;
use crate::storage::hidden::Hidden;
use crate::storage::{Address, Engine, SlotUsage, StorageResult};
use crate::types::{Db, Slot, SlotSet, UnixMs};

const SAMPLED_KEYS: usize = 16;
const SAMPLED_ELEMENTS: usize = 5;

/// Returns the slots of a range from `slot_runs`.
fn slots_of(run: &Range<Position>) -> impl Iterator<Item = Slot> + use<> {
    (slot_of_position(run.start).0..slot_of_position(run.end).0).map(Slot)
}

impl RowEngine {
    pub(in crate::storage) fn hide(&mut self, hidden: &Hidden) {
        self.databases.hide(hidden);
    }

    /// Returns the number of keys in some slots of a database, and how many of them have an expiry. Scans uncounted
    /// slots, and omits them if the scan fails.
    pub(super) fn count_in(&self, database: &Database, slots: &SlotSet) -> (u64, u64) {
        let is_uncounted = |slot| slots.contains(slot) && database.counts.lock().get(slot).is_none();
        for run in slot_runs(0, is_uncounted) {
            let first = slot_of_position(run.start).0;
            let mut found = vec![SlotCount::default(); slots_of(&run).count()];
            let walked = self.walk_run(&self.reads(), database.physical, &run, &mut |position, _, meta| {
                let count = &mut found[usize::from(slot_of_position(position).0 - first)];
                *count = *count + SlotCount::one(meta.expires_at.is_some());
                Ok(true)
            });
            if walked.is_ok() {
                let mut counts = database.counts.lock();
                slots_of(&run).zip(found).for_each(|(slot, count)| counts.set(slot, count));
            }
        }
        let counts = database.counts.lock();
        let counts = slots.iter().filter_map(|slot| counts.get(slot));
        counts.fold((0, 0), |(keys, expires), it| (keys + u64::from(it.keys), expires + u64::from(it.expires)))
    }

    /// Returns the number of visible keys in a database, and how many of them have an expiry.
    pub(super) fn count_visible(&self, db: Db) -> (u64, u64) {
        let Some(database) = self.databases.get(db).filter(|database| database.len > 0) else { return (0, 0) };
        let (keys, expires) = database.hidden.slots().map_or((0, 0), |slots| self.count_in(database, slots));
        (database.len - keys, database.expires - expires)
    }

    pub(in crate::storage) fn keys_in_slots(&self, db: Db, slots: &SlotSet) -> u64 {
        self.databases.get(db).map_or(0, |database| self.count_in(database, slots).0)
    }

    /// Estimates a slot's usage across all databases without reading rows. Assumes that all keys have the same size
    /// and, for an uncounted slot, that keys are spread evenly over `slots_held` slots.
    pub(in crate::storage) fn slot_usage(&self, slot: Slot, slots_held: u64) -> SlotUsage {
        let (mut keys, mut all_keys) = (0, 0);
        for (_, database) in self.databases.iter() {
            // Distribute the remainder over some slots, so that a few keys are not rounded down to zero.
            let share = || (database.len + u64::from(slot.0) % slots_held.max(1)).checked_div(slots_held).unwrap_or(0);
            keys += database.counts.lock().get(slot).map_or_else(share, |count| count.keys.into());
            all_keys += database.len;
        }
        let key_bytes = if keys > 0 { self.stored_bytes().div_ceil(all_keys.max(1)) } else { 0 };
        SlotUsage { keys, bytes: keys * key_bytes }
    }

    /// Estimates the size of a slot's rows from a sample of its keys. Unlike [`Self::slot_usage`], this ignores the
    /// space that deleted rows still take in the files.
    pub(in crate::storage) fn sample_slot_bytes(&self, slot: Slot) -> StorageResult<u64> {
        let (slots, mut bytes) = (SlotSet::range(slot, slot), 0);
        for (db, database) in self.databases.iter() {
            let (keys, mut sampled_bytes) = (self.first_keys_in(database, &slots, SAMPLED_KEYS)?, 0);
            for key in &keys {
                // Use time 0 to include expired keys, which migrate too.
                let usage = self.memory_usage(Address::new(db, key), SAMPLED_ELEMENTS, UnixMs(0))?;
                sampled_bytes += usage.unwrap_or(0) as u64;
            }
            bytes += sampled_bytes.checked_div(keys.len() as u64).unwrap_or(0) * self.keys_in_slots(db, &slots);
        }
        Ok(bytes)
    }

    /// Returns the size of the files, including free pages, plus that of the overlay. The size of the files is cached
    /// until they are next written.
    fn stored_bytes(&self) -> u64 {
        *self.file_bytes.get_or_init(|| self.files.stored_bytes()) + self.overlay.bytes() as u64
    }

    /// Returns whether any database has a key in these slots.
    pub(in crate::storage) fn has_keys_in(&self, slots: &SlotSet) -> StorageResult<bool> {
        for (_, database) in self.databases.iter() {
            if !self.first_keys_in(database, slots, 1)?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns up to `limit` keys from the start of some slots, in SCAN order. `limit` must be positive.
    fn first_keys_in(&self, database: &Database, slots: &SlotSet, limit: usize) -> StorageResult<Vec<Vec<u8>>> {
        let mut keys = Vec::new();
        let reads = self.reads();
        for run in slot_runs(0, |slot| slots.contains(slot) && database.counts.lock().may_have_keys(slot)) {
            let cleared =
                database.cleared_until.filter(|&until| slot_of_position(until) == slot_of_position(run.start));
            let mut first = None;
            let rest = cleared.unwrap_or(run.start)..run.end;
            self.walk_run(&reads, database.physical, &rest, &mut |position, key, _| {
                first.get_or_insert(position);
                keys.push(key.to_vec());
                Ok(keys.len() < limit)
            })?;
            let mut counts = database.counts.lock();
            slots_of(&(run.start..first.unwrap_or(run.end))).for_each(|slot| counts.set(slot, SlotCount::default()));
            if keys.len() == limit {
                break;
            }
        }
        Ok(keys)
    }

    /// Visits the keys of some slots, including expired ones.
    pub(in crate::storage) fn for_each_key_in(
        &self,
        slots: &SlotSet,
        visit: &mut dyn FnMut(Db, &[u8]) -> StorageResult<()>,
    ) -> StorageResult<()> {
        let reads = self.reads();
        for (db, database) in self.databases.iter() {
            for run in slot_runs(0, |slot| slots.contains(slot) && database.counts.lock().may_have_keys(slot)) {
                self.walk_run(&reads, database.physical, &run, &mut |_, key, _| visit(db, key).map(|()| true))?;
            }
        }
        Ok(())
    }

    /// Removes up to `limit` keys of some slots, from the database `only` or from all. Returns how many were removed.
    /// Their elements become garbage.
    pub(in crate::storage) fn clear_slots(
        &mut self,
        slots: &SlotSet,
        only: Option<Db>,
        limit: usize,
    ) -> StorageResult<usize> {
        let mut removed = 0;
        let numbers = self.databases.iter().map(|(db, _)| db).filter(|&db| only.is_none_or(|only| only == db));
        for db in numbers.collect::<Vec<_>>() {
            let Some(database) = self.databases.get(db).filter(|it| it.len > 0 && removed < limit) else { continue };
            let keys = self.first_keys_in(database, slots, limit - removed)?;
            for key in &keys {
                let at = Address::new(db, key);
                self.replace(at, self.known(at)?, None)?;
            }
            removed += keys.len();
            let Some(last) = keys.last().map(|key| Address::new(db, key)) else { continue };
            // Remember the position, so that the next call need not skip the tombstones of the keys just removed.
            let database = self.databases.get_mut(db);
            database.cleared_until = Some(position_of(last.slot, last.key));
            let mut counts = database.counts.lock();
            slots.iter().take_while(|&slot| slot < last.slot).for_each(|slot| counts.set(slot, SlotCount::default()));
        }
        Ok(removed)
    }
}
