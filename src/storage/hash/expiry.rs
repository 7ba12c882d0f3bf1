//! What expires, in order of time: the keys of a database, its hashes with fields that expire, and the fields of a hash.
//!
//! A sweep removes only so many, and every replica must remove the same ones. So names that expire in one millisecond go in the order
//! of their [`Tiebreaker`]s, and names with colliding hashes in byte order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use twox_hash::XxHash3_64;

use super::dense::{DenseTable, hash_of};
use super::record::Record;
use super::small_map::SmallMap;
use crate::types::compaction::{Compaction, Step, TreeKey};
use crate::types::{Slot, UnixMs};

/// Average bytes that one expiry takes in the tree.
pub(super) const DUE_BYTES: usize = 36;

/// Seed of the tiebreakers. At feature level 1 all replicas must remove in the order that it gives.
pub(super) const TIEBREAKER_SEED: u64 = 0x6b76_6f72_756d_0001;

/// Orders names that expire in the same millisecond: 48 bits that are the same on every replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tiebreaker([u8; 6]);

impl Tiebreaker {
    /// Hashes the name of a key or a field.
    pub(super) fn of(name: &[u8]) -> Self {
        let [tiebreaker @ .., _, _] = XxHash3_64::oneshot_with_seed(TIEBREAKER_SEED, name).to_be_bytes();
        Self(tiebreaker)
    }
}

/// Where a key stands in the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Due {
    /// When the key expires.
    pub(super) at: UnixMs,
    /// Its slot.
    pub(super) slot: Slot,
    tiebreaker: Tiebreaker,
}

// It fills what would be padding.
const _: () = assert!(size_of::<Due>() == 16);

impl Due {
    /// That of a key.
    pub(super) fn of(at: UnixMs, slot: Slot, key: &[u8]) -> Self {
        Self { at, slot, tiebreaker: Tiebreaker::of(key) }
    }
}

/// Where a field stands in the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FieldDue {
    /// When the field expires.
    pub(super) at: UnixMs,
    tiebreaker: Tiebreaker,
}

impl FieldDue {
    /// That of a field.
    pub(super) fn of(at: UnixMs, field: &[u8]) -> Self {
        Self { at, tiebreaker: Tiebreaker::of(field) }
    }
}

impl TreeKey for Due {
    fn to_position(self) -> u128 {
        FieldDue { at: self.at, tiebreaker: self.tiebreaker }.to_position() | (u128::from(self.slot.0) << 48)
    }

    fn from_position(position: u128) -> Self {
        let FieldDue { at, tiebreaker } = FieldDue::from_position(position);
        Self { at, slot: Slot((position >> 48) as u16), tiebreaker }
    }
}

impl TreeKey for FieldDue {
    fn to_position(self) -> u128 {
        let tiebreaker = self.tiebreaker.0.iter().fold(0, |number, &byte| (number << 8) | u128::from(byte));
        (u128::from(self.at.0.abs_diff(i64::MIN)) << 64) | tiebreaker
    }

    fn from_position(position: u128) -> Self {
        let [_, _, tiebreaker @ ..] = (position as u64).to_be_bytes();
        Self { at: UnixMs(i64::MIN.wrapping_add_unsigned((position >> 64) as u64)), tiebreaker: Tiebreaker(tiebreaker) }
    }
}

/// The names that expire, in order. The names themselves stand in their records.
#[derive(Clone)]
pub(super) struct ExpiryIndex<D> {
    /// The keyed hash of one name for each place in the order.
    hashes: SmallMap<D, u64>,
    /// The other names of places that several share. Such collisions must be deliberate: there can be any number.
    others: BTreeMap<D, BTreeSet<Box<[u8]>>>,
    others_bytes: usize,
}

impl<D> Default for ExpiryIndex<D> {
    fn default() -> Self {
        Self { hashes: SmallMap::default(), others: BTreeMap::new(), others_bytes: 0 }
    }
}

impl<D: Copy + Ord> ExpiryIndex<D> {
    /// Takes in a name, which is not there yet.
    pub(super) fn insert(&mut self, due: D, hash: u64, name: &[u8]) {
        if self.hashes.try_insert(due, hash).is_err() {
            self.others_bytes += DUE_BYTES + name.len();
            self.others.entry(due).or_default().insert(name.into());
        }
    }

    /// Drops a name.
    pub(super) fn remove(&mut self, due: D, name: &[u8]) {
        let Some(others) = self.others.get_mut(&due) else {
            let was_there = self.hashes.remove(&due).is_some();
            debug_assert!(was_there, "every expiry is in the index");
            return;
        };
        let other = others.take(name).or_else(|| {
            // It is the one whose hash is kept: another takes its place.
            let next = others.pop_first()?;
            self.hashes.insert(due, hash_of(&next));
            Some(next)
        });
        self.others_bytes -= DUE_BYTES + other.expect("no place has an empty set").len();
        if others.is_empty() {
            self.others.remove(&due);
        }
    }

    /// The earliest place in the order.
    pub(super) fn first(&self) -> Option<D> {
        self.hashes.first_key_value().map(|(due, _)| *due)
    }

    /// The last place, and the number of all names.
    pub(super) fn last_and_count(&self) -> Option<(D, usize)> {
        let count = self.hashes.len() + self.others.values().map(BTreeSet::len).sum::<usize>();
        self.hashes.last_key_value().map(|(due, _)| (*due, count))
    }

    /// The places behind one, in order; all of them behind none.
    pub(super) fn after(&self, place: Option<D>) -> impl Iterator<Item = D> {
        self.hashes.range((place.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).map(|(due, _)| *due)
    }

    /// Whether a name has this place.
    pub(super) fn contains(&self, due: D) -> bool {
        self.hashes.get(&due).is_some()
    }

    /// The position in `table` of the first name of a place; `due_of` tells the place of a record.
    pub(super) fn find_first(
        &self,
        due: D,
        table: &DenseTable,
        due_of: impl Fn(Record<'_>) -> Option<D>,
    ) -> Option<usize> {
        let others = self.others.get(&due);
        let mut found = None;
        table.for_each_with_hash(*self.hashes.get(&due)?, |position, record| {
            if due_of(record) == Some(due) && others.is_none_or(|others| !others.contains(record.key())) {
                found = Some(position);
            }
        });
        match others.and_then(BTreeSet::first) {
            Some(other) if **other < *table.record(found?).key() => table.find(hash_of(other), other),
            _ => found,
        }
    }

    /// Approximate bytes it takes.
    pub(super) fn bytes(&self) -> usize {
        self.hashes.len() * DUE_BYTES + self.others_bytes
    }

    pub(super) fn compact(&mut self, compaction: &mut Compaction) -> Step
    where
        D: TreeKey,
    {
        self.hashes.compact(compaction)
    }
}

/// The expiries of one hash's fields.
#[derive(Clone, Default)]
pub(super) struct FieldExpiries {
    pub(super) by_time: ExpiryIndex<FieldDue>,
    /// The hash reports `listpackex`.
    pub(super) small: bool,
}

impl FieldExpiries {
    /// Approximate bytes it takes.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.by_time.bytes()
    }
}
