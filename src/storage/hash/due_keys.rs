//! The keys of a database in order of expiry, as a sweep sees them: without those of hidden slots.
//!
//! One index has all keys, so that hiding a slot moves nothing. A search for the first visible key steps over hidden ones,
//! and leaves a bound behind. So each hidden key is stepped over once, however many sweeps follow. The bound is in memory
//! only, and changes no answer.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use super::expiry::{DUE_BYTES, Due, ExpiryIndex};
use crate::storage::hidden::Hidden;
use crate::types::UnixMs;

/// An index of keys by time.
#[derive(Default)]
pub(super) struct DueKeys {
    pub(super) index: ExpiryIndex<Due>,
    /// Up to and including this place the index has only hidden keys and the early ones.
    passed: Mutex<Option<Due>>,
    /// The places of visible keys that came after the bound had passed them.
    early: BTreeSet<Due>,
}

impl DueKeys {
    /// Takes in a key, which is not there yet.
    pub(super) fn insert(&mut self, due: Due, hash: u64, key: &[u8], hidden: &Hidden) {
        self.index.insert(due, hash, key);
        if self.passed.get_mut().is_some_and(|passed| due <= passed) && !hidden.contains(due.slot) {
            self.early.insert(due);
        }
    }

    /// Drops a key.
    pub(super) fn remove(&mut self, due: Due, key: &[u8]) {
        self.index.remove(due, key);
        // Several keys may share a place.
        if self.early.contains(&due) && !self.index.contains(due) {
            self.early.remove(&due);
        }
    }

    /// Forgets the bound. Must be called when other slots are hidden than before.
    pub(super) fn rewind(&mut self) {
        *self.passed.get_mut() = None;
        self.early.clear();
    }

    /// The first place of a visible key, unless it is later than `last`.
    pub(super) fn first(&self, hidden: &Hidden, last: UnixMs) -> Option<Due> {
        let first = match hidden.slots() {
            None => self.index.first(),
            Some(_) => self.early.first().copied().or_else(|| {
                let mut passed = self.passed.lock();
                for due in self.index.after(*passed) {
                    if due.at > last || !hidden.contains(due.slot) {
                        return Some(due);
                    }
                    *passed = Some(due);
                }
                None
            }),
        };
        first.filter(|due| due.at <= last)
    }

    /// Approximate bytes it takes.
    pub(super) fn bytes(&self) -> usize {
        self.index.bytes() + self.early.len() * DUE_BYTES
    }
}
