//! A map from slots to values, whose memory use is proportional to the occupied slots.
//!
//! Each group of 64 slots has a bitmap, and the values of its occupied slots in order. A value's index is the number of
//! set bits below its slot's bit. The group headers are small enough to stay in the CPU caches, so a lookup's first
//! cache miss is the value itself.

use super::census::{GROUP, GROUPS};
use crate::types::Slot;
use crate::types::compaction::{Compaction, Step};

/// The entry in `places` for a group that has never had a value.
const NOWHERE: u16 = u16::MAX;

struct Group<T> {
    occupied: u64,
    values: Vec<T>,
}

impl<T> Group<T> {
    /// Returns the index of a slot's value, or `Err` with the index at which to insert it.
    #[inline]
    fn search(&self, slot: Slot) -> Result<usize, usize> {
        if self.occupied == u64::MAX {
            return Ok(usize::from(slot.0) % GROUP);
        }
        let below = (self.occupied & (bit_of(slot) - 1)).count_ones() as usize;
        if self.occupied & bit_of(slot) == 0 { Err(below) } else { Ok(below) }
    }
}

#[inline]
fn bit_of(slot: Slot) -> u64 {
    1 << (usize::from(slot.0) % GROUP)
}

pub(super) struct SlotMap<T> {
    /// The index of each group in `groups`.
    places: [u16; GROUPS],
    groups: Vec<Group<T>>,
}

impl<T> SlotMap<T> {
    pub(super) fn new() -> Self {
        Self { places: [NOWHERE; GROUPS], groups: Vec::new() }
    }

    pub(super) fn index_bytes(&self) -> usize {
        self.groups.capacity() * size_of::<Group<T>>()
    }

    #[inline]
    fn place_of(&self, slot: Slot) -> usize {
        self.places[usize::from(slot.0) / GROUP].into()
    }

    #[inline]
    pub(super) fn get(&self, slot: Slot) -> Option<&T> {
        let group = self.groups.get(self.place_of(slot))?;
        group.values.get(group.search(slot).ok()?)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, slot: Slot) -> Option<&mut T> {
        let place = self.place_of(slot);
        let group = self.groups.get_mut(place)?;
        let index = group.search(slot).ok()?;
        group.values.get_mut(index)
    }

    #[inline]
    pub(super) fn get_or_insert_with(&mut self, slot: Slot, new: impl FnOnce() -> T) -> &mut T {
        let place = &mut self.places[usize::from(slot.0) / GROUP];
        if *place == NOWHERE {
            *place = self.groups.len() as u16;
            self.groups.push(Group { occupied: 0, values: Vec::new() });
        }
        let group = &mut self.groups[usize::from(*place)];
        let index = group.search(slot).unwrap_or_else(|index| {
            group.values.reserve_exact((group.values.len() + 1).next_power_of_two() - group.values.len());
            group.values.insert(index, new());
            group.occupied |= bit_of(slot);
            index
        });
        &mut group.values[index]
    }

    /// Removes a slot's value, if any. Shrinks the group when three quarters of its capacity are unused.
    pub(super) fn remove(&mut self, slot: Slot) {
        let place = self.place_of(slot);
        let Some(group) = self.groups.get_mut(place) else { return };
        let Ok(index) = group.search(slot) else { return };
        group.values.remove(index);
        group.occupied &= !bit_of(slot);
        if group.values.len() <= group.values.capacity() / 4 {
            group.values.shrink_to(group.values.len() * 2);
        }
    }

    /// Compacts the map, and calls `visit` to compact each value.
    pub(super) fn compact(
        &mut self,
        compaction: &mut Compaction,
        mut visit: impl FnMut(&mut Compaction, &mut T) -> Step,
    ) -> Step {
        compaction.each(self.groups.len(), |compaction, group| {
            let values = &mut self.groups[group].values;
            compaction.vec_within(values, values.len().next_power_of_two());
            compaction.each(values.len(), |compaction, index| visit(compaction, &mut values[index]))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::types::SLOT_COUNT;
    use crate::types::rng::Rng;

    #[test]
    fn agrees_with_a_tree_and_memory_follows_the_slots() {
        let mut rng = Rng::new(9);
        let (mut map, mut model) = (SlotMap::new(), BTreeMap::new());
        for growing in [50, 100, 5, 0] {
            for step in 0..4000 {
                let slot = Slot(SLOT_COUNT - 1 - rng.below(3 * GROUP as u64) as u16);
                if rng.below(100) < growing {
                    assert_eq!(map.get_or_insert_with(slot, || step), model.entry(slot).or_insert(step));
                } else {
                    map.remove(slot);
                    model.remove(&slot);
                }
                assert_eq!(map.get_mut(slot), model.get_mut(&slot));
            }
            assert!((0..SLOT_COUNT).map(Slot).all(|slot| map.get(slot) == model.get(&slot)));
            assert!(map.groups.iter().map(|group| group.values.capacity()).sum::<usize>() <= 4 * model.len());
            assert_eq!(map.groups.len(), 3);
        }
    }
}
