//! The numbers of keys in the slots of one database.
//!
//! They are in memory only: a row for each slot would double the rows that a new key writes. A database that is made in this
//! process has all slots counted. One that is read from the files has none counted, so that opening walks no keys. A slot is
//! counted when it is scanned, and writes keep its count from then on.

use std::ops::{Add, Sub};

use crate::types::{SLOT_COUNT, Slot};

/// Keys of a slot. The arithmetic wraps, because a change can be negative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SlotCount {
    pub(super) keys: u32,
    /// Those with an expiry.
    pub(super) expires: u32,
}

impl SlotCount {
    /// One key.
    pub(super) fn one(expires: bool) -> Self {
        Self { keys: 1, expires: expires.into() }
    }
}

impl Add for SlotCount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { keys: self.keys.wrapping_add(other.keys), expires: self.expires.wrapping_add(other.expires) }
    }
}

impl Sub for SlotCount {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { keys: self.keys.wrapping_sub(other.keys), expires: self.expires.wrapping_sub(other.expires) }
    }
}

/// The counts of all slots.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotCounts {
    /// The keys of a slot that is counted; of another, the change since the files were opened. Empty while all are zero.
    by_slot: Vec<SlotCount>,
    /// The slots that are not counted. Empty if there never was one.
    uncounted: Vec<bool>,
}

impl SlotCounts {
    /// Those of a database whose files have keys.
    pub(super) fn unknown() -> Self {
        Self { by_slot: Vec::new(), uncounted: vec![true; SLOT_COUNT.into()] }
    }

    /// The keys of a slot, if it is counted.
    pub(super) fn get(&self, slot: Slot) -> Option<SlotCount> {
        (self.uncounted.get(usize::from(slot.0)) != Some(&true)).then(|| self.noted(slot))
    }

    /// Whether a slot has keys or is not counted.
    pub(super) fn may_have_keys(&self, slot: Slot) -> bool {
        self.get(slot).is_none_or(|count| count.keys > 0)
    }

    fn noted(&self, slot: Slot) -> SlotCount {
        self.by_slot.get(usize::from(slot.0)).copied().unwrap_or_default()
    }

    /// Notes a write.
    pub(super) fn change(&mut self, slot: Slot, change: SlotCount) {
        self.by_slot.resize(SLOT_COUNT.into(), SlotCount::default());
        self.by_slot[usize::from(slot.0)] = self.noted(slot) + change;
    }

    /// Notes the keys that a slot has now.
    pub(super) fn set(&mut self, slot: Slot, count: SlotCount) {
        if self.get(slot).is_none() {
            self.change(slot, count - self.noted(slot));
            self.uncounted[usize::from(slot.0)] = false;
        }
    }

    /// Notes the keys that a slot had when `then` was copied from these counts.
    pub(super) fn set_past(&mut self, slot: Slot, count: SlotCount, then: &Self) {
        self.set(slot, count + self.noted(slot) - then.noted(slot));
    }
}
