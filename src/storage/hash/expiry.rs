//! Indexes by expiry time: of a database's keys, of its hashes with expiring fields, and of a hash's fields.
//!
//! A sweep removes a limited number of items, and every replica must remove the same ones. So names that expire in the
//! same millisecond are ordered by their [`Tiebreaker`]s (keys by slot first), and names with equal tiebreakers in byte
//! order.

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

/// Must not change, because replicas that run different builds must expire items in the same order.
pub(super) const TIEBREAKER_SEED: u64 = 0x6b76_6f72_756d_0001;

/// Orders names that expire in the same millisecond: 48 bits that are the same on every replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tiebreaker([u8; 6]);

impl Tiebreaker {
    pub(super) fn of(name: &[u8]) -> Self {
        let [tiebreaker @ .., _, _] = XxHash3_64::oneshot_with_seed(TIEBREAKER_SEED, name).to_be_bytes();
        Self(tiebreaker)
    }
}

/// The place of a database key in an expiry index: ordered by expiry time, then by slot, then by tiebreaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Due {
    pub(super) at: UnixMs,
    pub(super) slot: Slot,
    tiebreaker: Tiebreaker,
}

// The slot and the tiebreaker fill what would otherwise be padding.
const _: () = assert!(size_of::<Due>() == 16);

impl Due {
    pub(super) fn of(at: UnixMs, slot: Slot, key: &[u8]) -> Self {
        Self { at, slot, tiebreaker: Tiebreaker::of(key) }
    }
}

/// A field's sort key in an expiry index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FieldDue {
    pub(super) at: UnixMs,
    tiebreaker: Tiebreaker,
}

impl FieldDue {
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

/// Expiring keys or fields in the order of `D`. The index stores hashes; the names themselves are in their records.
#[derive(Clone)]
pub(super) struct ExpiryIndex<D> {
    /// For each sort key, the keyed hash of one name.
    hashes: SmallMap<D, u64>,
    /// The further names that share a sort key with the name in `hashes`. An attacker can craft many such collisions.
    others: BTreeMap<D, BTreeSet<Box<[u8]>>>,
    others_bytes: usize,
}

impl<D> Default for ExpiryIndex<D> {
    fn default() -> Self {
        Self { hashes: SmallMap::default(), others: BTreeMap::new(), others_bytes: 0 }
    }
}

impl<D: Copy + Ord> ExpiryIndex<D> {
    /// Adds a name, which must not be in the index.
    pub(super) fn insert(&mut self, due: D, hash: u64, name: &[u8]) {
        if self.hashes.try_insert(due, hash).is_err() {
            self.others_bytes += DUE_BYTES + name.len();
            self.others.entry(due).or_default().insert(name.into());
        }
    }

    pub(super) fn remove(&mut self, due: D, name: &[u8]) {
        let Some(others) = self.others.get_mut(&due) else {
            let was_there = self.hashes.remove(&due).is_some();
            debug_assert!(was_there, "every expiry is in the index");
            return;
        };
        let other = others.take(name).or_else(|| {
            // `name` is the one in `hashes`, so promote another name to replace it.
            let next = others.pop_first()?;
            self.hashes.insert(due, hash_of(&next));
            Some(next)
        });
        self.others_bytes -= DUE_BYTES + other.expect("no place has an empty set").len();
        if others.is_empty() {
            self.others.remove(&due);
        }
    }

    /// Returns the smallest sort key.
    pub(super) fn first(&self) -> Option<D> {
        self.hashes.first_key_value().map(|(due, _)| *due)
    }

    /// Returns the largest sort key and the total number of names.
    pub(super) fn last_and_count(&self) -> Option<(D, usize)> {
        let count = self.hashes.len() + self.others.values().map(BTreeSet::len).sum::<usize>();
        self.hashes.last_key_value().map(|(due, _)| (*due, count))
    }

    /// Iterates over the sort keys after `place`, or over all of them if it is `None`.
    pub(super) fn after(&self, place: Option<D>) -> impl Iterator<Item = D> {
        self.hashes.range((place.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).map(|(due, _)| *due)
    }

    pub(super) fn contains(&self, due: D) -> bool {
        self.hashes.get(&due).is_some()
    }

    /// Returns the position in `table` of the smallest name whose sort key, as computed by `due_of`, is `due`.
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

#[derive(Clone, Default)]
pub(super) struct FieldExpiries {
    pub(super) by_time: ExpiryIndex<FieldDue>,
    /// Whether the hash's encoding is reported as `listpackex`.
    pub(super) small: bool,
}

impl FieldExpiries {
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.by_time.bytes()
    }
}
