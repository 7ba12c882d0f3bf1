//! Lets a node have one transaction in flight for each slot. What waits behind it forms the next one.
//!
//! Nothing overtakes an earlier waiter with which it has a slot in common.

use std::collections::BTreeMap;

use crate::types::{Slot, SlotSet};

/// A group takes no further member beyond these.
const REQUESTS_MAX: usize = 1024;
const BYTES_MAX: usize = 1024 * 1024;

/// How much some requests are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) requests: usize,
    pub(super) bytes: usize,
}

impl Size {
    pub(super) fn plus(self, other: Self) -> Self {
        Self { requests: self.requests + other.requests, bytes: self.bytes + other.bytes }
    }

    /// Whether a group of this size takes another member. An empty one takes any.
    pub(super) fn has_room_for(self, other: Self) -> bool {
        let both = self.plus(other);
        self.requests == 0 || (both.requests <= REQUESTS_MAX && both.bytes <= BYTES_MAX)
    }
}

/// What runs together. Its slots are busy until it is [finished](Groups::finish).
pub(super) struct Group<T> {
    pub(super) items: Vec<T>,
    /// One may come again.
    pub(super) slots: Vec<Slot>,
    size: Size,
}

struct Waiter<T> {
    item: T,
    slots: Vec<Slot>,
    size: Size,
}

/// The groups in flight, and who waits for them.
pub(super) struct Groups<T> {
    in_flight: usize,
    busy: SlotSet,
    /// In order of arrival.
    waiters: Vec<Waiter<T>>,
    /// The number of waiters for each slot that has any.
    wanted: BTreeMap<Slot, usize>,
}

impl<T> Groups<T> {
    pub(super) fn new() -> Self {
        Self { in_flight: 0, busy: SlotSet::new(), waiters: Vec::new(), wanted: BTreeMap::new() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// Answers a group of this item alone if it need not wait.
    pub(super) fn enter(&mut self, item: T, slots: Vec<Slot>, size: Size) -> Option<Group<T>> {
        if slots.iter().any(|slot| self.busy.contains(*slot) || self.wanted.contains_key(slot)) {
            self.wait(Waiter { item, slots, size });
            return None;
        }
        Some(self.begin(Group { items: vec![item], slots, size }))
    }

    /// Ends a group, and answers those that can begin now.
    pub(super) fn finish(&mut self, slots: &[Slot]) -> Vec<Group<T>> {
        self.in_flight -= 1;
        for &slot in slots {
            self.busy.remove(slot);
        }
        if self.is_any_wanted(slots) { self.begin_free() } else { Vec::new() }
    }

    /// Notes that a group in flight has become two, each of which will be finished.
    pub(super) fn note_split(&mut self) {
        self.in_flight += 1;
    }

    /// Replaces each waiter with its parts, and answers the groups that can begin now.
    pub(super) fn split_waiters(&mut self, split: impl Fn(T) -> Vec<(Vec<Slot>, Size, T)>) -> Vec<Group<T>> {
        for waiter in std::mem::take(&mut self.waiters) {
            if waiter.size.requests == 1 {
                self.waiters.push(waiter);
                continue;
            }
            self.stop_wanting(&waiter.slots);
            split(waiter.item).into_iter().for_each(|(slots, size, item)| self.wait(Waiter { item, slots, size }));
        }
        self.begin_free()
    }

    fn wait(&mut self, waiter: Waiter<T>) {
        for &slot in &waiter.slots {
            *self.wanted.entry(slot).or_default() += 1;
        }
        self.waiters.push(waiter);
    }

    fn begin_free(&mut self) -> Vec<Group<T>> {
        let (mut begun, mut open, mut reserved) = (Vec::new(), None::<Group<T>>, SlotSet::new());
        for waiter in std::mem::take(&mut self.waiters) {
            let is_free = |busy: &SlotSet| !waiter.slots.iter().any(|&it| busy.contains(it) || reserved.contains(it));
            if is_free(&self.busy)
                && let Some(full) = open.take_if(|group| !group.size.has_room_for(waiter.size))
            {
                begun.push(self.begin(full));
            }
            if is_free(&self.busy) {
                self.stop_wanting(&waiter.slots);
                let empty = || Group { items: Vec::new(), slots: Vec::new(), size: Size::default() };
                let group = open.get_or_insert_with(empty);
                group.size = group.size.plus(waiter.size);
                group.slots.extend(waiter.slots);
                group.items.push(waiter.item);
            } else {
                reserved.extend(waiter.slots.iter().copied());
                self.waiters.push(waiter);
            }
        }
        begun.extend(open.map(|group| self.begin(group)));
        begun
    }

    /// Takes the waiters that a group in flight has room for, and that need none but these of its slots, which are sorted.
    pub(super) fn take_within(&mut self, slots: &[Slot], mut size: Size) -> Vec<T> {
        if !self.is_any_wanted(slots) {
            return Vec::new();
        }
        let (mut taken, mut reserved) = (Vec::new(), SlotSet::new());
        for waiter in std::mem::take(&mut self.waiters) {
            let is_within = waiter.slots.iter().all(|it| slots.binary_search(it).is_ok() && !reserved.contains(*it));
            if is_within && size.has_room_for(waiter.size) {
                self.stop_wanting(&waiter.slots);
                size = size.plus(waiter.size);
                taken.push(waiter.item);
            } else {
                reserved.extend(waiter.slots.iter().copied());
                self.waiters.push(waiter);
            }
        }
        taken
    }

    fn begin(&mut self, group: Group<T>) -> Group<T> {
        self.in_flight += 1;
        self.busy.extend(group.slots.iter().copied());
        group
    }

    pub(super) fn is_any_wanted(&self, slots: &[Slot]) -> bool {
        slots.iter().any(|slot| self.wanted.contains_key(slot))
    }

    fn stop_wanting(&mut self, slots: &[Slot]) {
        for slot in slots {
            match self.wanted.get_mut(slot) {
                Some(count) if *count > 1 => *count -= 1,
                _ => {
                    self.wanted.remove(slot);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    const ONE: Size = Size { requests: 1, bytes: 10 };

    fn enter(groups: &mut Groups<usize>, item: usize, slots: &[u16]) -> Option<Group<usize>> {
        groups.enter(item, slots.iter().copied().map(Slot).collect(), ONE)
    }

    fn items(groups: &[Group<usize>]) -> Vec<Vec<usize>> {
        groups.iter().map(|group| group.items.clone()).collect()
    }

    #[test]
    fn waiters_form_one_group_and_nobody_overtakes_them() {
        let mut groups = Groups::new();
        let (first, second) = (enter(&mut groups, 0, &[1]).unwrap(), enter(&mut groups, 1, &[2]).unwrap());
        for (item, slots) in [(2, &[1, 5][..]), (3, &[1]), (4, &[1, 2, 3]), (5, &[3]), (6, &[1])] {
            assert!(enter(&mut groups, item, slots).is_none(), "{item}");
        }
        let third = groups.finish(&first.slots);
        assert_eq!(items(&third), [[2, 3]]);
        assert!(groups.finish(&third[0].slots).is_empty());
        let last = groups.finish(&second.slots);
        assert_eq!(items(&last), [[4, 5, 6]]);
        assert!(groups.finish(&last[0].slots).is_empty() && groups.is_idle());
    }

    #[test]
    fn groups_are_bounded_in_requests_and_bytes() {
        let mut groups = Groups::new();
        let first = enter(&mut groups, 0, &[1, 2]).unwrap();
        assert!((1..=REQUESTS_MAX + 1).all(|item| enter(&mut groups, item, &[1]).is_none()));
        assert!(groups.enter(9999, vec![Slot(2)], Size { requests: 1, bytes: 2 * BYTES_MAX }).is_none());
        let next = groups.finish(&first.slots);
        assert_eq!(items(&next), [(1..=REQUESTS_MAX).collect(), vec![9999]]);
        assert_eq!(items(&groups.finish(&next[0].slots)), [[REQUESTS_MAX + 1]]);
    }

    #[test]
    fn a_group_in_flight_takes_only_waiters_within_its_slots() {
        let mut groups = Groups::new();
        let first = enter(&mut groups, 0, &[1, 2]).unwrap();
        for (item, slots) in [(1, &[1, 2][..]), (2, &[2, 3]), (3, &[2]), (4, &[1])] {
            assert!(enter(&mut groups, item, slots).is_none());
        }
        assert_eq!(groups.take_within(&first.slots, ONE), [1, 4]);
        assert_eq!(items(&groups.finish(&first.slots)), [[2, 3]]);
    }

    #[test]
    fn everybody_runs_once_and_no_slot_is_in_two_groups() {
        let (mut rng, mut groups, mut running, mut ran) = (Rng::new(7), Groups::new(), Vec::new(), Vec::new());
        let mut entered = 0;
        while entered < 2000 || !running.is_empty() {
            if entered < 2000 && (running.is_empty() || rng.next_u64() % 3 > 0) {
                let slots = vec![Slot((rng.next_u64() % 8) as u16), Slot(8 + (rng.next_u64() % 8) as u16)];
                let size = Size { requests: 1 + (rng.next_u64() % 600) as usize, bytes: 0 };
                running.extend(groups.enter(entered, slots, size));
                entered += 1;
            } else {
                let ended: Group<usize> = running.swap_remove(rng.next_u64() as usize % running.len());
                assert!(running.iter().all(|other| other.slots.iter().all(|slot| !ended.slots.contains(slot))));
                ran.extend(ended.items);
                running.extend(groups.finish(&ended.slots));
            }
        }
        ran.sort_unstable();
        assert_eq!(ran, Vec::from_iter(0..2000));
    }
}
