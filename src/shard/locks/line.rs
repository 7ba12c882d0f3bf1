//! The waiting line for locks at a leader.
//!
//! Tickets are numbered in arrival order. A ticket is granted when none of its lock names is locked and no earlier
//! ticket conflicts with it. So a stream of transactions cannot starve other requests. The line only provides fairness;
//! guards provide safety.
//!
//! A ticket that waits for a *lasting* lock, of a stuck transaction or a long script, is *parked*. It keeps its number
//! but reserves nothing, so that lock does not block the ticket's other names.
//!
//! A [ranked](Mode::Ranked) ticket belongs to a transaction that waits at several shards at once. To rule out a
//! deadlock, it may only wait for transactions of a lower [`Rank`], directly or through other tickets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, Waker};

use parking_lot::Mutex;

use super::names::{LockName, LockNames};
use super::step::Rank;

/// The kind of a ticket. Shared tickets for one name may be granted together; the other kinds are exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum Mode {
    /// For commands, which take no locks.
    Shared,
    /// For steps that take locks, and for migrations and moves between engines, which need their slots unlocked.
    Exclusive,
    /// For a multi-shard `Prepare` on keys. It does not wait for a key that is [released early](Line::release_early).
    Ranked(Rank),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Waiting,
    Parked,
    Granted,
}

struct Waiter {
    /// Sorted and deduplicated.
    names: Vec<LockName>,
    mode: Mode,
    stage: Stage,
    /// The highest rank that the ticket waited for when it entered. Not computed for [`Mode::Exclusive`].
    awaited: Rank,
    /// The index of the name that last blocked this ticket. The next check starts there, to avoid a full rescan.
    held_at: usize,
    waker: Option<Waker>,
}

impl Waiter {
    /// Returns the highest rank that a later ticket would wait for, directly or not, if it queued behind this one.
    fn rank(&self) -> Rank {
        match self.mode {
            Mode::Shared if self.stage == Stage::Granted => Rank::LOWEST,
            Mode::Shared => self.awaited,
            Mode::Exclusive => Rank::UNRANKED,
            Mode::Ranked(rank) => rank,
        }
    }
}

/// Pairs of a name and the number of a ticket that reserves it.
#[derive(Default)]
struct Reservations {
    all: BTreeSet<(LockName, u64)>,
    exclusive: BTreeSet<(LockName, u64)>,
}

impl Reservations {
    fn add(&mut self, number: u64, waiter: &Waiter) {
        let entries = waiter.names.iter().map(|&name| (name, number));
        if waiter.mode != Mode::Shared {
            self.exclusive.extend(entries.clone());
        }
        self.all.extend(entries);
    }

    fn remove(&mut self, number: u64, waiter: &Waiter) {
        for &name in &waiter.names {
            self.all.remove(&(name, number));
            self.exclusive.remove(&(name, number));
        }
    }

    /// Returns the names whose reservations conflict with `name`: the reserved ones that it covers, and a key's slot.
    fn rivals(&self, name: LockName) -> impl Iterator<Item = LockName> {
        let last = *name.covered().end();
        let from = move |first| Some(self.all.range(first..).next()?.0).filter(|&found| found <= last);
        let covered = std::iter::successors(from((name, 0)), move |&found| from((found, u64::MAX)));
        name.is_key().then(|| name.whole_slot()).into_iter().chain(covered)
    }

    /// Returns the earlier tickets that conflict with ticket `number` on `name`.
    fn preceding(&self, name: LockName, number: u64, mode: Mode) -> impl Iterator<Item = u64> {
        let conflicting = if mode == Mode::Shared { &self.exclusive } else { &self.all };
        self.rivals(name).flat_map(move |rival| conflicting.range((rival, 0)..(rival, number)).map(|it| it.1))
    }

    /// Returns a name's tickets up to and including the first exclusive one.
    fn front(&self, name: LockName) -> impl Iterator<Item = u64> {
        let last = self.exclusive.range((name, 0)..=(name, u64::MAX)).next().map_or(u64::MAX, |&(_, number)| number);
        self.all.range((name, 0)..=(name, last)).map(|&(_, number)| number)
    }
}

#[derive(Default)]
struct State {
    last_number: u64,
    waiters: BTreeMap<u64, Waiter>,
    reserved: Reservations,
    /// A granted ticket that is alone in the line. Its names, possibly thousands, are reserved only if another arrives.
    lone: Option<u64>,
    locked: LockNames,
    /// The locks that are released early. Their `Commit` or `Abort` is queued, so a later step will find them free.
    releasing: LockNames,
    lasting: LockNames,
}

impl State {
    /// Grants a ticket if nothing blocks it.
    fn consider(&mut self, number: u64) {
        let Some(waiter) = self.waiters.get_mut(&number).filter(|waiter| waiter.stage == Stage::Waiting) else {
            return;
        };
        let (mode, names) = (waiter.mode, &waiter.names);
        let will_be_free = |name| matches!(mode, Mode::Ranked(_)) && self.releasing.contains(name);
        let is_held = |name| {
            (self.locked.conflicts_with(name) && !will_be_free(name))
                || self.reserved.preceding(name, number, mode).next().is_some()
        };
        let held_at = (waiter.held_at..names.len()).chain(0..waiter.held_at).find(|&at| is_held(names[at]));
        if let Some(at) = held_at {
            waiter.held_at = at;
        } else {
            waiter.stage = Stage::Granted;
            if let Some(waker) = waiter.waker.take() {
                waker.wake();
            }
        }
    }

    /// Tries to grant the first `count_max` tickets of each name that conflicts with one of `names`.
    fn advance(&mut self, names: &[LockName], count_max: usize) {
        let rivals = names.iter().flat_map(|&name| self.reserved.rivals(name));
        let free = rivals.filter(|&name| !self.locked.conflicts_with(name) || self.releasing.contains(name));
        let mut front = Vec::from_iter(free.flat_map(|name| self.reserved.front(name).take(count_max)));
        front.sort_unstable();
        front.dedup();
        for number in front {
            self.consider(number);
        }
    }

    /// Parks the tickets that wait for lasting locks, and unparks the others.
    fn rearrange(&mut self) {
        for (&number, waiter) in &mut self.waiters {
            match (waiter.stage, self.lasting.conflicts_with_any(&waiter.names)) {
                (Stage::Waiting, true) => {
                    self.reserved.remove(number, waiter);
                    waiter.stage = Stage::Parked;
                    if let Some(waker) = waiter.waker.take() {
                        waker.wake();
                    }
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
    /// Takes a ticket at the end of the line. `holders` is the highest rank among the holders of its names.
    pub(super) fn enter(self: &Arc<Self>, mut names: Vec<LockName>, mode: Mode, holders: Rank) -> Ticket {
        names.sort_unstable();
        names.dedup();
        let state = &mut *self.state.lock();
        if let Some(lone) = state.lone.take() {
            state.reserved.add(lone, &state.waiters[&lone]);
        }
        state.last_number += 1;
        let number = state.last_number;
        let is_parked = state.lasting.conflicts_with_any(&names);
        let (stage, mut awaited) = if is_parked { (Stage::Parked, Rank::UNRANKED) } else { (Stage::Waiting, holders) };
        if mode != Mode::Exclusive && !state.waiters.is_empty() {
            let preceding = names.iter().flat_map(|&name| state.reserved.preceding(name, number, mode));
            awaited = preceding.map(|earlier| state.waiters[&earlier].rank()).fold(awaited, Rank::max);
        }
        let mut waiter = Waiter { names, mode, stage, awaited, held_at: 0, waker: None };
        if state.waiters.is_empty() && !state.locked.conflicts_with_any(&waiter.names) {
            debug_assert!(state.reserved.all.is_empty(), "a reservation has outlived its ticket");
            (state.lone, waiter.stage) = (Some(number), Stage::Granted);
        } else if !is_parked {
            state.reserved.add(number, &waiter);
        }
        state.waiters.insert(number, waiter);
        state.consider(number);
        Ticket { line: Arc::clone(self), number, awaited }
    }

    #[inline]
    pub(super) fn has_locks(&self) -> bool {
        self.has_locks.load(Relaxed)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state.lock().waiters.is_empty()
    }

    pub(super) fn is_any_locked(&self, names: &[LockName]) -> bool {
        self.state.lock().locked.conflicts_with_any(names)
    }

    /// Records that `freed` was unlocked and then `taken` was locked. `has_locks` is whether any lock is held now.
    pub(super) fn set_locked(&self, taken: &[LockName], freed: &[LockName], has_locks: bool) {
        self.has_locks.store(has_locks, Relaxed);
        let mut state = self.state.lock();
        let was_lasting = freed.iter().any(|&name| state.lasting.contains(name));
        state.locked.remove(freed);
        state.releasing.remove(freed);
        state.lasting.remove(freed);
        state.locked.add(taken);
        if was_lasting {
            state.rearrange();
        } else if !state.waiters.is_empty() {
            state.advance(freed, usize::MAX);
        }
    }

    /// Records that a step that frees these locks is queued, until the result is dropped.
    pub(super) fn release_early(self: &Arc<Self>, names: Vec<LockName>) -> EarlyRelease {
        let mut state = self.state.lock();
        state.releasing.add(&names);
        state.advance(&names, 1);
        EarlyRelease { line: Arc::clone(self), names }
    }

    pub(super) fn set_lasting(&self, lasting: LockNames) {
        let mut state = self.state.lock();
        if lasting != state.lasting {
            state.lasting = lasting;
            state.rearrange();
        }
    }
}

/// Ends an [early release](Line::release_early) on drop, because its step may have been lost.
pub(super) struct EarlyRelease {
    line: Arc<Line>,
    names: Vec<LockName>,
}

impl Drop for EarlyRelease {
    fn drop(&mut self) {
        self.line.state.lock().releasing.remove(&self.names);
    }
}

/// A position in the line, released on drop.
pub(in crate::shard) struct Ticket {
    line: Arc<Line>,
    number: u64,
    /// The highest rank that the ticket waits for.
    pub(super) awaited: Rank,
}

impl Ticket {
    pub(super) fn is_granted(&self) -> bool {
        self.line.state.lock().waiters.get(&self.number).is_some_and(|waiter| waiter.stage == Stage::Granted)
    }

    pub(in crate::shard) async fn granted(&self) {
        self.reaches(|stage| stage == Stage::Granted).await;
    }

    pub(super) async fn granted_or_parked(&self) {
        self.reaches(|stage| stage != Stage::Waiting).await;
    }

    async fn reaches(&self, is_awaited: fn(Stage) -> bool) {
        std::future::poll_fn(|context| {
            let mut state = self.line.state.lock();
            let Some(waiter) = state.waiters.get_mut(&self.number).filter(|waiter| !is_awaited(waiter.stage)) else {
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
        if let Some(lone) = state.lone.take() {
            debug_assert!(lone == self.number && state.waiters.is_empty(), "the lone ticket was not alone");
            return;
        }
        state.reserved.remove(self.number, &waiter);
        // A shared ticket blocks only exclusive ones, of which only the first for each name can be granted now.
        state.advance(&waiter.names, if waiter.mode == Mode::Shared { 1 } else { usize::MAX });
    }
}

#[cfg(test)]
mod tests;
