//! The lists of keyspace rules that may be in effect.
//!
//! The node's configuration has the desired list, and the shards have the effective ones: both the old and the new list
//! while keys move between engines. A command is sent to its shard in a batch of its own if, under any of these lists,
//! it may read one engine and change another.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;

use super::Server;
use crate::command::{CommandSpec, split_keys};
use crate::storage::{EngineKind, KeyspaceLists, KeyspaceRules};
use crate::types::Db;

pub struct KnownKeyspaces {
    lists: RwLock<Arc<KeyspaceLists>>,
    several_engines: AtomicBool,
}

impl KnownKeyspaces {
    pub(crate) fn new(configured: &Arc<KeyspaceRules>) -> Self {
        let lists = KeyspaceLists::new(vec![Arc::clone(configured)]);
        Self { several_engines: AtomicBool::new(!lists.single_engine()), lists: RwLock::new(Arc::new(lists)) }
    }
}

impl Server {
    /// Collects the lists of rules that may be in effect: the configured one, those of local shards, and `others`.
    pub(crate) fn know_keyspaces(&self, others: &[Arc<KeyspaceRules>]) {
        let mut known = vec![Arc::clone(&self.rules)];
        let of_shards: Vec<_> = self.router().shards().map(|shard| shard.keyspaces.lists()).collect();
        for rules in of_shards.iter().flat_map(|lists| lists.iter()).chain(others) {
            if !known.iter().any(|one| one.places_as(rules)) {
                known.push(Arc::clone(rules));
            }
        }
        let lists = KeyspaceLists::new(known);
        self.keyspaces.several_engines.store(!lists.single_engine(), Ordering::Relaxed);
        *self.keyspaces.lists.write() = Arc::new(lists);
    }

    pub fn has_several_engines(&self) -> bool {
        self.keyspaces.several_engines.load(Ordering::Relaxed)
    }

    /// Returns whether a script may touch a disk engine, because it declares either no keys or a key that may be on
    /// disk. Always false with a single engine, even a disk engine.
    pub fn may_run_on_disk(&self, db: Db, args: &[&[u8]]) -> bool {
        let is_on_disk =
            |key: &&[u8]| self.keyspaces.lists.read().engines_for(db, key).with(EngineKind::Hash).are_several();
        self.has_several_engines()
            && split_keys(args).is_ok_and(|(keys, _)| keys.is_empty() || keys.iter().any(is_on_disk))
    }

    /// On a standalone server, drops the old list of rules once all keys have moved to their new engines.
    pub(crate) fn forget_keyspaces(&self) {
        if self.cluster.is_none() && self.keyspaces.lists.read().iter().count() > 1 {
            self.know_keyspaces(&[]);
        }
    }

    /// Returns whether a write may read one engine and change another. Such a command cannot be logged verbatim.
    #[inline]
    pub fn spans_engines(&self, spec: &CommandSpec, db: Db, args: &[&[u8]]) -> bool {
        self.keyspaces.several_engines.load(Ordering::Relaxed) && {
            let lists = Arc::clone(&self.keyspaces.lists.read());
            crate::shard::spans_engines(&lists, self.shared().databases, spec, db, args)
        }
    }

    /// Returns the rules by which keys are stored, or the target rules during a change.
    pub fn keyspace_rules(&self) -> Arc<KeyspaceRules> {
        let router = self.router();
        let shard = router.shards().next();
        shard.and_then(|shard| shard.keyspaces.wanted()).unwrap_or_else(|| Arc::clone(&self.rules))
    }
}
