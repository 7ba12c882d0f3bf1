//! A database's keys in expiry order for background expiry, skipping the keys of hidden slots.
//!
//! A single index holds all keys, so hiding a slot moves nothing. The search for the first visible key remembers how
//! far it got, so it skips a hidden key only once until the set of hidden slots changes. That bound (`passed`) is a
//! cache and does not affect results.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use super::expiry::{DUE_BYTES, Due, ExpiryIndex};
use crate::storage::hidden::Hidden;
use crate::types::UnixMs;

#[derive(Default)]
pub(super) struct DueKeys {
    pub(super) index: ExpiryIndex<Due>,
    /// Up to and including this entry, the index holds only hidden keys and those in `early`.
    passed: Mutex<Option<Due>>,
    /// Visible keys that were inserted at or before `passed`.
    early: BTreeSet<Due>,
}

impl DueKeys {
    /// Adds a key, which must not be in the index.
    pub(super) fn insert(&mut self, due: Due, hash: u64, key: &[u8], hidden: &Hidden) {
        self.index.insert(due, hash, key);
        if self.passed.get_mut().is_some_and(|passed| due <= passed) && !hidden.contains(due.slot) {
            self.early.insert(due);
        }
    }

    pub(super) fn remove(&mut self, due: Due, key: &[u8]) {
        self.index.remove(due, key);
        // Several keys may share one `Due`.
        if self.early.contains(&due) && !self.index.contains(due) {
            self.early.remove(&due);
        }
    }

    /// Resets the cached bound. Must be called whenever the set of hidden slots changes.
    pub(super) fn rewind(&mut self) {
        *self.passed.get_mut() = None;
        self.early.clear();
    }

    /// Returns the first entry of a visible key, unless it is later than `last`.
    #[inline]
    pub(super) fn first(&self, hidden: &Hidden, last: UnixMs) -> Option<Due> {
        let first = match hidden.slots() {
            None => self.index.first(),
            Some(_) => self.early.first().copied().or_else(|| self.pass_hidden(hidden, last)),
        };
        first.filter(|due| due.at <= last)
    }

    /// Returns the first entry after `passed` that is visible or later than `last`.
    #[cold]
    fn pass_hidden(&self, hidden: &Hidden, last: UnixMs) -> Option<Due> {
        let mut passed = self.passed.lock();
        for due in self.index.after(*passed) {
            if due.at > last || !hidden.contains(due.slot) {
                return Some(due);
            }
            *passed = Some(due);
        }
        None
    }

    pub(super) fn bytes(&self) -> usize {
        self.index.bytes() + self.early.len() * DUE_BYTES
    }
}
