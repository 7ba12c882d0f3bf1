//! Operations on many keys: SCAN, ranges, prefixes, random keys and the expiry sweep.

use std::ops::{Bound, Range, RangeBounds};

use super::RowEngine;
use super::format::{
    KeyOrder, Meta, NAME_MAX_BYTES, POSITION_COUNT, Physical, Position, RowRange, after_prefix, after_row, index_name,
    is_digested, key_part, key_prefix, key_row, rows_from_position, slot_of_position, slot_runs, split_expiry,
    split_position,
};
use super::known::is_live;
use super::overlay::Merged;
use crate::storage::{Address, Kind, ScanCursor, StorageError, StorageResult, VisitKey};
use crate::types::rng::Rng;
use crate::types::slot::slot_of;
use crate::types::{Db, UnixMs};

pub(super) type KeyBounds<'b> = (Bound<&'b [u8]>, Bound<&'b [u8]>);

/// Called with a key's position, name and decoded row; returns whether to continue.
pub(super) type VisitPosition<'v> = dyn FnMut(Position, &[u8], &Meta<'_>) -> StorageResult<bool> + 'v;

/// Up to this many keys, a random key is chosen uniformly from all of them.
const COUNTED_MAX: u64 = 64;
/// In a larger database, a random key is one of this many that follow a random position. That reduces the bias from
/// unequal gaps between positions.
const RANDOM_WINDOW: usize = 16;
/// Maximum rows scanned to collect `RANDOM_WINDOW` live keys, since any number of expired keys may lie between them.
const RANDOM_ROWS_MAX: usize = 256;
/// Maximum number of random positions to try. Except on the last try, a position is rejected if no key follows it in
/// its slot. Otherwise the first keys after a gap, such as the slots of other shards, would be chosen far too often.
const RANDOM_POSITIONS_MAX: usize = 8;
/// Maximum rows scanned for any live key after random sampling has found none.
const RANDOM_FALLBACK_ROWS_MAX: usize = 100_000;

/// Returns the smallest byte string greater than all strings with this prefix, if there is one.
fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    prefix.iter().any(|&byte| byte != 0xff).then(|| after_prefix(prefix))
}

/// Returns a row range that covers all keys between two bounds. If a bound is a digested key, it may cover more.
fn rows_between(physical: Physical, (start, end): KeyBounds<'_>) -> RowRange {
    let row = |key: &[u8]| {
        let mut row = key_prefix(physical);
        row.extend_from_slice(&key[..key.len().min(NAME_MAX_BYTES)]);
        row
    };
    let start = match start {
        Bound::Unbounded => key_prefix(physical),
        Bound::Excluded(key) if !is_digested(key) => after_row(&row(key)),
        Bound::Included(key) | Bound::Excluded(key) => row(key),
    };
    let end = match end {
        Bound::Unbounded => after_prefix(&key_prefix(physical)),
        Bound::Included(key) | Bound::Excluded(key) if is_digested(key) => after_prefix(&row(key)),
        Bound::Included(key) => after_row(&row(key)),
        Bound::Excluded(key) => row(key),
    };
    RowRange { start, end }
}

fn pick(mut keys: Vec<Vec<u8>>, rng: &mut Rng) -> Option<Vec<u8>> {
    if keys.is_empty() {
        return None;
    }
    let chosen = rng.below(keys.len() as u64) as usize;
    Some(keys.swap_remove(chosen))
}

/// Digested keys with the same prefix. The files order them by digest, so they are buffered and sorted first.
struct DigestedGroup {
    keys: Vec<(Vec<u8>, Kind)>,
    reverse: bool,
}

impl DigestedGroup {
    fn takes(&self, key: &[u8]) -> bool {
        self.keys.first().is_none_or(|(first, _)| first[..NAME_MAX_BYTES] == key[..NAME_MAX_BYTES])
    }

    fn visit(&mut self, visit: &mut VisitKey<'_>) -> bool {
        self.keys.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        if self.reverse {
            self.keys.reverse();
        }
        self.keys.drain(..).all(|(key, kind)| visit(&key, kind))
    }
}

impl RowEngine {
    /// Visits the visible keys of a database in SCAN order, including expired ones.
    fn walk_positions(
        &self,
        reads: &Merged<'_>,
        physical: Physical,
        from: Position,
        visit: &mut VisitPosition<'_>,
    ) -> StorageResult<()> {
        let Some(hidden) = self.databases.hidden().slots() else {
            return self.walk_run(reads, physical, &(from..POSITION_COUNT), visit);
        };
        let mut going = true;
        for run in slot_runs(from, |slot| !hidden.contains(slot)) {
            self.walk_run(reads, physical, &run, &mut |position, key, meta| {
                going = visit(position, key, meta)?;
                Ok(going)
            })?;
            if !going {
                break;
            }
        }
        Ok(())
    }

    /// Visits the keys in a range of positions in order, including hidden and expired ones. A string's row may lack its
    /// value.
    pub(super) fn walk_run(
        &self,
        reads: &Merged<'_>,
        physical: Physical,
        run: &Range<Position>,
        visit: &mut VisitPosition<'_>,
    ) -> StorageResult<()> {
        let rows = self.rows_of_run(physical, run);
        let visit = &mut |row: &[u8], value: &[u8]| self.visit_position(reads, physical, (row, value), visit);
        // A walk with values reads many of them at once, and leaves them in the page cache.
        if self.reads_all_values { reads.walk(&rows, visit) } else { reads.walk_attributes(&rows, visit) }
    }

    /// Converts a range of positions to a range of rows in SCAN order.
    pub(super) fn rows_of_run(&self, physical: Physical, run: &Range<Position>) -> RowRange {
        let first_row = |position| rows_from_position(self.order, physical, position).start;
        RowRange { start: first_row(run.start), end: first_row(run.end) }
    }

    /// Visits the key of a row in SCAN order. In a B+ tree that is a slot index row, so the key's own row is looked up.
    pub(super) fn visit_position(
        &self,
        reads: &Merged<'_>,
        physical: Physical,
        (row, value): (&[u8], &[u8]),
        visit: &mut VisitPosition<'_>,
    ) -> StorageResult<bool> {
        let (position, part) = split_position(row)?;
        match self.order {
            KeyOrder::Slot => {
                let meta = Meta::decode(value)?;
                visit(position, meta.key(part), &meta)
            }
            KeyOrder::Bytes => {
                let key = index_name(part, value);
                let row = key_row(self.order, physical, slot_of_position(position), key);
                let going = reads.get_with(&row, |value| visit(position, key, &Meta::decode(value)?))?;
                going.ok_or_else(|| StorageError::Corrupt {
                    what: "slot index",
                    detail: format!("no row for a key of slot {}", slot_of(key).0),
                })
            }
        }
    }

    /// One step of SCAN. The cursor is the position to resume at, plus 1. Keys with the same position share a step.
    pub(super) fn scan_keys(
        &self,
        db: Db,
        cursor: ScanCursor,
        count: usize,
        now: UnixMs,
        visit: &mut VisitKey<'_>,
    ) -> StorageResult<ScanCursor> {
        let from = cursor.0.saturating_sub(1);
        let Some(database) = self.databases.get(db).filter(|_| from < POSITION_COUNT) else {
            return Ok(ScanCursor::START);
        };
        let mut next = ScanCursor::START;
        let (mut visited, mut last, mut stopped) = (0, None, false);
        self.walk_positions(&self.reads(), database.physical, from, &mut |position, key, meta| {
            // The cursor for the last position would not fit in 46 bits, so visit that position's keys in this step.
            let is_last = position + 1 == POSITION_COUNT;
            if !is_last && (stopped || (visited >= count.max(1) && last != Some(position))) {
                next = ScanCursor(position + 1);
                return Ok(false);
            }
            last = Some(position);
            if is_live(meta.expires_at, now) {
                visited += 1;
                stopped = !visit(key, meta.shape.kind());
            }
            Ok(true)
        })?;
        Ok(next)
    }

    /// Visits the live keys that start with `prefix`, in row order.
    pub(super) fn walk_prefix(
        &self,
        db: Db,
        prefix: &[u8],
        now: UnixMs,
        visit: &mut VisitKey<'_>,
    ) -> StorageResult<()> {
        let Some(database) = self.databases.get(db) else { return Ok(()) };
        match self.order {
            KeyOrder::Slot => self.walk_positions(&self.reads(), database.physical, 0, &mut |_, key, meta| {
                let wanted = key.starts_with(prefix) && is_live(meta.expires_at, now);
                Ok(!wanted || visit(key, meta.shape.kind()))
            }),
            KeyOrder::Bytes => {
                let behind = prefix_end(prefix);
                let end = behind.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                self.walk_range(db, (Bound::Included(prefix), end), false, now, visit)
            }
        }
    }

    /// Visits the live keys between two bounds in byte order, descending if `reverse`. Requires `KeyOrder::Bytes`.
    pub(super) fn walk_range(
        &self,
        db: Db,
        bounds: KeyBounds<'_>,
        reverse: bool,
        now: UnixMs,
        visit: &mut VisitKey<'_>,
    ) -> StorageResult<()> {
        assert_eq!(self.order, KeyOrder::Bytes, "the rows are ordered by key");
        let Some(database) = self.databases.get(db) else { return Ok(()) };
        let mut group = DigestedGroup { keys: Vec::new(), reverse };
        let mut going = true;
        let rows = rows_between(database.physical, bounds);
        self.reads().walk_either_way(&rows, reverse, &mut |row, value| {
            let meta = Meta::decode(value)?;
            let key = meta.key(key_part(KeyOrder::Bytes, row)?);
            if !is_live(meta.expires_at, now)
                || database.hidden.hides(key)
                || !RangeBounds::<[u8]>::contains(&bounds, key)
            {
                return Ok(true);
            }
            let kind = meta.shape.kind();
            if is_digested(key) && group.takes(key) {
                group.keys.push((key.to_vec(), kind));
                return Ok(true);
            }
            going = group.visit(visit);
            if going && is_digested(key) {
                group.keys.push((key.to_vec(), kind));
            } else if going {
                going = visit(key, kind);
            }
            Ok(going)
        })?;
        if going {
            group.visit(visit);
        }
        Ok(())
    }

    /// Returns up to `keys_max` live keys starting at `from`, scanning at most `rows_max` rows. Also returns the
    /// position of the first key found, even if it has expired.
    fn live_keys_from(
        &self,
        reads: &Merged<'_>,
        physical: Physical,
        from: Position,
        (keys_max, rows_max): (usize, usize),
        now: UnixMs,
    ) -> StorageResult<(Vec<Vec<u8>>, Option<Position>)> {
        let (mut keys, mut first, mut rows) = (Vec::new(), None, 0);
        self.walk_positions(reads, physical, from, &mut |position, key, meta| {
            first.get_or_insert(position);
            rows += 1;
            if is_live(meta.expires_at, now) {
                keys.push(key.to_vec());
            }
            Ok(keys.len() < keys_max && rows < rows_max)
        })?;
        Ok((keys, first))
    }

    pub(super) fn pick_random_key(&self, db: Db, now: UnixMs, rng: &mut Rng) -> StorageResult<Option<Vec<u8>>> {
        let Some(database) = self.databases.get(db).filter(|database| database.len > 0) else { return Ok(None) };
        let (reads, physical) = (self.reads(), database.physical);
        if database.len <= COUNTED_MAX {
            let (keys, _) = self.live_keys_from(&reads, physical, 0, (usize::MAX, usize::MAX), now)?;
            return Ok(pick(keys, rng));
        }
        for place in 1..=RANDOM_POSITIONS_MAX {
            let position = rng.below(POSITION_COUNT);
            let (_, first) = self.live_keys_from(&reads, physical, position, (1, 1), now)?;
            let in_slot = first.is_some_and(|first| slot_of_position(first) == slot_of_position(position));
            let Some(first) = first.filter(|_| in_slot || place == RANDOM_POSITIONS_MAX) else { continue };
            let (keys, _) = self.live_keys_from(&reads, physical, first, (RANDOM_WINDOW, RANDOM_ROWS_MAX), now)?;
            if !keys.is_empty() {
                return Ok(pick(keys, rng));
            }
        }
        let (keys, _) = self.live_keys_from(&reads, physical, 0, (1, RANDOM_FALLBACK_ROWS_MAX), now)?;
        Ok(keys.into_iter().next())
    }

    /// Returns up to `limit` keys whose expiry is before `now`, earliest first.
    pub(super) fn due_keys(&self, now: UnixMs, limit: usize) -> StorageResult<Vec<(UnixMs, Db, Vec<u8>)>> {
        let Some(last) = now.0.checked_sub(1).filter(|_| limit > 0) else { return Ok(Vec::new()) };
        let mut due = Vec::new();
        let reads = self.reads();
        for (db, database) in self.databases.iter().filter(|(_, database)| database.expires > 0) {
            let mut left = limit;
            database.expiries_until(&reads, UnixMs(last), &mut |row, value| {
                let (at, part) = split_expiry(row)?;
                due.push((at, db, index_name(part, value).to_vec()));
                left -= 1;
                Ok(left > 0)
            })?;
        }
        due.sort_unstable();
        due.truncate(limit);
        Ok(due)
    }

    pub(super) fn remove_expired(
        &mut self,
        now: UnixMs,
        limit: usize,
        removed: &mut dyn FnMut(Db, &[u8]),
    ) -> StorageResult<usize> {
        let due = self.due_keys(now, limit)?;
        for (_, db, key) in &due {
            let at = Address::new(*db, key);
            let old = self.known(at)?;
            if old.is_none() {
                let detail = format!("no row for a key of slot {}", at.slot.0);
                return Err(StorageError::Corrupt { what: "expiry index", detail });
            }
            self.replace(at, old, None)?;
            removed(*db, key);
        }
        Ok(due.len())
    }
}
