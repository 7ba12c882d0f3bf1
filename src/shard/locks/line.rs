//! The waiting line for locked slots at a leader.
//!
//! Tickets are numbered in arrival order. A ticket is granted when none of its slots is locked and no earlier ticket
//! conflicts with it. So a stream of transactions cannot starve other requests. The line only provides fairness; guards
//! provide safety.
//!
//! A ticket that waits for an overdue lock is *parked*. It keeps its number but reserves nothing, so a stuck
//! transaction does not block the ticket's other slots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, Waker};

use parking_lot::Mutex;

use crate::ordered::IntoTree;
use crate::types::{Slot, SlotSet};

/// Shared tickets for a slot may be granted together; an exclusive ticket conflicts with all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum Mode {
    /// For commands, which do not lock their slots.
    Shared,
    /// For steps that lock their slots.
    Exclusive,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Waiting,
    Parked,
    Granted,
}

struct Waiter {
    /// Sorted and deduplicated.
    slots: Vec<Slot>,
    mode: Mode,
    stage: Stage,
    /// The index of the slot that last blocked this ticket. The next check starts there, to avoid a full rescan.
    held_at: usize,
    waker: Option<Waker>,
}

/// Pairs of a slot and the number of a ticket that reserves it.
#[derive(Default)]
struct Reservations {
    all: BTreeSet<(Slot, u64)>,
    exclusive: BTreeSet<(Slot, u64)>,
}

impl Reservations {
    fn add(&mut self, number: u64, waiter: &Waiter) {
        let entries = waiter.slots.iter().map(|&slot| (slot, number));
        if waiter.mode == Mode::Exclusive {
            self.exclusive.extend(entries.clone());
        }
        self.all.extend(entries);
    }

    fn remove(&mut self, number: u64, waiter: &Waiter) {
        for &slot in &waiter.slots {
            self.all.remove(&(slot, number));
            self.exclusive.remove(&(slot, number));
        }
    }

    /// Returns whether an earlier ticket conflicts with ticket `number` on `slot`.
    fn precede(&self, slot: Slot, number: u64, mode: Mode) -> bool {
        let conflicting = if mode == Mode::Exclusive { &self.all } else { &self.exclusive };
        conflicting.range((slot, 0)..(slot, number)).next().is_some()
    }

    /// Returns a slot's tickets up to and including the first exclusive one.
    fn front(&self, slot: Slot) -> impl Iterator<Item = u64> {
        let last = self.exclusive.range((slot, 0)..=(slot, u64::MAX)).next().map_or(u64::MAX, |&(_, number)| number);
        self.all.range((slot, 0)..=(slot, last)).map(|&(_, number)| number)
    }
}

#[derive(Default)]
struct State {
    last_number: u64,
    waiters: BTreeMap<u64, Waiter>,
    reserved: Reservations,
    /// A granted ticket that is alone in the line. Its slots, possibly thousands, are reserved only if another arrives.
    lone: Option<u64>,
    locked: SlotSet,
    /// The locked slots whose transactions are overdue.
    overdue: SlotSet,
}

impl State {
    /// Grants a ticket if nothing blocks it.
    fn consider(&mut self, number: u64) {
        let Some(waiter) = self.waiters.get_mut(&number).filter(|waiter| waiter.stage == Stage::Waiting) else {
            return;
        };
        let (mode, slots) = (waiter.mode, &waiter.slots);
        let is_held = |slot: Slot| self.locked.contains(slot) || self.reserved.precede(slot, number, mode);
        let held_at = (waiter.held_at..slots.len()).chain(0..waiter.held_at).find(|&at| is_held(slots[at]));
        if let Some(at) = held_at {
            waiter.held_at = at;
        } else {
            waiter.stage = Stage::Granted;
            if let Some(waker) = waiter.waker.take() {
                waker.wake();
            }
        }
    }

    /// Tries to grant up to `count_max` tickets at the front of each slot's line.
    fn advance(&mut self, slots: &[Slot], count_max: usize) {
        let free = slots.iter().filter(|&&slot| !self.locked.contains(slot));
        let front: BTreeSet<u64> = free.flat_map(|&slot| self.reserved.front(slot).take(count_max)).into_set();
        for number in front {
            self.consider(number);
        }
    }

    /// Parks the tickets that wait for overdue locks, and unparks the others.
    fn rearrange(&mut self) {
        for (&number, waiter) in &mut self.waiters {
            match (waiter.stage, waiter.slots.iter().any(|&slot| self.overdue.contains(slot))) {
                (Stage::Waiting, true) => {
                    self.reserved.remove(number, waiter);
                    waiter.stage = Stage::Parked;
                }
                (Stage::Parked, false) => {
                    self.reserved.add(number, waiter);
                    waiter.stage = Stage::Waiting;
                }
                _ => {}
            }
        }
        let numbers: Vec<u64> = self.waiters.keys().copied().collect();
        for number in numbers {
            self.consider(number);
        }
    }
}

#[derive(Default)]
pub(super) struct Line {
    state: Mutex<State>,
    has_locks: AtomicBool,
}

impl Line {
    /// Takes a ticket at the end of the line.
    pub(super) fn enter(self: &Arc<Self>, mut slots: Vec<Slot>, mode: Mode) -> Ticket {
        slots.sort_unstable();
        slots.dedup();
        let state = &mut *self.state.lock();
        if let Some(lone) = state.lone.take() {
            state.reserved.add(lone, &state.waiters[&lone]);
        }
        state.last_number += 1;
        let number = state.last_number;
        let is_parked = slots.iter().any(|&slot| state.overdue.contains(slot));
        let stage = if is_parked { Stage::Parked } else { Stage::Waiting };
        let waiter = Waiter { slots, mode, stage, held_at: 0, waker: None };
        if state.waiters.is_empty() && !waiter.slots.iter().any(|&slot| state.locked.contains(slot)) {
            state.lone = Some(number);
        } else if !is_parked {
            state.reserved.add(number, &waiter);
        }
        state.waiters.insert(number, waiter);
        state.consider(number);
        Ticket { line: Arc::clone(self), number }
    }

    #[inline]
    pub(super) fn has_locks(&self) -> bool {
        self.has_locks.load(Relaxed)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state.lock().waiters.is_empty()
    }

    pub(super) fn is_any_locked(&self, slots: &[Slot]) -> bool {
        let state = self.state.lock();
        slots.iter().any(|&slot| state.locked.contains(slot))
    }

    /// Records that `freed` was unlocked and then `taken` was locked. `has_locks` is whether any slot is locked now.
    pub(super) fn set_locked(&self, taken: &[Slot], freed: &[Slot], has_locks: bool) {
        self.has_locks.store(has_locks, Relaxed);
        let mut state = self.state.lock();
        let was_overdue = freed.iter().any(|&slot| state.overdue.contains(slot));
        for &slot in freed {
            state.locked.remove(slot);
            state.overdue.remove(slot);
        }
        state.locked.extend(taken.iter().copied());
        if was_overdue {
            state.rearrange();
        } else if !state.waiters.is_empty() {
            state.advance(freed, usize::MAX);
        }
    }

    /// Replaces the set of slots whose locks are overdue.
    pub(super) fn set_overdue(&self, slots: impl Iterator<Item = Slot>) {
        let mut state = self.state.lock();
        let overdue: SlotSet = slots.filter(|&slot| state.locked.contains(slot)).collect();
        if overdue != state.overdue {
            state.overdue = overdue;
            state.rearrange();
        }
    }
}

/// A position in the line, released on drop.
pub(in crate::shard) struct Ticket {
    line: Arc<Line>,
    number: u64,
}

impl Ticket {
    pub(super) fn is_granted(&self) -> bool {
        self.line.state.lock().waiters.get(&self.number).is_some_and(|waiter| waiter.stage == Stage::Granted)
    }

    pub(in crate::shard) async fn granted(&self) {
        std::future::poll_fn(|context| {
            let mut state = self.line.state.lock();
            let Some(waiter) = state.waiters.get_mut(&self.number).filter(|waiter| waiter.stage != Stage::Granted)
            else {
                return Poll::Ready(());
            };
            waiter.waker = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.line.state.lock();
        let Some(waiter) = state.waiters.remove(&self.number) else { return };
        if state.lone.take().is_some() {
            return;
        }
        state.reserved.remove(self.number, &waiter);
        // A shared ticket blocks only exclusive ones, so at most the new first ticket becomes grantable.
        state.advance(&waiter.slots, if waiter.mode == Mode::Shared { 1 } else { usize::MAX });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Slot = Slot(1);
    const B: Slot = Slot(2);

    #[test]
    fn tickets_are_granted_in_the_order_of_arrival() {
        let line = Arc::new(Line::default());
        line.set_locked(&[A], &[], true);
        let both = line.enter(vec![A, B], Mode::Shared);
        let beside = line.enter(vec![B], Mode::Shared);
        let lock = line.enter(vec![B], Mode::Exclusive);
        let behind = [line.enter(vec![B], Mode::Shared), line.enter(vec![B, B], Mode::Shared)];
        assert!(!both.is_granted() && beside.is_granted());
        drop(beside);
        assert!(!lock.is_granted(), "its slot is free, but an earlier ticket waits for it");
        line.set_locked(&[], &[A], false);
        assert!(both.is_granted() && !lock.is_granted());
        drop(both);
        assert!(lock.is_granted() && !behind.iter().any(Ticket::is_granted));
        line.set_locked(&[B], &[], true);
        drop(lock);
        assert!(!behind.iter().any(Ticket::is_granted));
        line.set_locked(&[], &[B], false);
        assert!(behind.iter().all(Ticket::is_granted));
    }

    #[test]
    fn a_slot_that_was_free_at_the_last_look_still_counts() {
        let line = Arc::new(Line::default());
        line.set_locked(&[B], &[], true);
        let both = line.enter(vec![A, B], Mode::Exclusive);
        line.set_locked(&[A], &[B], true);
        assert!(!both.is_granted());
        line.set_locked(&[], &[A], false);
        assert!(both.is_granted());
    }

    #[test]
    fn a_ticket_behind_an_overdue_lock_reserves_nothing_and_keeps_its_place() {
        let line = Arc::new(Line::default());
        line.set_locked(&[A], &[], true);
        let both = line.enter(vec![A, B], Mode::Exclusive);
        let other = line.enter(vec![B], Mode::Exclusive);
        assert!(!other.is_granted());
        line.set_overdue([A].into_iter());
        assert!(other.is_granted());
        drop(other);
        let later = line.enter(vec![A], Mode::Exclusive);
        line.set_locked(&[], &[A], false);
        assert!(both.is_granted() && !later.is_granted());
    }
}
