//! WATCH: tracks watched keys, so that EXEC runs only if none of them has changed.
//!
//! The shard's leader keeps the watches in memory only. After each command that changed something, the state machine
//! marks the affected watches under the store's write lock. A watch is registered under the read lock. So no later
//! change is missed, and no earlier change counts. While there are no watches, a write costs one atomic load.
//!
//! # When a transaction may run
//! The marks do not reflect entries that are still in flight. So a transaction with watched keys does not join the
//! entry being gathered. It waits in a separate queue until no entry is in flight
//! ([`Queue::take_conditional`](crate::shard::queue::Queue::take_conditional)). The marks are then final, and all
//! waiting transactions are decided together. A transaction whose watch is marked gets nil and is not logged. The
//! others form one entry, except that a transaction waits for the next entry if this one is full, or if an earlier
//! transaction writes a key that it watches. So transactions on different keys do not wait for each other, and of
//! several that watch and write one key, only the first succeeds.
//!
//! # Leader changes
//! The marks reflect only the entries that this replica has applied, not those of a newer leader. A watch is therefore
//! valid for one term: a transaction that is decided in another term gets nil, even if nothing changed. Leadership
//! could still be lost and regained between the decision and the append. So the entry carries its term as a *fence*,
//! and every replica skips it if it was logged under another term ([`log_entry`](crate::shard::log_entry)). Replicating
//! watches would let transactions succeed across leader changes, but would cost an entry for each WATCH.
//!
//! # What counts as a change
//! Watches follow [key events](crate::shard::events::key_events). A key that existed at WATCH and has expired since
//! counts as changed. A key that had already expired does not, whenever it is swept. When transactions are grouped into
//! an entry, only their arguments are known, so each write is assumed to change every key that it may change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::key_events::{KeyEvent, KeyIndex, KeySubscriber};
use crate::clock;
use crate::codec::{Decode, Encode};
use crate::limits::WATCH_MAX_BYTES;
use crate::types::slot::slot_of;
use crate::types::{Db, Slot, SlotSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WatchId {
    /// A random number that the leader chose when it opened the shard.
    pub(crate) origin: u64,
    /// A counter that restarts when the shard is opened, so it is unique only within one `origin`.
    pub(crate) number: u64,
}

/// Memory overhead of a watched key, excluding its name.
const WATCHED_KEY_BYTES: usize = 160;
/// How long a watch is kept for a client of another node, which may disappear without notice. A later EXEC gets nil.
pub(crate) const REMOTE_WATCH_LASTS: Duration = Duration::from_secs(3600);

fn bytes_of(key: &[u8]) -> usize {
    // The key is stored twice: in the index and in the watch's list.
    2 * key.len() + WATCHED_KEY_BYTES
}

struct Watch {
    /// The leader's term when the watch began.
    term: u64,
    changed: bool,
    has_new_metadata: bool,
    /// The watched keys, and whether each existed at the time.
    keys: Vec<(Db, Vec<u8>, bool)>,
    bytes: usize,
    until: Option<Instant>,
}

#[derive(Default)]
struct State {
    last_number: u64,
    watches: BTreeMap<u64, Watch>,
    /// For each key, the watches on it. A key's entry is removed once a change to the key has marked them.
    keys: KeyIndex<BTreeSet<u64>>,
}

pub(in crate::shard) struct Watches {
    origin: u64,
    count: AtomicUsize,
    state: Mutex<State>,
}

impl Watches {
    pub(in crate::shard) fn new(origin: u64) -> Self {
        Self { origin, count: AtomicUsize::new(0), state: Mutex::default() }
    }

    /// Returns whether `keys` fit into the watch `to`, or into a new one. The size is limited because other clients
    /// wait while a watch is removed.
    pub(in crate::shard) fn has_room(&self, to: Option<WatchId>, keys: &[&[u8]]) -> bool {
        let held = to.and_then(|id| self.state.lock().watches.get(&id.number).map(|watch| watch.bytes));
        held.unwrap_or(0) + keys.iter().map(|key| bytes_of(key)).sum::<usize>() <= WATCH_MAX_BYTES
    }

    /// Creates a watch, or extends the watch `to`; `None` if `to` is unknown. The caller must hold the store's lock.
    pub(in crate::shard) fn watch<'k>(
        &self,
        to: Option<WatchId>,
        term: u64,
        lasts: Option<Duration>,
        keys: impl Iterator<Item = (Db, &'k [u8], bool)>,
    ) -> Option<WatchId> {
        let mut state = self.state.lock();
        let State { last_number, watches, keys: by_key } = &mut *state;
        let number = match to {
            None => {
                *last_number += 1;
                let watch =
                    Watch { term, changed: false, has_new_metadata: false, keys: Vec::new(), bytes: 0, until: None };
                watches.insert(*last_number, watch);
                self.count.store(watches.len(), Ordering::Relaxed);
                *last_number
            }
            Some(id) if id.origin == self.origin => id.number,
            Some(_) => return None,
        };
        let watch = watches.get_mut(&number)?;
        watch.until = lasts.map(|lasts| clock::instant() + lasts);
        for (db, key, is_there) in keys {
            if watch.changed || !by_key.entry(db, key).insert(number) {
                continue;
            }
            watch.bytes += bytes_of(key);
            watch.keys.push((db, key.to_vec(), is_there));
        }
        Some(WatchId { origin: self.origin, number })
    }

    pub(in crate::shard) fn forget(&self, id: WatchId) {
        if id.origin == self.origin {
            let mut state = self.state.lock();
            self.drop_watch(&mut state, id.number);
        }
    }

    fn drop_watch(&self, state: &mut State, number: u64) {
        let Some(watch) = state.watches.remove(&number) else { return };
        self.count.store(state.watches.len(), Ordering::Relaxed);
        for (db, key, _) in watch.keys {
            state.keys.remove(db, &key, |numbers| {
                numbers.remove(&number);
                numbers.is_empty()
            });
        }
    }

    /// Removes expired watches, and those of other terms, which cannot succeed. Their clients may never remove them.
    pub(in crate::shard) fn forget_overdue(&self, term: u64) {
        if !self.any() {
            return;
        }
        let now = clock::instant();
        let mut state = self.state.lock();
        let is_overdue = |watch: &Watch| watch.term != term || watch.until.is_some_and(|until| until < now);
        let overdue = state.watches.iter().filter(|(_, watch)| is_overdue(watch));
        let overdue: Vec<u64> = overdue.map(|(&number, _)| number).collect();
        for number in overdue {
            self.drop_watch(&mut state, number);
        }
    }

    fn touch(&self, db: Db, key: &[u8]) {
        let mut state = self.state.lock();
        let State { watches, keys, .. } = &mut *state;
        keys.remove(db, key, |numbers| {
            numbers.iter().for_each(|number| _ = watches.entry(*number).and_modify(|watch| watch.changed = true));
            true
        });
    }

    fn touch_metadata(&self, db: Db, key: &[u8]) {
        let mut state = self.state.lock();
        let State { watches, keys, .. } = &mut *state;
        for number in keys.get(db, key).into_iter().flatten() {
            watches.entry(*number).and_modify(|watch| watch.has_new_metadata = true);
        }
    }

    /// Returns whether data read under a watch is stale because a stream's metadata changed, or the watch is gone.
    pub(in crate::shard) fn has_new_metadata(&self, id: WatchId) -> bool {
        self.state.lock().watches.get(&id.number).is_none_or(|watch| watch.has_new_metadata)
    }

    /// Marks the watches with keys in `slots`, because another shard can now change those keys.
    fn touch_slots(&self, slots: &SlotSet) {
        for watch in self.state.lock().watches.values_mut() {
            watch.changed |= watch.keys.iter().any(|(_, key, _)| slots.contains(slot_of(key)));
        }
    }

    /// Marks all watches, for when the changed keys are unknown.
    fn touch_all(&self) {
        self.state.lock().watches.values_mut().for_each(|watch| watch.changed = true);
    }

    /// Returns whether the watch exists, began in `term`, and none of its keys has changed. `is_there` returns whether
    /// a key exists now. The caller must hold the store's lock. Entries in flight are not taken into account.
    pub(in crate::shard) fn holds(&self, id: WatchId, term: u64, is_there: impl Fn(Db, &[u8]) -> bool) -> bool {
        let state = self.state.lock();
        let watch = state.watches.get(&id.number).filter(|_| id.origin == self.origin);
        watch.is_some_and(|watch| {
            watch.term == term
                && !watch.changed
                && watch.keys.iter().all(|(db, key, was_there)| !was_there || is_there(*db, key))
        })
    }

    pub(in crate::shard) fn slots(&self, id: WatchId) -> Vec<Slot> {
        let state = self.state.lock();
        let keys = state.watches.get(&id.number).filter(|_| id.origin == self.origin).map(|watch| watch.keys.iter());
        keys.into_iter().flatten().map(|(_, key, _)| slot_of(key)).collect()
    }

    pub(in crate::shard) fn keys(&self, id: WatchId) -> Vec<(Db, Vec<u8>)> {
        let state = self.state.lock();
        let keys = state.watches.get(&id.number).map(|watch| watch.keys.iter());
        keys.into_iter().flatten().map(|(db, key, _)| (*db, key.clone())).collect()
    }
}

impl KeySubscriber for Watches {
    #[inline]
    fn any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    fn has(&self, db: Db, key: &[u8]) -> bool {
        self.state.lock().keys.get(db, key).is_some()
    }

    fn keys_of(&self, wanted: &dyn Fn(Db) -> bool) -> Vec<(Db, Vec<u8>)> {
        self.state.lock().keys.keys_of(wanted)
    }

    fn hear(&self, event: KeyEvent<'_>) {
        match event {
            KeyEvent::Changed(db, key) | KeyEvent::Evicted(db, key) => self.touch(db, key),
            KeyEvent::StreamMetadata(db, key) => self.touch_metadata(db, key),
            // `holds` detects expiry itself. A key that had already expired at WATCH must not count as changed.
            KeyEvent::Expired(..) => {}
            KeyEvent::Given(slots) => self.touch_slots(slots),
            KeyEvent::Restored => self.touch_all(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THERE: fn(Db, &[u8]) -> bool = |_, _| true;

    fn watching(keys: &[(&'static str, bool)]) -> (Watches, WatchId) {
        let watches = Watches::new(7);
        let keys = keys.iter().map(|&(key, is_there)| (Db(0), key.as_bytes(), is_there));
        let id = watches.watch(None, 3, None, keys).expect("a new watch");
        (watches, id)
    }

    #[test]
    fn a_touch_marks_who_watches_the_key() {
        let (watches, id) = watching(&[("a", true), ("b", false)]);
        let other = watches.watch(None, 3, None, [(Db(1), b"a".as_slice(), true)].into_iter()).expect("a watch");
        assert!(watches.holds(id, 3, THERE));
        watches.touch(Db(0), b"c");
        assert!(watches.holds(id, 3, THERE));
        watches.touch(Db(0), b"b");
        assert!(!watches.holds(id, 3, THERE));
        assert!(!watches.has(Db(0), b"b"), "further writes to the key pay nothing for its marked watches");
        assert!(watches.holds(other, 3, THERE));
        watches.touch_all();
        assert!(!watches.holds(other, 3, THERE));
    }

    #[test]
    fn a_hand_over_marks_who_watches_a_key_of_its_slots() {
        let (watches, id) = watching(&[("a", true), ("b", false)]);
        for (given, holds) in [(b"c", true), (b"b", false)] {
            watches.hear(KeyEvent::Given(&[slot_of(given)].into_iter().collect()));
            assert_eq!(watches.holds(id, 3, THERE), holds);
        }
    }

    #[test]
    fn new_metadata_is_noted_and_hides_no_later_change() {
        let (watches, id) = watching(&[("a", true)]);
        assert!(!watches.has_new_metadata(id));
        watches.hear(KeyEvent::StreamMetadata(Db(0), b"a"));
        assert!(watches.has_new_metadata(id) && watches.holds(id, 3, THERE));
        watches.hear(KeyEvent::Changed(Db(0), b"a"));
        assert!(!watches.holds(id, 3, THERE));
    }

    #[test]
    fn many_keys_are_cheap() {
        let names: Vec<String> = (0..200_000).map(|number| format!("key:{}", number % 150_000)).collect();
        let watches = Watches::new(7);
        let id = watches.watch(None, 3, None, names.iter().map(|name| (Db(0), name.as_bytes(), true)));
        assert_eq!(watches.keys(id.expect("a new watch")).len(), 150_000, "each once");
    }

    #[test]
    fn a_watch_has_a_bound() {
        let key = vec![b'k'; WATCH_MAX_BYTES / 4];
        let watches = Watches::new(7);
        assert!(watches.has_room(None, &[&key]));
        let id = watches.watch(None, 3, None, [(Db(0), key.as_slice(), true)].into_iter());
        assert!(watches.has_room(None, &[&key]) && !watches.has_room(id, &[&key]));
        assert!(!watches.has_room(None, &[&key, &key]));
        // Watching a key again uses no more memory.
        for _ in 0..10 {
            watches.watch(id, 3, None, [(Db(0), key.as_slice(), true)].into_iter());
        }
        assert!(watches.has_room(id, &[b"short"]));
    }

    #[test]
    fn another_term_or_origin_does_not_hold() {
        let (watches, id) = watching(&[("a", true)]);
        assert!(!watches.holds(id, 4, THERE));
        assert!(!watches.holds(WatchId { origin: 8, ..id }, 3, THERE));
        assert!(watches.watch(Some(WatchId { origin: 8, ..id }), 3, None, std::iter::empty()).is_none());
    }

    #[test]
    fn a_key_that_went_counts_and_one_that_was_not_there_does_not() {
        let (watches, id) = watching(&[("a", true), ("b", false)]);
        assert!(watches.holds(id, 3, |_, key| key == b"a"));
        assert!(!watches.holds(id, 3, |_, key| key == b"b"));
    }

    #[test]
    fn what_is_forgotten_leaves_nothing() {
        let (watches, id) = watching(&[("a", true)]);
        watches.watch(Some(id), 3, Some(Duration::ZERO), [(Db(0), b"b".as_slice(), true)].into_iter());
        assert!(watches.has(Db(0), b"a") && watches.has(Db(0), b"b"));
        std::thread::sleep(Duration::from_millis(2));
        watches.forget_overdue(3);
        assert!(!watches.any() && !watches.has(Db(0), b"a") && !watches.has(Db(0), b"b"));
        assert!(!watches.holds(id, 3, THERE));
        let (watches, id) = watching(&[("a", true)]);
        watches.forget(id);
        assert!(!watches.any());
        let (watches, _) = watching(&[("a", true)]);
        watches.forget_overdue(3);
        assert!(watches.any());
        watches.forget_overdue(4);
        assert!(!watches.any(), "another term has begun");
    }
}
