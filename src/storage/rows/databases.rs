//! The physical numbers, key counters and expiry bounds of a row engine's databases.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use parking_lot::Mutex;

use super::field_times::{field_due_prefix, field_due_start};
use super::format::{
    Physical, Position, RowRange, after_prefix, database_row, database_rows, database_value, decode_database,
    expiry_prefix, expiry_start, index_name, slot_of_position, split_expiry,
};
use super::front::Front;
use super::overlay::{Merged, Overlay};
use super::slot_counts::SlotCounts;
use super::store::VisitRow;
use crate::storage::StorageResult;
use crate::storage::hidden::Hidden;
use crate::types::{Db, Slot, UnixMs};

/// While slots are hidden, a search for the earliest expiry scans at most this far past the requested time.
const LOOK_AHEAD_MS: i64 = 100;

/// The earliest expiry among a database's visible keys, or a lower bound for it.
///
/// Removing the earliest key leaves a lower bound, from which the next reader resumes the search. Otherwise each sweep
/// would scan the tombstones of all earlier sweeps in an LSM tree. Concurrent readers may update the bound, because
/// they all find the same result.
#[derive(Debug)]
struct Earliest {
    at_or_after: AtomicI64,
    exact: AtomicBool,
}

impl Earliest {
    fn bound(at: i64, exact: bool) -> Self {
        Self { at_or_after: AtomicI64::new(at), exact: AtomicBool::new(exact) }
    }

    fn at_or_after(&self) -> UnixMs {
        UnixMs(self.at_or_after.load(Ordering::Acquire))
    }

    /// Returns a copy that is marked inexact, because another reader may be updating this one.
    fn lower_bound(&self) -> Self {
        Self::bound(self.at_or_after().0, false)
    }

    fn is_exact(&self) -> bool {
        self.exact.load(Ordering::Acquire)
    }

    /// Raises the lower bound. Never lowers it, because another reader may have found the exact value meanwhile.
    fn raise(&self, UnixMs(at): UnixMs) {
        self.at_or_after.fetch_max(at, Ordering::AcqRel);
    }

    fn set(&self, UnixMs(at): UnixMs, exact: bool) {
        self.at_or_after.store(at, Ordering::Release);
        self.exact.store(exact, Ordering::Release);
    }
}

#[derive(Debug)]
pub(super) struct Database {
    pub(super) physical: Physical,
    /// Number of keys, including hidden ones.
    pub(super) len: u64,
    pub(super) expires: u64,
    /// Shared with any slot image that is being read.
    pub(super) counts: Arc<Mutex<SlotCounts>>,
    pub(super) hidden: Hidden,
    /// The position at which `clear_slots` resumes. The slot of this position has no keys at lower positions.
    pub(super) cleared_until: Option<Position>,
    earliest: Earliest,
    /// Where scans of the expiry index start. A time alone (`earliest`) would not skip the tombstones of the many rows
    /// that may share its millisecond.
    expiries: Front,
    /// Like `earliest`, for hash fields. `i64::MAX` means that no visible field has an expiry.
    earliest_field: Earliest,
    field_dues: Front,
    dirty: bool,
}

impl Database {
    fn new(physical: Physical, hidden: &Hidden) -> Self {
        let never = || Earliest::bound(i64::MAX, true);
        Self {
            physical,
            len: 0,
            expires: 0,
            counts: Arc::default(),
            hidden: hidden.clone(),
            cleared_until: None,
            earliest: never(),
            expiries: Front::default(),
            earliest_field: never(),
            field_dues: Front::default(),
            dirty: true,
        }
    }

    fn copy(&self) -> Self {
        Self {
            counts: Arc::new(self.counts.lock().clone().into()),
            hidden: self.hidden.clone(),
            earliest: self.earliest.lower_bound(),
            expiries: self.expiries.clone(),
            earliest_field: self.earliest_field.lower_bound(),
            field_dues: self.field_dues.clone(),
            ..*self
        }
    }

    pub(super) fn key_added(&mut self, slot: Slot) {
        self.cleared_until.take_if(|until| slot_of_position(*until) == slot);
        self.len += 1;
        self.dirty = true;
    }

    pub(super) fn key_removed(&mut self) {
        assert!(self.len > 0, "the count of keys covers every key");
        self.len -= 1;
        self.dirty = true;
    }

    pub(super) fn expiry_added(&mut self, slot: Slot, at: UnixMs, row: &[u8], value: &[u8]) {
        if !self.hidden.contains(slot) {
            self.expiries.added(row, value);
            if self.expires == 0 || at <= self.earliest.at_or_after() {
                self.earliest.set(at, true);
            }
        }
        self.expires += 1;
        self.dirty = true;
    }

    pub(super) fn expiry_removed(&mut self, at: UnixMs, row: &[u8]) {
        self.expiries.removed(row);
        assert!(self.expires > 0, "the count of expiries covers every expiry");
        if at == self.earliest.at_or_after() {
            self.earliest.set(at, false);
        }
        self.expires -= 1;
        self.dirty = true;
    }

    /// Visits the expiry rows of visible keys with times up to and including `last`.
    pub(super) fn expiries_until(
        &self,
        reads: &Merged<'_>,
        last: UnixMs,
        visit: &mut VisitRow<'_>,
    ) -> StorageResult<()> {
        let start = expiry_start(self.physical, self.earliest.at_or_after());
        let end = match last.0.checked_add(1) {
            Some(next) => expiry_start(self.physical, UnixMs(next)),
            None => after_prefix(&expiry_prefix(self.physical)),
        };
        self.expiries.walk_without(reads, RowRange { start, end }, |row, value| self.hides_row(row, value), visit)
    }

    /// Records a new row of the field expiry index, for a hash whose earliest field expires at `at`.
    pub(super) fn field_due_added(&mut self, slot: Slot, at: UnixMs, row: &[u8], value: &[u8]) {
        if self.hidden.contains(slot) {
            return;
        }
        self.field_dues.added(row, value);
        if at <= self.earliest_field.at_or_after() {
            self.earliest_field.set(at, true);
        }
    }

    pub(super) fn field_due_removed(&mut self, at: UnixMs, row: &[u8]) {
        self.field_dues.removed(row);
        if at == self.earliest_field.at_or_after() {
            self.earliest_field.set(at, false);
        }
    }

    /// Visits the field expiry index rows of visible hashes with times up to and including `last`.
    pub(super) fn field_dues_until(
        &self,
        reads: &Merged<'_>,
        last: UnixMs,
        visit: &mut VisitRow<'_>,
    ) -> StorageResult<()> {
        let start = field_due_start(self.physical, self.earliest_field.at_or_after());
        let end = match last.0.checked_add(1) {
            Some(next) => field_due_start(self.physical, UnixMs(next)),
            None => after_prefix(&field_due_prefix(self.physical)),
        };
        self.field_dues.walk_without(reads, RowRange { start, end }, |row, value| self.hides_row(row, value), visit)
    }

    /// Returns false only if no field of a visible hash has expired. Reads no rows.
    pub(super) fn may_have_due_fields(&self, now: UnixMs) -> bool {
        self.earliest_field.at_or_after() < now
    }

    /// Returns the earliest field expiry of any visible hash; see [`Self::find_earliest`].
    pub(super) fn next_field_expiry(&self, reads: &Merged<'_>, last: UnixMs) -> Option<UnixMs> {
        let at =
            self.find_earliest(&self.earliest_field, last, |last, visit| self.field_dues_until(reads, last, visit));
        Some(at).filter(|&at| at < UnixMs(i64::MAX))
    }

    /// Returns the earliest expiry of any visible key; see [`Self::find_earliest`].
    pub(super) fn next_expiry(&self, reads: &Merged<'_>, last: UnixMs) -> Option<UnixMs> {
        if self.expires == 0 {
            return None;
        }
        let at = self.find_earliest(&self.earliest, last, |last, visit| self.expiries_until(reads, last, visit));
        // All keys with an expiry may be hidden.
        Some(at).filter(|&at| at < UnixMs(i64::MAX) || self.hidden.slots().is_none())
    }

    /// Returns the earliest time in an expiry index or, if that time is after `last`, possibly just a lower bound that
    /// is also after `last`. On a read error, returns the current lower bound.
    fn find_earliest(
        &self,
        earliest: &Earliest,
        last: UnixMs,
        walk: impl FnOnce(UnixMs, &mut VisitRow<'_>) -> StorageResult<()>,
    ) -> UnixMs {
        if !earliest.is_exact() && earliest.at_or_after() <= last {
            // While slots are hidden, limit the scan, so that one call need not skip the rows of all hidden keys.
            let ahead_ms = if self.hidden.slots().is_some() { LOOK_AHEAD_MS } else { i64::MAX };
            let until = last.0.max(0).saturating_add(ahead_ms);
            let mut first = None;
            let looked = walk(UnixMs(until), &mut |row, _| {
                first = Some(split_expiry(row)?.0);
                Ok(false)
            });
            match (looked, first) {
                (Ok(()), Some(first)) => earliest.set(first, true),
                (Ok(()), None) if until == i64::MAX => earliest.set(UnixMs(until), true),
                (Ok(()), None) => earliest.raise(UnixMs(until)),
                (Err(_), _) => {}
            }
        }
        earliest.at_or_after()
    }

    /// Returns whether a row of an expiry index belongs to a hidden key.
    fn hides_row(&self, row: &[u8], value: &[u8]) -> bool {
        self.hidden.slots().is_some() && split_expiry(row).is_ok_and(|(_, it)| self.hidden.hides(index_name(it, value)))
    }

    fn hide(&mut self, hidden: &Hidden) {
        let counts = self.counts.lock();
        let shows_keys = self.hidden.iter().any(|slot| !hidden.contains(slot) && counts.may_have_keys(slot));
        // Hiding more keys leaves a lower bound valid. Keeping it avoids scanning the tombstones before it.
        for earliest in [&self.earliest, &self.earliest_field] {
            earliest.set(if shows_keys { UnixMs(i64::MIN) } else { earliest.at_or_after() }, false);
        }
        if shows_keys {
            (self.expiries, self.field_dues) = Default::default();
        }
        self.hidden = hidden.clone();
    }
}

/// All logical databases that have ever been written to or swapped.
#[derive(Debug)]
pub(super) struct Databases {
    by_number: BTreeMap<Db, Database>,
    next_physical: u32,
    /// The hidden slots, which are the same for every database.
    hidden: Hidden,
}

impl Databases {
    pub(super) fn load(reads: &Merged<'_>, next_physical: u32) -> StorageResult<Self> {
        let mut by_number = BTreeMap::new();
        reads.walk(&database_rows(), &mut |row, value| {
            let (db, physical, len, expires) = decode_database(row, value)?;
            let earliest = Earliest::bound(i64::MIN, false);
            let earliest_field = Earliest::bound(i64::MIN, false);
            let counts = Arc::new(Mutex::new(if len > 0 { SlotCounts::unknown() } else { SlotCounts::default() }));
            let empty = Database::new(physical, &Hidden::default());
            let database = Database { len, expires, counts, earliest, earliest_field, dirty: false, ..empty };
            by_number.insert(db, database);
            Ok(true)
        })?;
        Ok(Self { by_number, next_physical, hidden: Hidden::default() })
    }

    pub(super) fn copy(&self) -> Self {
        let mut copy = Self { by_number: BTreeMap::new(), hidden: self.hidden.clone(), ..*self };
        copy.by_number.extend(self.iter().map(|(db, database)| (db, database.copy())));
        copy
    }

    pub(super) fn hidden(&self) -> &Hidden {
        &self.hidden
    }

    pub(super) fn hide(&mut self, hidden: &Hidden) {
        self.hidden = hidden.clone();
        self.by_number.values_mut().for_each(|database| database.hide(hidden));
    }

    pub(super) fn next_physical(&self) -> u32 {
        self.next_physical
    }

    fn new_physical(&mut self) -> Physical {
        let physical = Physical(self.next_physical);
        self.next_physical = self.next_physical.checked_add(1).expect("databases are emptied less than 2^32 times");
        physical
    }

    /// Returns `None` if the database has never been written to or swapped.
    pub(super) fn get(&self, db: Db) -> Option<&Database> {
        self.by_number.get(&db)
    }

    /// Returns a database for writing, creating it if needed.
    pub(super) fn get_mut(&mut self, db: Db) -> &mut Database {
        if !self.by_number.contains_key(&db) {
            let physical = self.new_physical();
            self.by_number.insert(db, Database::new(physical, &self.hidden));
        }
        self.by_number.get_mut(&db).expect("it was just inserted")
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Db, &Database)> {
        self.by_number.iter().map(|(&db, database)| (db, database))
    }

    /// Empties a database by giving it a new physical number. Returns its former state, unless it had no keys.
    pub(super) fn empty(&mut self, db: Db) -> Option<Database> {
        self.get(db).filter(|database| database.len > 0)?;
        let fresh = Database::new(self.new_physical(), &self.hidden);
        self.by_number.insert(db, fresh)
    }

    /// Undoes [`Self::empty`].
    pub(super) fn put_back(&mut self, db: Db, former: Database) {
        self.by_number.insert(db, Database { dirty: true, ..former });
    }

    pub(super) fn swap(&mut self, a: Db, b: Db) {
        if a == b {
            return;
        }
        // Create a missing database as empty, so that after the swap it overwrites the stored row of the other number.
        for db in [a, b] {
            self.get_mut(db).dirty = true;
        }
        let of_a = self.by_number.remove(&a).expect("both are there");
        let of_b = self.by_number.insert(b, of_a).expect("both are there");
        self.by_number.insert(a, of_b);
    }

    /// Puts the rows of all dirty databases into the overlay.
    pub(super) fn write(&self, overlay: &mut Overlay) {
        for (db, database) in self.iter().filter(|(_, database)| database.dirty) {
            overlay.put(database_row(db), database_value(database.physical, database.len, database.expires));
        }
    }

    pub(super) fn written(&mut self) {
        for database in self.by_number.values_mut() {
            database.dirty = false;
        }
    }
}
