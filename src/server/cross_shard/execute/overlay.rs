//! Tracks how a run's writes change the set of keys in the shards' stores, for commands on all keys.

use std::collections::{BTreeMap, BTreeSet};

use super::Key;
use crate::command::Replacement;
use crate::storage::Kind;
use crate::storage::placement::{Position, position};
use crate::types::Db;

/// The stored and the current type of a written key; `None` if the key does not exist.
#[derive(Clone, Copy)]
struct Kinds {
    stored: Option<Kind>,
    current: Option<Kind>,
}

/// The written keys of a run that has locked all slots.
#[derive(Default)]
pub(super) struct Overlay {
    written: BTreeMap<Key, Kinds>,
    /// Keys that were written since their current type was last looked up.
    stale: BTreeSet<(Position, Key)>,
    /// Keys that exist now but are not stored with that type, in SCAN order.
    added: BTreeMap<(Db, Position, Vec<u8>), Kind>,
    /// The net change in each database's key count.
    gains: BTreeMap<Db, i64>,
}

impl Overlay {
    /// Returns true before a key's first write. The caller must then [record](Self::set_stored_kind) its stored type.
    pub(super) fn is_first_write(&mut self, key: &Key) -> bool {
        let is_first = !self.written.contains_key(key);
        if is_first {
            self.written.insert(key.clone(), Kinds { stored: None, current: None });
        }
        is_first
    }

    pub(super) fn set_stored_kind(&mut self, key: Key, kind: Option<Kind>) {
        self.written.insert(key, Kinds { stored: kind, current: kind });
    }

    pub(super) fn note_write(&mut self, key: Key) {
        self.stale.insert((position(&key.1), key));
    }

    /// Takes the keys whose current type the caller must [record](Self::set_current_kind) before it reads the overlay
    /// between two positions.
    pub(super) fn take_stale(&mut self, from: Position, stop: Option<Position>) -> Vec<Key> {
        let before = |at| (at, (Db(0), Vec::new()));
        self.stale
            .extract_if(before(from)..before(stop.unwrap_or(Position::MAX)), |_| true)
            .map(|(_, key)| key)
            .collect()
    }

    pub(super) fn set_current_kind(&mut self, key: Key, kind: Option<Kind>) {
        let Some(kinds) = self.written.get_mut(&key) else { return };
        *self.gains.entry(key.0).or_default() += i64::from(kind.is_some()) - i64::from(kinds.current.is_some());
        kinds.current = kind;
        let place = (key.0, position(&key.1), key.1);
        match kind.filter(|_| kind != kinds.stored) {
            Some(kind) => self.added.insert(place, kind),
            None => self.added.remove(&place),
        };
    }

    /// Applies a flush or a swap to the overlay, as the shards apply it to their stored keys. `stale` must be empty.
    pub(super) fn replace(&mut self, replacement: &Replacement) {
        for ((db, key), kinds) in std::mem::take(self).written {
            let db = match *replacement {
                Replacement::Flush(ref numbers) if numbers.contains(&db.0) => continue,
                Replacement::Swap(from, to) | Replacement::Swap(to, from) if db == from => to,
                _ => db,
            };
            self.set_stored_kind((db, key.clone()), kinds.stored);
            self.set_current_kind((db, key), kinds.current);
        }
    }

    /// Returns whether a stored key has been deleted or has changed its type.
    pub(super) fn hides(&self, db: Db, key: &[u8]) -> bool {
        self.written.get(&(db, key.to_vec())).is_some_and(|kinds| kinds.stored != kinds.current)
    }

    /// Returns a database's added keys, starting at a position.
    pub(super) fn added_from(&self, db: Db, from: Position) -> impl Iterator<Item = (Position, &[u8], Kind)> {
        let of_database = self.added.range((db, from, Vec::new())..).take_while(move |(place, _)| place.0 == db);
        of_database.map(|(place, &kind)| (place.1, place.2.as_slice(), kind))
    }

    /// Returns the net change in a database's key count, or `None` if the run has written none of its keys.
    pub(super) fn gain(&self, db: Db) -> Option<i64> {
        self.gains.get(&db).copied()
    }
}
