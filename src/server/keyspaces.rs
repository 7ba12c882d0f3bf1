//! What this node knows of the lists of keyspaces.
//!
//! Its own configuration says what it would have. The shards say what is in force: while a changed list is carried out, that
//! is two of them. A command goes alone to its shard if any list says that it may read one engine and change another.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;

use super::Server;
use crate::command::{CommandSpec, split_keys};
use crate::storage::{EngineKind, KeyspaceLists, KeyspaceRules};
use crate::types::Db;

/// All lists that may be in force somewhere.
pub struct KnownKeyspaces {
    lists: RwLock<Arc<KeyspaceLists>>,
    several_engines: AtomicBool,
}

impl KnownKeyspaces {
    /// Those of one configuration.
    pub fn new(configured: &Arc<KeyspaceRules>) -> Self {
        let lists = KeyspaceLists::new(vec![Arc::clone(configured)]);
        Self { several_engines: AtomicBool::new(!lists.single_engine()), lists: RwLock::new(Arc::new(lists)) }
    }
}

impl Server {
    /// Takes note of the lists of this node's shards, and of others.
    pub fn know_keyspaces(&self, others: &[Arc<KeyspaceRules>]) {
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

    /// Whether keys may be in more than one engine.
    pub fn has_several_engines(&self) -> bool {
        self.keyspaces.several_engines.load(Ordering::Relaxed)
    }

    /// Whether there are several engines, and the declared keys of a script do not show that it runs in memory.
    pub fn may_run_on_disk(&self, db: Db, args: &[&[u8]]) -> bool {
        let is_on_disk =
            |key: &&[u8]| self.keyspaces.lists.read().engines_for(db, key).with(EngineKind::Hash).are_several();
        self.has_several_engines()
            && split_keys(args).is_ok_and(|(keys, _)| keys.is_empty() || keys.iter().any(is_on_disk))
    }

    /// Forgets the old list when a server outside any cluster has carried out a new one.
    pub fn forget_keyspaces(&self) {
        if self.cluster.is_none() && self.keyspaces.lists.read().iter().count() > 1 {
            self.know_keyspaces(&[]);
        }
    }

    /// Whether a write may read one engine and change another, so that it cannot be in the log as it is.
    #[inline]
    pub fn spans_engines(&self, spec: &CommandSpec, db: Db, args: &[&[u8]]) -> bool {
        self.keyspaces.several_engines.load(Ordering::Relaxed) && {
            let lists = Arc::clone(&self.keyspaces.lists.read());
            crate::shard::spans_engines(&lists, self.shared().databases, spec, db, args)
        }
    }

    /// The list by which keys are kept, or are about to be.
    pub fn keyspace_rules(&self) -> Arc<KeyspaceRules> {
        let router = self.router();
        let shard = router.shards().next();
        shard.and_then(|shard| shard.keyspaces.wanted()).unwrap_or_else(|| Arc::clone(&self.rules))
    }
}
