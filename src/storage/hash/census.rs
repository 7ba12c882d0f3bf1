//! Counts the keys of a database by class, so that eviction knows their bytes and finds them without a search.
//!
//! A key's class follows from the longest metered prefix that it has, and from whether it expires. Class 0 has neither a prefix
//! nor an expiry. It is not counted: it is the rest. So a plain SET costs nothing here.
//!
//! Every database meters the prefixes of all keyspaces, since SWAPDB can give it any number.

use std::sync::Arc;

use crate::types::eviction::Amount;
use crate::types::{SLOT_COUNT, Slot};

/// Slots that share one word of the database's bitmap and one count of keys.
pub(super) const GROUP: usize = 64;
/// Number of such groups.
pub(super) const GROUPS: usize = SLOT_COUNT as usize / GROUP;

/// Metered prefixes. None is empty, and each stands before those that it begins with.
pub(super) type Prefixes = Arc<[Vec<u8>]>;

/// The keys of one class.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) amount: Amount,
    /// Keys in each slot. It is empty until the class has had a key.
    pub(super) by_slot: Vec<u32>,
    /// Keys in each group of slots, likewise.
    pub(super) by_group: Vec<u32>,
}

/// The counts of one database.
pub(super) struct Census {
    prefixes: Prefixes,
    pub(super) classes: Vec<Counts>,
}

impl Census {
    pub(super) fn new(prefixes: Prefixes) -> Self {
        Self { classes: (0..2 * (prefixes.len() + 1)).map(|_| Counts::default()).collect(), prefixes }
    }

    /// The class of a key.
    #[inline]
    pub(super) fn class_of(&self, key: &[u8], expires: bool) -> usize {
        let prefix = self.prefixes.iter().position(|prefix| key.starts_with(prefix));
        prefix.map_or(0, |position| 2 * (position + 1)) + usize::from(expires)
    }

    /// For each class its prefix, and whether its keys expire.
    pub(super) fn meanings(&self) -> impl Iterator<Item = (&[u8], bool)> {
        let prefixes = std::iter::once(&[][..]).chain(self.prefixes.iter().map(Vec::as_slice));
        prefixes.flat_map(|prefix| [(prefix, false), (prefix, true)])
    }

    /// Number of keys in a slot that expire.
    pub(super) fn volatile_in(&self, slot: Slot) -> u64 {
        let volatile = self.classes.iter().skip(1).step_by(2);
        volatile.filter_map(|counts| counts.by_slot.get(usize::from(slot.0))).copied().map(u64::from).sum()
    }

    /// Counts a key.
    #[inline]
    pub(super) fn add(&mut self, slot: Slot, key: &[u8], expires: bool, bytes: usize) {
        let class @ 1.. = self.class_of(key, expires) else { return };
        let counts = &mut self.classes[class];
        if counts.by_slot.is_empty() {
            (counts.by_slot, counts.by_group) = (vec![0; SLOT_COUNT.into()], vec![0; GROUPS]);
        }
        counts.amount = counts.amount + Amount { keys: 1, bytes: bytes as u64 };
        counts.by_slot[usize::from(slot.0)] += 1;
        counts.by_group[usize::from(slot.0) / GROUP] += 1;
    }

    /// Takes back what [`Self::add`] did.
    #[inline]
    pub(super) fn remove(&mut self, slot: Slot, key: &[u8], expires: bool, bytes: usize) {
        let class @ 1.. = self.class_of(key, expires) else { return };
        let counts = &mut self.classes[class];
        counts.amount = counts.amount - Amount { keys: 1, bytes: bytes as u64 };
        counts.by_slot[usize::from(slot.0)] -= 1;
        counts.by_group[usize::from(slot.0) / GROUP] -= 1;
    }

    /// Notes that a value has changed its size.
    #[inline]
    pub(super) fn resize(&mut self, class: usize, bytes_before: usize, bytes_after: usize) {
        if class != 0 {
            let bytes = &mut self.classes[class].amount.bytes;
            *bytes = *bytes + bytes_after as u64 - bytes_before as u64;
        }
    }
}
