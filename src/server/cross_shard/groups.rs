//! Limits a node to one transaction in flight for each lock. The requests that wait behind it form the next one.
//!
//! No request overtakes an earlier waiter with which it shares a lock. Requests also wait while the node has reached
//! its [limit of groups in flight](super::places).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::places::{Claim, Places, WIDTH_MAX};
use crate::clock;
use crate::shard::locks::{LockName, LockNames};

const REQUESTS_MAX: usize = 1024;
const BYTES_MAX: usize = 1024 * 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) requests: usize,
    pub(super) bytes: usize,
    /// A request locks all slots. It shares a group only with its like, because it may have to wait for any lock.
    pub(super) has_all_slots: bool,
}

impl Size {
    /// The size of a request that shares its group with no other.
    pub(super) const ALONE: Self = Self { requests: 1, bytes: BYTES_MAX + 1, has_all_slots: false };

    pub(super) fn plus(self, other: Self) -> Self {
        let has_all_slots = self.has_all_slots || other.has_all_slots;
        Self { requests: self.requests + other.requests, bytes: self.bytes + other.bytes, has_all_slots }
    }

    /// Returns whether a transaction of this size can take another member. An empty one takes any.
    pub(super) fn has_room_for(self, other: Self) -> bool {
        let both = self.plus(other);
        self.requests == 0 || (both.requests <= REQUESTS_MAX && both.bytes <= BYTES_MAX)
    }

    /// Returns whether a group of this size can take another job.
    fn may_join(self, other: Self) -> bool {
        self.has_room_for(other) && (self.requests == 0 || self.has_all_slots == other.has_all_slots)
    }
}

/// Requests that run together. Their lock names are busy until the group is [finished](Groups::finish).
pub(super) struct Group<T> {
    pub(super) items: Vec<T>,
    /// May contain duplicates.
    pub(super) names: Vec<LockName>,
    pub(super) width: usize,
    pub(super) claim: Claim,
}

/// A group that waiters are still joining.
struct Forming<T> {
    items: Vec<T>,
    names: Vec<LockName>,
    size: Size,
    /// The number of items that have added a new lock name: the group's *width* in `places.rs`.
    width: usize,
    seen: LockNames,
}

impl<T> Forming<T> {
    fn new() -> Self {
        Self { items: Vec::new(), names: Vec::new(), size: Size::default(), width: 0, seen: LockNames::default() }
    }

    fn widens(&self, waiter: &Waiter<T>) -> bool {
        !waiter.names.iter().all(|&name| self.seen.contains(name))
    }

    fn has_room_for(&self, waiter: &Waiter<T>) -> bool {
        self.size.may_join(waiter.size) && (self.width < WIDTH_MAX || !self.widens(waiter))
    }

    fn add(&mut self, waiter: Waiter<T>) {
        self.width += usize::from(self.widens(&waiter));
        self.seen.add(&waiter.names);
        self.size = self.size.plus(waiter.size);
        self.names.extend(waiter.names);
        self.items.push(waiter.item);
    }
}

struct Waiter<T> {
    item: T,
    names: Vec<LockName>,
    size: Size,
    since: Instant,
}

/// The groups in flight, and the requests that wait for them.
pub(super) struct Groups<T> {
    in_flight: usize,
    busy: LockNames,
    places: Places,
    /// Some waiters may be blocked only by the limit on groups in flight (`places.rs`), not by a lock.
    lacks_places: bool,
    /// In order of arrival.
    waiters: Vec<Waiter<T>>,
    /// The number of waiters for each name that has any.
    wanted: BTreeMap<LockName, usize>,
}

impl<T> Groups<T> {
    pub(super) fn new() -> Self {
        let (places, waiters) = (Places::default(), Vec::new());
        Self { in_flight: 0, busy: LockNames::default(), places, lacks_places: false, waiters, wanted: BTreeMap::new() }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// Returns a group of just this item if it can start now. Otherwise queues the item.
    pub(super) fn enter(&mut self, item: T, names: Vec<LockName>, size: Size) -> Option<Group<T>> {
        let is_blocked = self.busy.conflicts_with_any(&names) || self.is_any_wanted(&names);
        self.lacks_places |= !is_blocked && self.places.are_all_taken();
        if is_blocked || self.lacks_places {
            self.wait(Waiter { item, names, size, since: clock::instant() });
            return None;
        }
        Some(self.begin(vec![item], names, 1))
    }

    /// Queues several items, and returns the groups that can start now, which combine the items that need not wait.
    pub(super) fn enter_all(&mut self, items: impl IntoIterator<Item = (Vec<LockName>, Size, T)>) -> Vec<Group<T>> {
        let since = clock::instant();
        items.into_iter().for_each(|(names, size, item)| self.wait(Waiter { item, names, size, since }));
        self.begin_free()
    }

    /// Ends a group, and returns the groups that can start now.
    pub(super) fn finish(&mut self, claim: Claim, names: &[LockName]) -> Vec<Group<T>> {
        self.in_flight -= 1;
        self.places.give_back(claim);
        self.busy.remove(names);
        if self.is_awaited(names) { self.begin_free() } else { Vec::new() }
    }

    /// Records that part of a group in flight has become a separate group, which must be finished too.
    pub(super) fn note_split(&mut self) -> Claim {
        self.in_flight += 1;
        self.places.take(1, clock::instant())
    }

    pub(super) fn are_all_places_taken(&self) -> bool {
        self.places.are_all_taken()
    }

    /// See [`Places::reclaim`]. Call [`split_waiters`](Self::split_waiters) next, which assigns the freed places.
    pub(super) fn reclaim_places(&mut self, is_overloaded: bool) {
        self.places.reclaim(clock::instant(), is_overloaded);
    }

    /// Returns how long the oldest request has waited, if requests wait because too many groups are in flight.
    pub(super) fn admission_wait(&self) -> Option<Duration> {
        self.waiters.first().filter(|_| self.lacks_places).map(|waiter| waiter.since.elapsed())
    }

    /// Returns whether any request waits for the end of a group with these names.
    pub(super) fn is_awaited(&self, names: &[LockName]) -> bool {
        self.lacks_places || self.is_any_wanted(names)
    }

    /// Removes some waiters. Call [`split_waiters`](Self::split_waiters) next, which starts those behind them.
    pub(super) fn remove_waiters(&mut self, is_removed: impl Fn(&T) -> bool) -> Vec<T> {
        let removed = Vec::from_iter(self.waiters.extract_if(.., |waiter| is_removed(&waiter.item)));
        removed.iter().for_each(|waiter| self.stop_wanting(&waiter.names));
        removed.into_iter().map(|waiter| waiter.item).collect()
    }

    /// Starts the waiters for all slots that have waited for `age`, as groups without names. A long script may hold them
    /// up, and they would hold up everything else. Call [`split_waiters`](Self::split_waiters) next.
    pub(super) fn release_waiters_for_all_slots(&mut self, age: Duration) -> Vec<Group<T>> {
        let is_due = |waiter: &mut Waiter<T>| waiter.size.has_all_slots && waiter.since.elapsed() >= age;
        let mut forming: Vec<Forming<T>> = Vec::new();
        for waiter in Vec::from_iter(self.waiters.extract_if(.., is_due)) {
            self.stop_wanting(&waiter.names);
            if forming.last().is_none_or(|group| !group.has_room_for(&waiter)) {
                forming.push(Forming::new());
            }
            forming.last_mut().expect("there is one now").add(Waiter { names: Vec::new(), ..waiter });
        }
        forming.into_iter().map(|group| self.begin(group.items, Vec::new(), 1)).collect()
    }

    /// Applies `split` to each waiter that has several requests, and returns the groups that can start now.
    pub(super) fn split_waiters(&mut self, split: impl Fn(T) -> Vec<(Vec<LockName>, Size, T)>) -> Vec<Group<T>> {
        for waiter in std::mem::take(&mut self.waiters) {
            if waiter.size.requests == 1 {
                self.waiters.push(waiter);
                continue;
            }
            self.stop_wanting(&waiter.names);
            let since = waiter.since;
            split(waiter.item)
                .into_iter()
                .for_each(|(names, size, item)| self.wait(Waiter { item, names, size, since }));
        }
        self.begin_free()
    }

    fn wait(&mut self, waiter: Waiter<T>) {
        for &name in &waiter.names {
            *self.wanted.entry(name).or_default() += 1;
        }
        self.waiters.push(waiter);
    }

    fn begin_free(&mut self) -> Vec<Group<T>> {
        let (mut begun, mut open, mut reserved) = (Vec::new(), None::<Forming<T>>, LockNames::default());
        self.lacks_places = self.places.are_all_taken() && !self.waiters.is_empty();
        if self.lacks_places {
            return begun;
        }
        let mut waiters = std::mem::take(&mut self.waiters).into_iter();
        for waiter in waiters.by_ref() {
            let is_free = |busy: &LockNames| {
                !busy.conflicts_with_any(&waiter.names) && !reserved.conflicts_with_any(&waiter.names)
            };
            if is_free(&self.busy)
                && let Some(full) = open.take_if(|group| !group.has_room_for(&waiter))
            {
                begun.push(self.begin(full.items, full.names, full.width));
                if self.places.are_all_taken() {
                    self.lacks_places = true;
                    self.waiters.push(waiter);
                    break;
                }
            }
            if is_free(&self.busy) {
                self.stop_wanting(&waiter.names);
                open.get_or_insert_with(Forming::new).add(waiter);
            } else {
                reserved.add(&waiter.names);
                self.waiters.push(waiter);
            }
        }
        self.waiters.extend(waiters);
        begun.extend(open.map(|group| self.begin(group.items, group.names, group.width)));
        begun
    }

    /// Takes the waiters that fit into a group in flight and need only that group's `names`, which must be sorted.
    pub(super) fn take_within(&mut self, names: &[LockName], mut size: Size, may_join: impl Fn(&T) -> bool) -> Vec<T> {
        if !self.is_any_wanted(names) {
            return Vec::new();
        }
        let (mut taken, mut reserved) = (Vec::new(), LockNames::default());
        for waiter in std::mem::take(&mut self.waiters) {
            let is_held = |name: &LockName| [*name, name.whole_slot()].iter().any(|it| names.binary_search(it).is_ok());
            let is_within = waiter.names.iter().all(is_held) && !reserved.conflicts_with_any(&waiter.names);
            if is_within && may_join(&waiter.item) && size.may_join(waiter.size) {
                self.stop_wanting(&waiter.names);
                size = size.plus(waiter.size);
                taken.push(waiter.item);
            } else {
                reserved.add(&waiter.names);
                self.waiters.push(waiter);
            }
        }
        taken
    }

    fn begin(&mut self, items: Vec<T>, names: Vec<LockName>, width: usize) -> Group<T> {
        self.in_flight += 1;
        self.busy.add(&names);
        Group { items, names, width, claim: self.places.take(width, clock::instant()) }
    }

    fn is_any_wanted(&self, names: &[LockName]) -> bool {
        names.iter().any(|name| name.rivals(&self.wanted).next().is_some())
    }

    fn stop_wanting(&mut self, names: &[LockName]) {
        for name in names {
            match self.wanted.get_mut(name) {
                Some(count) if *count > 1 => *count -= 1,
                _ => {
                    self.wanted.remove(name);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Slot;
    use crate::types::rng::Rng;

    const ONE: Size = Size { requests: 1, bytes: 10, has_all_slots: false };

    fn enter(groups: &mut Groups<usize>, item: usize, slots: &[u16]) -> Option<Group<usize>> {
        groups.enter(item, LockName::of_slots(slots.iter().copied().map(Slot)), ONE)
    }

    fn finish(groups: &mut Groups<usize>, group: &Group<usize>) -> Vec<Group<usize>> {
        groups.finish(group.claim, &group.names)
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
        let third = finish(&mut groups, &first);
        assert_eq!(items(&third), [[2, 3]]);
        assert!(finish(&mut groups, &third[0]).is_empty());
        let last = finish(&mut groups, &second);
        assert_eq!(items(&last), [[4, 5, 6]]);
        assert!(finish(&mut groups, &last[0]).is_empty() && groups.is_idle());
    }

    #[test]
    fn groups_are_bounded_in_requests_and_bytes() {
        let mut groups = Groups::new();
        let first = enter(&mut groups, 0, &[1, 2]).unwrap();
        assert!((1..=REQUESTS_MAX + 1).all(|item| enter(&mut groups, item, &[1]).is_none()));
        assert!(groups.enter(9999, LockName::of_slots([Slot(2)]), Size { bytes: 2 * BYTES_MAX, ..ONE }).is_none());
        let next = finish(&mut groups, &first);
        assert_eq!(items(&next), [(1..=REQUESTS_MAX).collect(), vec![9999]]);
        assert_eq!(items(&finish(&mut groups, &next[0])), [[REQUESTS_MAX + 1]]);
    }

    #[test]
    fn a_slow_request_shares_no_group() {
        let mut groups = Groups::new();
        let mut running = vec![enter(&mut groups, 0, &[1]).unwrap()];
        for (item, size) in [(1, ONE), (2, Size::ALONE), (3, ONE), (4, ONE)] {
            assert!(groups.enter(item, LockName::of_slots([Slot(1)]), size).is_none());
        }
        for expected in [&[1][..], &[2], &[3, 4]] {
            running = finish(&mut groups, &running[0]);
            assert_eq!(items(&running), [expected]);
        }
    }

    #[test]
    fn a_waiter_for_all_slots_shares_no_group_with_others_and_steps_aside() {
        let (mut groups, all) = (Groups::new(), Size { has_all_slots: true, ..ONE });
        let first = enter(&mut groups, 0, &[1]).unwrap();
        for (item, size) in [(1, all), (2, all), (3, ONE), (4, all)] {
            assert!(groups.enter(item, LockName::of_slots((u16::from(size == ONE) + 1..3).map(Slot)), size).is_none());
        }
        let second = finish(&mut groups, &first);
        assert_eq!(items(&second), [[1, 2]]);
        assert_eq!(items(&groups.release_waiters_for_all_slots(Duration::ZERO)), [[4]]);
        assert_eq!(items(&finish(&mut groups, &second[0])), [[3]]);
    }

    #[test]
    fn a_removed_waiter_holds_up_nobody() {
        let mut groups = Groups::new();
        let first = enter(&mut groups, 0, &[1]).unwrap();
        assert!(enter(&mut groups, 1, &[1, 2]).is_none() && enter(&mut groups, 2, &[2]).is_none());
        assert_eq!(groups.remove_waiters(|&item| item == 1), [1]);
        assert_eq!(items(&groups.split_waiters(|_| unreachable!())), [[2]]);
        assert!(!groups.is_awaited(&first.names));
    }

    #[test]
    fn a_group_in_flight_takes_only_waiters_within_its_slots() {
        let mut groups = Groups::new();
        let first = enter(&mut groups, 0, &[1, 2]).unwrap();
        for (item, slots) in [(1, &[1, 2][..]), (2, &[2, 3]), (3, &[2]), (4, &[1])] {
            assert!(enter(&mut groups, item, slots).is_none());
        }
        assert_eq!(groups.take_within(&first.names, ONE, |_| true), [1, 4]);
        assert_eq!(items(&finish(&mut groups, &first)), [[2, 3]]);
    }

    #[test]
    fn a_burst_waits_for_places_and_then_runs_in_wide_groups() {
        let mut groups = Groups::new();
        let first = Vec::from_iter((0..1000).filter_map(|item| enter(&mut groups, item, &[item as u16])));
        assert!(first.len() < 100 && groups.admission_wait().is_some());
        let mut next = Vec::from_iter(first.iter().flat_map(|group| finish(&mut groups, group)));
        let mut ran = items(&first).concat();
        while let [group] = &next[..] {
            assert_eq!(group.items.len(), WIDTH_MAX.min(1000 - ran.len()));
            ran.extend(&group.items);
            next = finish(&mut groups, group);
        }
        assert_eq!(ran, Vec::from_iter(0..1000));
        assert!(groups.is_idle() && groups.admission_wait().is_none());
    }

    #[test]
    fn everybody_runs_once_and_no_lock_is_in_two_groups() {
        let (mut rng, mut groups, mut running, mut ran) = (Rng::new(7), Groups::new(), Vec::new(), Vec::new());
        let mut entered = 0;
        while entered < 2000 || !running.is_empty() {
            if entered < 2000 && (running.is_empty() || rng.next_u64() % 3 > 0) {
                let slots = Vec::from([0, 8].map(|first| {
                    let slot = LockName::of_slot(Slot(first + rng.below(8) as u16));
                    if rng.below(4) == 0 { slot } else { slot.with_hash(2 * rng.below(3)) }
                }));
                let size = Size { requests: 1 + (rng.next_u64() % 600) as usize, ..Size::default() };
                running.extend(groups.enter(entered, slots, size));
                entered += 1;
            } else {
                let ended: Group<usize> = running.swap_remove(rng.next_u64() as usize % running.len());
                let held = LockNames::of(&ended.names);
                assert!(!running.iter().any(|other| held.conflicts_with_any(&other.names)));
                running.extend(finish(&mut groups, &ended));
                ran.extend(ended.items);
            }
        }
        ran.sort_unstable();
        assert_eq!(ran, Vec::from_iter(0..2000));
    }
}
