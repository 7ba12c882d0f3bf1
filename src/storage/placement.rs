//! Maps keys to engines, including while keys are moving to a changed list of keyspaces.
//!
//! A change moves keys in the order of their *positions*: slot, then hash. The change records the position that it has
//! reached. Keys below that position follow the new list, and all others the old one. A key's position depends on
//! neither its database nor its engine. So SWAPDB does not disturb a change, and a scan by position sees every key
//! once, even while keys move.
//!
//! The placement is part of a shard's replicated state: log records change it, and snapshots include it.
//!
//! ```text
//! placement = list | 0 u8                           no change in progress
//!           | list | 1 u8 | list | reached u64      the second list applies below position `reached`
//! list      = default engine u8 | count varint | count × (db u16 | engine u8 | name | prefix)
//! name, prefix = length varint | bytes
//! ```

use std::sync::Arc;

pub(crate) use super::rows::Position;
use super::rows::{POSITION_COUNT, position_of};
use super::{EngineKind, KeyspaceRules, StorageError, StorageResult};
use crate::codec::Reader;
use crate::types::slot::slot_of;
use crate::types::{Db, Slot};

/// Returns the fraction of all positions that are below `position`, from 0 to 1.
pub(crate) fn share_below(position: Position) -> f64 {
    position as f64 / POSITION_COUNT as f64
}

/// Returns the position of a key, which consists of its slot and its hash.
pub(crate) fn position(key: &[u8]) -> Position {
    position_of(slot_of(key), key)
}

pub(crate) fn slot_at(position: Position) -> Slot {
    Slot((position >> 32) as u16)
}

#[derive(Clone, Debug)]
pub(crate) struct Placement {
    rules: Arc<KeyspaceRules>,
    change: Option<Box<Change>>,
}

#[derive(Clone, Debug)]
struct Change {
    to: Arc<KeyspaceRules>,
    /// Keys below this position are already in the engines that `to` assigns them.
    reached: Position,
}

impl Placement {
    pub(crate) fn new(rules: Arc<KeyspaceRules>) -> Self {
        Self { rules, change: None }
    }

    #[inline]
    pub(crate) fn engine_for(&self, db: Db, key: &[u8]) -> EngineKind {
        match &self.change {
            None => self.rules.engine_for(db, key),
            Some(change) => self.engine_in_change(change, db, key),
        }
    }

    #[cold]
    fn engine_in_change(&self, change: &Change, db: Db, key: &[u8]) -> EngineKind {
        let (old, new) = (self.rules.engine_for(db, key), change.to.engine_for(db, key));
        if old != new && position(key) < change.reached { new } else { old }
    }

    /// Returns the list of keyspaces in effect, followed during a change by the new list.
    pub(crate) fn lists(&self) -> impl Iterator<Item = &Arc<KeyspaceRules>> {
        std::iter::once(&self.rules).chain(self.change.as_ref().map(|change| &change.to))
    }

    /// Returns whether the current list of keyspaces, or the one being changed to, uses this engine.
    pub(crate) fn uses(&self, engine: EngineKind) -> bool {
        self.lists().any(|rules| rules.uses(engine))
    }

    pub(crate) fn engines_of(&self, db: Db) -> impl Iterator<Item = EngineKind> + '_ {
        EngineKind::ALL.into_iter().filter(move |&engine| self.lists().any(|rules| rules.can_hold(db, engine)))
    }

    /// Returns whether an engine can hold keys of `db` that start with `prefix`.
    pub(crate) fn may_hold(&self, db: Db, prefix: &[u8], engine: EngineKind) -> bool {
        let longer = |rules: &Arc<KeyspaceRules>| {
            rules.rules().iter().any(|rule| rule.db == db && rule.engine == engine && rule.prefix.starts_with(prefix))
        };
        self.lists().any(|rules| rules.engine_for(db, prefix) == engine || longer(rules))
    }

    /// Returns the new list and the position reached, if a change is in progress.
    pub(crate) fn change(&self) -> Option<(&Arc<KeyspaceRules>, Position)> {
        self.change.as_ref().map(|change| (&change.to, change.reached))
    }

    /// Starts a change to another list. Does nothing if a change is already in progress.
    pub(super) fn begin(&mut self, to: Arc<KeyspaceRules>) {
        if self.change.is_none() {
            self.change = Some(Box::new(Change { to, reached: 0 }));
        }
    }

    /// Records that all keys below `position` have moved. If that ends the change, drops the old list and returns true.
    pub(super) fn reach(&mut self, position: Position) -> bool {
        let Some(change) = self.change.as_mut() else { return false };
        change.reached = change.reached.max(position);
        if change.reached < POSITION_COUNT {
            return false;
        }
        self.rules = Arc::clone(&change.to);
        self.change = None;
        true
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.rules.encode(out);
        out.push(u8::from(self.change.is_some()));
        if let Some(change) = &self.change {
            change.to.encode(out);
            out.extend_from_slice(&change.reached.to_le_bytes());
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> StorageResult<Self> {
        let mut reader = Reader::new(bytes, "placement of keys");
        let rules = Arc::new(KeyspaceRules::read(&mut reader)?);
        let change = match reader.u8()? {
            0 => None,
            1 => {
                let to = Arc::new(KeyspaceRules::read(&mut reader)?);
                Some(Box::new(Change { to, reached: reader.u64()? }))
            }
            other => {
                let detail = format!("the change flag is {other}, expected 0 or 1");
                return Err(StorageError::Corrupt { what: "placement of keys", detail });
            }
        };
        Ok(Self { rules, change })
    }
}

/// The lists of keyspaces that may be in effect on a shard or a node. Used to plan commands without locking the store.
#[derive(Clone, Debug)]
pub(crate) struct KeyspaceLists(Vec<Arc<KeyspaceRules>>);

impl KeyspaceLists {
    pub(crate) fn of(placement: &Placement) -> Self {
        Self(placement.lists().cloned().collect())
    }

    pub(crate) fn new(lists: Vec<Arc<KeyspaceRules>>) -> Self {
        Self(lists)
    }

    /// Iterates over the lists. A shard's come oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<KeyspaceRules>> {
        self.0.iter()
    }

    /// Returns whether all keys are in one engine.
    pub(crate) fn single_engine(&self) -> bool {
        self.0.iter().all(|rules| rules.single_engine() && rules.default_engine() == self.0[0].default_engine())
    }

    /// Returns the engines that may hold a key.
    pub(crate) fn engines_for(&self, db: Db, key: &[u8]) -> EngineSet {
        self.0.iter().fold(EngineSet::default(), |set, rules| set.with(rules.engine_for(db, key)))
    }

    pub(crate) fn engines_of(&self, db: Db) -> EngineSet {
        self.0.iter().flat_map(|rules| rules.engines_of(db)).fold(EngineSet::default(), EngineSet::with)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EngineSet(u8);

impl EngineSet {
    #[must_use]
    pub(crate) fn with(self, engine: EngineKind) -> Self {
        Self(self.0 | 1 << engine as u8)
    }

    #[must_use]
    pub(crate) fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) fn are_several(self) -> bool {
        self.0.count_ones() > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::KeyspaceRule;

    fn rule(db: u16, prefix: &str, engine: EngineKind) -> KeyspaceRule {
        KeyspaceRule {
            name: format!("{db}-{prefix}"),
            db: Db(db),
            prefix: prefix.as_bytes().to_vec(),
            engine,
            read_policy: None,
            memory: Default::default(),
        }
    }

    fn keys() -> Vec<Vec<u8>> {
        (0..500).map(|n| format!("{}{n}", if n % 2 == 0 { "cold:" } else { "hot:" }).into_bytes()).collect()
    }

    #[test]
    fn keys_move_in_the_order_of_their_positions() {
        let old = Arc::new(KeyspaceRules::new(EngineKind::Hash, vec![]));
        let new = Arc::new(KeyspaceRules::new(EngineKind::Hash, vec![rule(0, "cold:", EngineKind::Lsm)]));
        let mut placement = Placement::new(old);
        assert!(!placement.uses(EngineKind::Lsm));
        placement.begin(Arc::clone(&new));
        assert!(placement.uses(EngineKind::Lsm) && placement.engines_of(Db(0)).count() == 2);
        assert_eq!(placement.engines_of(Db(1)).collect::<Vec<_>>(), [EngineKind::Hash]);
        let half = POSITION_COUNT / 2;
        assert!(!placement.reach(half));
        assert!(!placement.reach(half - 1), "a change does not go back");
        let mut bytes = Vec::new();
        placement.encode(&mut bytes);
        let mut placement = Placement::decode(&bytes).unwrap();
        for key in keys() {
            let moved = position(&key) < half && key.starts_with(b"cold:");
            assert_eq!(placement.engine_for(Db(0), &key), if moved { EngineKind::Lsm } else { EngineKind::Hash });
            assert_eq!(placement.engine_for(Db(1), &key), EngineKind::Hash);
        }
        assert!(placement.reach(POSITION_COUNT) && placement.change().is_none());
        assert!(keys().iter().all(|key| placement.engine_for(Db(0), key) == new.engine_for(Db(0), key)));
    }

    #[test]
    fn damaged_bytes_are_an_error() {
        let rules =
            KeyspaceRules::new(EngineKind::BTree, vec![rule(3, "a", EngineKind::Lsm), rule(0, "", EngineKind::Hash)]);
        let mut placement = Placement::new(Arc::new(rules.clone()));
        placement.begin(Arc::new(rules));
        let mut bytes = Vec::new();
        placement.encode(&mut bytes);
        assert!(Placement::decode(&bytes).is_ok());
        for length in 0..bytes.len() {
            assert!(Placement::decode(&bytes[..length]).is_err(), "cut at {length}");
        }
        bytes[0] = 9;
        assert!(Placement::decode(&bytes).is_err());
    }
}
