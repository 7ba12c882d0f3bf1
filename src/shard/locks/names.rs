//! What a lock covers: a whole slot, or one key in all databases.
//!
//! ```text
//! name = slot: 16 bits | hash: 48 bits
//! ```
//! The hash is 0 for a whole slot. For a key, it is the low bits of the key's XXH3-64, with the lowest bit set. A
//! collision only causes needless waiting.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use twox_hash::XxHash3_64;

use crate::codec::{Decode, Encode};
use crate::command::{CommandSpec, keys_of};
use crate::types::slot::slot_of;
use crate::types::{Slot, SlotSet};

const HASH_BITS: u32 = 48;
const HASH_MASK: u64 = (1 << HASH_BITS) - 1;

/// The name of a lock. Names sort by slot, and a slot's own name precedes those of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub(crate) struct LockName(pub(crate) u64);

impl LockName {
    pub(crate) fn of_slot(slot: Slot) -> Self {
        Self(u64::from(slot.0) << HASH_BITS)
    }

    pub(crate) fn of_key(key: &[u8]) -> Self {
        Self::of_slot(slot_of(key)).with_hash(XxHash3_64::oneshot(key))
    }

    pub(crate) fn of_slots(slots: impl IntoIterator<Item = Slot>) -> Vec<Self> {
        slots.into_iter().map(Self::of_slot).collect()
    }

    /// Returns the names of a command's declared keys, or those of their slots if the command may use undeclared keys.
    pub(crate) fn of_command(spec: &CommandSpec, args: &[&[u8]]) -> impl Iterator<Item = Self> {
        let name = |key| if spec.keeps_to_declared_keys() { Self::of_key(key) } else { Self::of_slot(slot_of(key)) };
        let keys = keys_of(spec, args).ok().filter(|_| !spec.lacks_a_value(args.len()));
        keys.unwrap_or_default().into_iter().map(move |(at, _)| name(args[at]))
    }

    /// Returns the name of the key with this hash in the same slot.
    pub(crate) fn with_hash(self, hash: u64) -> Self {
        Self(self.whole_slot().0 | (hash & HASH_MASK) | 1)
    }

    pub(crate) fn slot(self) -> Slot {
        Slot((self.0 >> HASH_BITS) as u16)
    }

    pub(crate) fn is_key(self) -> bool {
        self.0 & HASH_MASK != 0
    }

    pub(crate) fn whole_slot(self) -> Self {
        Self(self.0 & !HASH_MASK)
    }

    /// Returns the names whose keys this one covers, including itself.
    pub(crate) fn covered(self) -> RangeInclusive<Self> {
        self..=if self.is_key() { self } else { Self(self.0 | HASH_MASK) }
    }

    /// Returns the values of the names in `map` that conflict with this one.
    pub(crate) fn rivals<V>(self, map: &BTreeMap<Self, V>) -> impl Iterator<Item = &V> {
        let of_slot = if self.is_key() { map.get(&self.whole_slot()) } else { None };
        of_slot.into_iter().chain(map.range(self.covered()).map(|(_, value)| value))
    }
}

/// A set of names. Whole slots are stored in a bitmap, because some requests name all slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LockNames {
    slots: SlotSet,
    keys: BTreeSet<LockName>,
}

impl LockNames {
    pub(crate) fn of(names: &[LockName]) -> Self {
        let mut set = Self::default();
        set.add(names);
        set
    }

    pub(crate) fn contains(&self, name: LockName) -> bool {
        if name.is_key() { self.keys.contains(&name) } else { self.slots.contains(name.slot()) }
    }

    pub(crate) fn conflicts_with(&self, name: LockName) -> bool {
        self.slots.contains(name.slot()) || self.keys.range(name.covered()).next().is_some()
    }

    pub(crate) fn conflicts_with_any(&self, names: &[LockName]) -> bool {
        names.iter().any(|&name| self.conflicts_with(name))
    }

    pub(crate) fn add(&mut self, names: &[LockName]) {
        for &name in names {
            if name.is_key() {
                self.keys.insert(name);
            } else {
                self.slots.insert(name.slot());
            }
        }
    }

    pub(crate) fn remove(&mut self, names: &[LockName]) {
        for name in names {
            if name.is_key() {
                self.keys.remove(name);
            } else {
                self.slots.remove(name.slot());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_stored_in_logs_and_never_changes() {
        assert_eq!(LockName::of_key(b""), LockName(0x8005_38d3_94c3));
        assert_eq!(LockName::of_key(b"{t}a").whole_slot(), LockName(u64::from(slot_of(b"t").0) << 48));
    }

    #[test]
    fn a_key_conflicts_with_itself_and_its_slot() {
        let [a, b, elsewhere] = [&b"{t}a"[..], b"{t}b", b"c"].map(LockName::of_key);
        let all = [a, b, a.whole_slot(), elsewhere, elsewhere.whole_slot()];
        for (held, expected) in [(a, [1, 0, 1, 0, 0]), (a.whole_slot(), [1, 1, 1, 0, 0])] {
            let mut set = LockNames::of(&[held]);
            assert_eq!(all.map(|name| usize::from(set.conflicts_with(name))), expected);
            assert_eq!(all.map(|name| name.rivals(&BTreeMap::from([(held, ())])).count()), expected);
            set.remove(&[held]);
            assert_eq!(set, LockNames::default());
        }
    }
}
