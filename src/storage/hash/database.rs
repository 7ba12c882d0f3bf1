//! One logical database: a table for each non-empty slot, with counters and expiry indexes across all slots.

mod journal;

use std::sync::Arc;

use self::journal::Journal;
use super::access;
use super::blob::Blob;
use super::census::{Census, GROUP, GROUPS, Prefixes};
use super::changes::Changes;
use super::dense::{hash_of, record_bytes};
use super::due_keys::DueKeys;
use super::expiry::Due;
use super::record::{self, Payload, Record};
use super::slot_map::SlotMap;
use super::slot_table::{Large, SlotTable, field_due};
use super::snapshot::Part;
use crate::storage::Address;
use crate::storage::hidden::Hidden;
use crate::types::compaction::{Compaction, Step};
use crate::types::eviction::Amount;
use crate::types::rng::Rng;
use crate::types::{SLOT_COUNT, Slot, UnixMs};

const SLOTS: usize = SLOT_COUNT as usize;

/// Number of samples after which [`Database::random`] falls back to scanning for a live key.
const RANDOM_TRIES: usize = 100;

pub(super) enum NewValue<'a> {
    /// Stored in the key's record.
    Inline(Payload<'a>),
    /// Stored outside the record.
    Large(Large),
}

pub(super) struct Database {
    slots: SlotMap<SlotTable>,
    /// A bit for each slot that has keys.
    occupied: [u64; GROUPS],
    group_keys: [u32; GROUPS],
    keys: u64,
    with_expiry: u64,
    expiries: DueKeys,
    /// The hashes that have expiring fields, ordered by their earliest field expiry.
    field_expiries: DueKeys,
    /// Approximate bytes of all keys and values.
    bytes: usize,
    census: Census,
    hidden: Hidden,
    /// Running snapshots that still need this database's earlier state.
    frozen: Vec<Arc<Part>>,
    journal: Journal,
}

#[derive(Clone, Copy)]
struct HashedKey<'k> {
    slot: Slot,
    hash: u64,
    key: &'k [u8],
}

impl Database {
    pub(super) fn new(prefixes: Prefixes, hidden: Hidden, has_savepoint: bool) -> Self {
        Self {
            slots: SlotMap::new(),
            occupied: [0; GROUPS],
            group_keys: [0; GROUPS],
            keys: 0,
            with_expiry: 0,
            expiries: DueKeys::default(),
            field_expiries: DueKeys::default(),
            bytes: 0,
            census: Census::new(prefixes),
            hidden,
            frozen: Vec::new(),
            journal: Journal::new(has_savepoint),
        }
    }

    // ---- reading ----

    /// Number of keys, including those in hidden slots, which the shard stores but does not own.
    pub(super) fn len(&self) -> u64 {
        self.keys
    }

    pub(super) fn visible_len(&self) -> u64 {
        self.keys - self.keys_in(self.hidden.iter())
    }

    pub(super) fn keys_in(&self, slots: impl Iterator<Item = Slot>) -> u64 {
        slots.filter_map(|slot| self.slot(slot)).map(|table| table.table.len() as u64).sum()
    }

    /// Number of visible keys with an expiry.
    pub(super) fn with_expiry(&self) -> u64 {
        self.with_expiry - self.hidden.iter().map(|slot| self.census.volatile_in(slot)).sum::<u64>()
    }

    #[inline]
    pub(super) fn hides(&self, slot: Slot) -> bool {
        self.hidden.contains(slot)
    }

    pub(super) fn bytes(&self) -> usize {
        let due = self.expiries.bytes() + self.field_expiries.bytes();
        size_of::<Self>() + self.slots.index_bytes() + self.bytes + due
    }

    /// Returns the count and size of all keys, excluding the expiry indexes.
    pub(super) fn amount(&self) -> Amount {
        Amount { keys: self.keys, bytes: self.bytes as u64 }
    }

    pub(super) fn census(&self) -> &Census {
        &self.census
    }

    pub(super) fn keys_in_group(&self, group: usize) -> u32 {
        self.group_keys[group]
    }

    /// Returns the earliest expiry of a visible key, unless it is later than `last`.
    pub(super) fn first_due(&self, last: UnixMs) -> Option<Due> {
        self.expiries.first(&self.hidden, last)
    }

    /// The expiry times of all keys in order, hidden ones included.
    pub(super) fn expiry_times(&self) -> impl Iterator<Item = UnixMs> {
        self.expiries.index.after(None).map(|due| due.at)
    }

    /// Returns the earliest field expiry of a visible hash, unless it is later than `last`.
    pub(super) fn first_field_due(&self, last: UnixMs) -> Option<Due> {
        self.field_expiries.first(&self.hidden, last)
    }

    #[inline]
    pub(super) fn slot(&self, slot: Slot) -> Option<&SlotTable> {
        self.slots.get(slot)
    }

    /// Returns the first non-empty slot at or after `from`.
    pub(super) fn next_occupied(&self, from: usize) -> Option<Slot> {
        if from >= SLOTS {
            return None;
        }
        let mut group = from / GROUP;
        let mut word = self.occupied[group] & (u64::MAX << (from % GROUP));
        while word == 0 {
            group += 1;
            word = *self.occupied.get(group)?;
        }
        Some(Slot((group * GROUP) as u16 + word.trailing_zeros() as u16))
    }

    /// Returns the first visible, non-empty slot at or after `from`.
    pub(super) fn next_visible(&self, from: usize) -> Option<Slot> {
        let mut slot = self.next_occupied(from)?;
        while self.hides(slot) {
            slot = self.next_occupied(usize::from(slot.0) + 1)?;
        }
        Some(slot)
    }

    /// Iterates over the tables of the visible slots in ascending order.
    fn visible_tables(&self) -> impl Iterator<Item = &SlotTable> {
        let mut next = 0;
        std::iter::from_fn(move || {
            let slot = self.next_visible(next)?;
            next = usize::from(slot.0) + 1;
            self.slot(slot)
        })
    }

    #[inline]
    pub(super) fn find(&self, slot: Slot, hash: u64, key: &[u8]) -> Option<usize> {
        self.slot(slot)?.table.find(hash, key)
    }

    #[inline]
    pub(super) fn find_record(&self, slot: Slot, hash: u64, key: &[u8]) -> Option<(usize, Record<'_>)> {
        let table = &self.slot(slot)?.table;
        table.find(hash, key).map(|position| (position, table.record(position)))
    }

    /// Returns the record at `position`, which must exist.
    #[inline(always)]
    pub(super) fn record(&self, slot: Slot, position: usize) -> Record<'_> {
        self.slot(slot).expect("the position was found").table.record(position)
    }

    /// Returns the position of the key whose expiry index entry is `due`. If several keys share it, the smallest wins.
    pub(super) fn find_due(&self, due: Due) -> Option<usize> {
        let due_of = |record: Record<'_>| Some(Due::of(record.expires_at()?, due.slot, record.key()));
        self.expiries.index.find_first(due, &self.slot(due.slot)?.table, due_of)
    }

    /// Returns the position of the hash whose earliest field expiry matches `due`. The smallest name wins a tie.
    pub(super) fn find_field_due(&self, due: Due) -> Option<usize> {
        let table = self.slot(due.slot)?;
        let due_of = |record: Record<'_>| match record.payload() {
            Payload::Large(index) => Some(Due::of(field_due(table.large(index))?, due.slot, record.key())),
            _ => None,
        };
        self.field_expiries.index.find_first(due, &table.table, due_of)
    }

    pub(super) fn clock(&self, slot: Slot, position: usize) -> u32 {
        self.slot(slot).expect("the position was found").table.entries()[position].clock()
    }

    /// Returns a random visible, unexpired key. The choice is uniform unless `RANDOM_TRIES` samples have all expired.
    pub(super) fn random(&self, now: UnixMs, rng: &mut Rng) -> Option<&[u8]> {
        let mut group_keys = self.group_keys;
        for slot in self.hidden.iter() {
            group_keys[usize::from(slot.0) / GROUP] -= self.slot(slot).map_or(0, |table| table.table.len() as u32);
        }
        let keys = match self.hidden.slots() {
            None => self.keys,
            Some(_) => group_keys.iter().copied().map(u64::from).sum(),
        };
        if keys == 0 {
            return None;
        }
        let drawn =
            (0..RANDOM_TRIES).map(|_| self.nth(&group_keys, rng.below(keys))).find(|record| !record.is_expired(now));
        let any_live = || {
            let mut records = self.visible_tables().flat_map(|slot| slot.table.entries().iter()).map(Record::of);
            records.find(|record| !record.is_expired(now))
        };
        drawn.or_else(any_live).map(Record::key)
    }

    /// Returns the `index`-th visible key. `group_keys` counts the visible keys in each slot group.
    fn nth(&self, group_keys: &[u32; GROUPS], mut index: u64) -> Record<'_> {
        for (group, &count) in group_keys.iter().enumerate() {
            if index >= u64::from(count) {
                index -= u64::from(count);
                continue;
            }
            let slots = (group * GROUP..(group + 1) * GROUP).map(|slot| Slot(slot as u16));
            for slot in slots.filter(|&slot| !self.hides(slot)).filter_map(|slot| self.slot(slot)) {
                if index < slot.table.len() as u64 {
                    return slot.table.record(index as usize);
                }
                index -= slot.table.len() as u64;
            }
        }
        unreachable!("the counts of the groups add up to the number of keys")
    }

    // ---- writing ----

    /// Hides these slots, and shows all others.
    pub(super) fn hide(&mut self, hidden: &Hidden) {
        self.hidden = hidden.clone();
        self.expiries.rewind();
        self.field_expiries.rewind();
    }

    /// Returns a slot's table for adding keys. A missing table is created with capacity for `keys`.
    #[inline]
    fn slot_or_new(&mut self, slot: Slot, keys: usize) -> &mut SlotTable {
        self.before_change(slot, &[]);
        self.slots.get_or_insert_with(slot, || SlotTable::with_capacity(keys))
    }

    /// Returns a slot's table for replacing the key at `position`.
    #[inline]
    fn slot_to_overwrite(&mut self, slot: Slot, position: usize) -> &mut SlotTable {
        self.before_change(slot, &[position]);
        self.slots.get_mut(slot).expect("the position was found")
    }

    /// Returns a slot's table for a change that affects both the key at `position` and the last key.
    #[inline]
    fn slot_to_reorder(&mut self, slot: Slot, position: usize) -> &mut SlotTable {
        if !self.frozen.is_empty() {
            let last = self.slot(slot).expect("the position was found").table.len() - 1;
            self.save_for_snapshots(slot, &[position, last]);
        }
        self.slots.get_mut(slot).expect("the position was found")
    }

    /// Lets running snapshots save the slot's length and the keys at `positions`. Every change to a slot must first
    /// call this or `save_for_snapshots`.
    #[inline]
    fn before_change(&mut self, slot: Slot, positions: &[usize]) {
        if !self.frozen.is_empty() {
            self.save_for_snapshots(slot, positions);
        }
    }

    #[cold]
    fn save_for_snapshots(&mut self, slot: Slot, positions: &[usize]) {
        self.frozen.retain(|part| !part.is_over());
        let table = self.slots.get(slot);
        for part in &self.frozen {
            part.before_change(slot, table, positions);
        }
    }

    /// Creates a slot's table, if it is missing, with capacity for `keys` keys that are about to be loaded.
    pub(super) fn reserve(&mut self, slot: Slot, keys: usize) {
        self.slot_or_new(slot, keys);
    }

    /// Sets a key. `position` is its current position, or `None` if it does not exist.
    #[inline(always)]
    pub(super) fn put(
        &mut self,
        Address { slot, key, .. }: Address<'_>,
        hash: u64,
        position: Option<usize>,
        expires_at: Option<UnixMs>,
        value: NewValue<'_>,
        clock: u32,
    ) {
        if self.has_savepoint() {
            self.before_put(slot, position, matches!(value, NewValue::Inline(_)));
        }
        match position {
            Some(position) => self.replace(HashedKey { slot, hash, key }, position, expires_at, value, clock),
            None => self.insert(HashedKey { slot, hash, key }, expires_at, value, clock),
        }
    }

    fn insert(
        &mut self,
        HashedKey { slot, hash, key }: HashedKey<'_>,
        expires_at: Option<UnixMs>,
        value: NewValue<'_>,
        clock: u32,
    ) {
        let table = self.slot_or_new(slot, 0);
        let mut fields_due = None;
        let (payload, large_bytes) = match value {
            NewValue::Inline(payload) => (payload, 0),
            NewValue::Large(large) => {
                let bytes = large.bytes();
                fields_due = field_due(&large);
                (Payload::Large(table.add_large(large)), bytes)
            }
        };
        let blob = record::create(key, expires_at, payload, access::first(clock));
        let bytes = record_bytes(&blob) + large_bytes;
        table.table.push(hash, blob);
        self.count_added_key(slot, bytes);
        self.census.add(slot, key, expires_at.is_some(), bytes);
        self.change_expiry((slot, hash, key), None, expires_at);
        self.change_field_expiry((slot, hash, key), None, fields_due);
    }

    /// Adds a prebuilt record and its large value. Returns `false`, adding nothing, if the key exists. `make` builds
    /// the record from the index of the large value.
    pub(super) fn load(
        &mut self,
        slot: Slot,
        key: &[u8],
        large: Option<Large>,
        make: impl FnOnce(Option<u32>) -> Blob,
    ) -> bool {
        let hash = hash_of(key);
        let table = self.slot_or_new(slot, 0);
        if table.table.find(hash, key).is_some() {
            return false;
        }
        let fields_due = large.as_ref().and_then(field_due);
        let blob = make(large.map(|large| table.add_large(large)));
        let bytes = table.key_bytes(&blob);
        let expires_at = Record::of(&blob).expires_at();
        table.table.push(hash, blob);
        self.count_added_key(slot, bytes);
        self.census.add(slot, key, expires_at.is_some(), bytes);
        self.change_expiry((slot, hash, key), None, expires_at);
        self.change_field_expiry((slot, hash, key), None, fields_due);
        true
    }

    /// Reserves index capacity for `keys` more keys, if the slot has a table.
    pub(super) fn reserve_more(&mut self, slot: Slot, keys: usize) {
        if let Some(table) = self.slots.get_mut(slot) {
            table.table.reserve(keys);
        }
    }

    /// Updates the byte count of the database, and that of the slot if it still has a table.
    #[inline]
    fn update_byte_counts(&mut self, slot: Slot, freed: usize, added: usize) {
        self.bytes = self.bytes - freed + added;
        if let Some(table) = self.slots.get_mut(slot) {
            table.bytes = table.bytes - freed + added;
        }
    }

    fn count_added_key(&mut self, slot: Slot, bytes: usize) {
        let group = usize::from(slot.0) / GROUP;
        self.occupied[group] |= 1 << (usize::from(slot.0) % GROUP);
        self.group_keys[group] += 1;
        self.keys += 1;
        self.update_byte_counts(slot, 0, bytes);
    }

    #[inline]
    fn replace(
        &mut self,
        at @ HashedKey { slot, hash, key }: HashedKey<'_>,
        position: usize,
        expires_at: Option<UnixMs>,
        value: NewValue<'_>,
        clock: u32,
    ) {
        let blob = self.slot_to_overwrite(slot, position).table.blob_mut(position);
        let (clock, old_expires_at) = (access::next(blob.clock(), clock), Record::of(blob).expires_at());
        match value {
            NewValue::Inline(payload) if record::overwrite(blob, expires_at, payload) => blob.set_clock(clock),
            value => self.reallocate(at, position, expires_at, value, clock),
        }
        self.change_expiry((slot, hash, key), old_expires_at, expires_at);
    }

    /// Gives a key a new record with this clock. The caller must call `before_change` and update the expiry index.
    #[inline(never)]
    fn reallocate(
        &mut self,
        HashedKey { slot, hash, key }: HashedKey<'_>,
        position: usize,
        expires_at: Option<UnixMs>,
        value: NewValue<'_>,
        clock: u32,
    ) {
        let table = self.slots.get_mut(slot).expect("the position was found");
        let old = table.table.record(position);
        let had_expiry = old.expires_at().is_some();
        let old_large = match old.payload() {
            Payload::Large(index) => Some(index),
            _ => None,
        };
        let mut freed = record_bytes(&table.table.entries()[position]);
        let (mut old_fields_due, mut fields_due) = (None, None);
        if let Some(index) = old_large {
            let large = table.take_large(index);
            freed += large.bytes();
            old_fields_due = field_due(&large);
            free(large);
        }
        let mut added = 0;
        let payload = match value {
            NewValue::Inline(payload) => payload,
            NewValue::Large(large) => {
                added += large.bytes();
                fields_due = field_due(&large);
                Payload::Large(table.add_large(large))
            }
        };
        let blob = table.table.blob_mut(position);
        *blob = record::create(key, expires_at, payload, clock);
        added += record_bytes(blob);
        if (freed, had_expiry) != (added, expires_at.is_some()) {
            self.update_byte_counts(slot, freed, added);
            self.census.remove(slot, key, had_expiry, freed);
            self.census.add(slot, key, expires_at.is_some(), added);
        }
        self.change_field_expiry((slot, hash, key), old_fields_due, fields_due);
    }

    /// Sets or clears the expiry of the key at `position`.
    pub(super) fn set_expiry(
        &mut self,
        (slot, hash, key): (Slot, u64, &[u8]),
        position: usize,
        expires_at: Option<UnixMs>,
    ) {
        if self.has_savepoint() {
            self.before_set_expiry(slot, position);
        }
        let table = self.slot_to_overwrite(slot, position);
        let freed = table.key_bytes(&table.table.entries()[position]);
        let blob = table.table.blob_mut(position);
        let old = Record::of(blob);
        let old_expires_at = old.expires_at();
        let new = record::create(key, expires_at, old.payload(), blob.clock());
        let added = freed - record_bytes(blob) + record_bytes(&new);
        *blob = new;
        self.update_byte_counts(slot, freed, added);
        self.census.remove(slot, key, old_expires_at.is_some(), freed);
        self.census.add(slot, key, expires_at.is_some(), added);
        self.change_expiry((slot, hash, key), old_expires_at, expires_at);
    }

    pub(super) fn touch(&self, slot: Slot, position: usize, clock: u32) {
        access::touch(&self.slot(slot).expect("the position was found").table.entries()[position], clock);
    }

    /// Records an access and modifies a large value in place. `change` must record its writes in [`Changes`].
    pub(super) fn change_large<T>(
        &mut self,
        slot: Slot,
        position: usize,
        index: u32,
        clock: u32,
        change: impl FnOnce(&mut Large, &mut Changes) -> T,
    ) -> T {
        self.touch(slot, position, clock);
        self.change_large_untouched(slot, position, index, change)
    }

    /// Like `change_large`, but does not update the access clock.
    #[inline]
    pub(super) fn change_large_untouched<T>(
        &mut self,
        slot: Slot,
        position: usize,
        index: u32,
        change: impl FnOnce(&mut Large, &mut Changes) -> T,
    ) -> T {
        if self.has_savepoint() {
            self.before_change_large(slot, position);
        }
        self.change_large_unjournaled(slot, position, index, change)
    }

    /// Like `change_large_untouched`, but adds no journal entry for the key.
    #[inline]
    fn change_large_unjournaled<T>(
        &mut self,
        slot: Slot,
        position: usize,
        index: u32,
        change: impl FnOnce(&mut Large, &mut Changes) -> T,
    ) -> T {
        self.before_change(slot, &[position]);
        let table = self.slots.get_mut(slot).expect("the position was found");
        let large = table.large_mut(index);
        let (freed, old_fields_due) = (large.bytes(), field_due(large));
        let result = change(large, &mut self.journal.changes);
        let (added, fields_due) = (large.bytes(), field_due(large));
        if freed != added {
            table.bytes = table.bytes - freed + added;
            self.bytes = self.bytes - freed + added;
            let record = table.table.record(position);
            let class = self.census.class_of(record.key(), record.expires_at().is_some());
            self.census.resize(class, freed, added);
        }
        if old_fields_due != fields_due {
            let key = self.record(slot, position).key().to_vec();
            self.change_field_expiry((slot, hash_of(&key), &key), old_fields_due, fields_due);
        }
        result
    }

    pub(super) fn remove(&mut self, slot: Slot, hash: u64, position: usize) {
        let (record, large) = self.take(slot, hash, position);
        if self.has_savepoint() {
            self.after_take(slot, position, record, large);
        } else if let Some(large) = large {
            free(large);
        }
    }

    /// Removes the key at `position` and returns its record and its large value, if any. Under a savepoint the caller
    /// must then call [`Self::after_take`].
    pub(super) fn take(&mut self, slot: Slot, hash: u64, position: usize) -> (Blob, Option<Large>) {
        let table = self.slot_to_reorder(slot, position);
        let blob = table.table.swap_remove(hash, position);
        let record = Record::of(&blob);
        let expires_at = record.expires_at();
        let large = match record.payload() {
            Payload::Large(index) => Some(table.take_large(index)),
            _ => None,
        };
        let freed = record_bytes(&blob) + large.as_ref().map_or(0, Large::bytes);
        let fields_due = large.as_ref().and_then(field_due);
        let group = usize::from(slot.0) / GROUP;
        if table.table.len() == 0 {
            self.slots.remove(slot);
            self.occupied[group] &= !(1 << (usize::from(slot.0) % GROUP));
        }
        self.group_keys[group] -= 1;
        self.keys -= 1;
        self.update_byte_counts(slot, freed, 0);
        let key = Record::of(&blob).key();
        self.census.remove(slot, key, expires_at.is_some(), freed);
        self.change_expiry((slot, hash, key), expires_at, None);
        self.change_field_expiry((slot, hash, key), fields_due, None);
        (blob, large)
    }

    /// Updates the field expiry index after a hash's earliest field expiry has changed.
    #[inline(always)]
    fn change_field_expiry(&mut self, (slot, hash, key): (Slot, u64, &[u8]), old: Option<UnixMs>, new: Option<UnixMs>) {
        if old == new {
            return;
        }
        if let Some(at) = old {
            self.field_expiries.remove(Due::of(at, slot, key), key);
        }
        if let Some(at) = new {
            self.field_expiries.insert(Due::of(at, slot, key), hash, key, &self.hidden);
        }
    }

    /// Updates the expiry index after a key's record has changed.
    #[inline(always)]
    fn change_expiry(&mut self, (slot, hash, key): (Slot, u64, &[u8]), old: Option<UnixMs>, new: Option<UnixMs>) {
        if old == new {
            return;
        }
        if let Some(at) = old {
            self.with_expiry -= 1;
            self.expiries.remove(Due::of(at, slot, key), key);
        }
        if let Some(at) = new {
            self.with_expiry += 1;
            self.expiries.insert(Due::of(at, slot, key), hash, key, &self.hidden);
        }
    }

    /// Compacts all tables and indexes. Running snapshots need not save anything, since no content or order changes.
    pub(super) fn compact(&mut self, compaction: &mut Compaction) -> Step {
        compaction.each(3, |compaction, part| match part {
            0 => self.slots.compact(compaction, |compaction, table| table.compact(compaction)),
            1 => self.expiries.index.compact(compaction),
            _ => self.field_expiries.index.compact(compaction),
        })
    }

    // ---- snapshots ----

    /// Registers a snapshot, so that later writes preserve the current state for it.
    pub(super) fn register_snapshot(&mut self, part: Arc<Part>) {
        self.frozen.retain(|part| !part.is_over());
        self.frozen.push(part);
    }

    pub(super) fn has_snapshot_part(&self, part: &Arc<Part>) -> bool {
        self.frozen.iter().any(|other| Arc::ptr_eq(other, part))
    }

    /// Disposes of the database: passes it to the snapshots that still need it, or frees it if there are none.
    pub(super) fn retire(mut self: Box<Self>) {
        let mut parts = std::mem::take(&mut self.frozen);
        parts.retain(|part| !part.is_over());
        if !parts.is_empty() {
            let shared = Arc::new(*self);
            for part in parts {
                part.take_over(Arc::clone(&shared));
            }
        } else if self.keys >= super::LAZY_FREE_MIN_ITEMS as u64 {
            super::free_later(self);
        }
    }
}

fn free(large: Large) {
    if large.is_slow_to_free() {
        super::free_later(large);
    }
}
