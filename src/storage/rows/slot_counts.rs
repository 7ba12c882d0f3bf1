//! The number of keys in each slot of one database.
//!
//! The counts are in memory only, because a counter row per slot would double the rows written for a new key. A slot is
//! *counted* if its count is known. All slots of a new database are. If a database already has keys when it is opened,
//! its slots start uncounted, which avoids a scan. A slot becomes counted when a slot operation (not SCAN) counts its
//! keys or finds none, and writes maintain its count from then on.

use std::ops::{Add, Sub};

use crate::types::{SLOT_COUNT, Slot};

/// The key counts of a slot. The arithmetic wraps, because a change can be negative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SlotCount {
    pub(super) keys: u32,
    pub(super) expires: u32,
}

impl SlotCount {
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

#[derive(Clone, Debug, Default)]
pub(super) struct SlotCounts {
    /// For a counted slot, its count. For any other, the change since the files were opened. Empty until a change.
    by_slot: Vec<SlotCount>,
    /// Whether each slot is uncounted. Empty if all slots have always been counted.
    uncounted: Vec<bool>,
}

impl SlotCounts {
    /// Returns the counts for a database loaded with keys: all slots are uncounted.
    pub(super) fn unknown() -> Self {
        Self { by_slot: Vec::new(), uncounted: vec![true; SLOT_COUNT.into()] }
    }

    /// Returns `None` if the slot is uncounted.
    pub(super) fn get(&self, slot: Slot) -> Option<SlotCount> {
        (self.uncounted.get(usize::from(slot.0)) != Some(&true)).then(|| self.noted(slot))
    }

    /// Returns whether a slot has keys or is uncounted.
    pub(super) fn may_have_keys(&self, slot: Slot) -> bool {
        self.get(slot).is_none_or(|count| count.keys > 0)
    }

    fn noted(&self, slot: Slot) -> SlotCount {
        self.by_slot.get(usize::from(slot.0)).copied().unwrap_or_default()
    }

    pub(super) fn change(&mut self, slot: Slot, change: SlotCount) {
        self.by_slot.resize(SLOT_COUNT.into(), SlotCount::default());
        self.by_slot[usize::from(slot.0)] = self.noted(slot) + change;
    }

    /// Sets the current count of an uncounted slot. Does nothing if the slot is already counted.
    pub(super) fn set(&mut self, slot: Slot, count: SlotCount) {
        if self.get(slot).is_none() {
            self.change(slot, count - self.noted(slot));
            self.uncounted[usize::from(slot.0)] = false;
        }
    }

    /// Like `set`, but `count` dates from when `then` was cloned from `self`. The changes since then are added to it.
    pub(super) fn set_past(&mut self, slot: Slot, count: SlotCount, then: &Self) {
        self.set(slot, count + self.noted(slot) - then.noted(slot));
    }
}
