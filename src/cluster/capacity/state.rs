//! A node's reservations and its compaction schedule. Neither is persisted.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use parking_lot::Mutex;

use super::ledger::Ledger;
use crate::clock;
use crate::cluster::plan::Space;
use crate::shard::Shard;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Schedule {
    #[default]
    Now,
    Running,
    After(Instant),
}

#[derive(Default)]
pub(in crate::cluster) struct CapacityState {
    pub(super) ledger: Mutex<Ledger>,
    pub(super) compaction: Mutex<Schedule>,
    /// Whether a migration has ended since the last compaction began.
    pub(super) has_migrated: AtomicBool,
}

impl CapacityState {
    pub(super) fn is_compacting(&self) -> bool {
        *self.compaction.lock() == Schedule::Running
    }

    /// Drops expired reservations, and returns the total of the rest. `shards` are the node's open replicas.
    pub(in crate::cluster) fn reserved(&self, shards: &[Arc<Shard>]) -> Space {
        let mut ledger = self.ledger.lock();
        ledger.expire(clock::instant(), |source, target| {
            let target = shards.iter().find(|shard| shard.id() == target);
            target.is_some_and(|shard| shard.slots.holdings().arrivals().any(|(from, ..)| from == source))
        });
        ledger.total()
    }
}
