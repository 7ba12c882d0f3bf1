//! The memory and disk of nodes. `docs/internals/capacity.md` describes how moves and migrations respect them.
//!
//! | file | what it does |
//! |---|---|
//! | `resources` | a node's report in the planner's terms |
//! | `ledger` | the room that this node has promised to migrations |
//! | `state` | the ledger and the compaction schedule, which the node holds |
//! | `admission` | answers the sources of migrations, which ask for room |
//! | `compaction` | frees the disk that the log and outdated snapshots occupy |
//! | `forecast` | adds the reported figures to the planner's view, with what is in flight |

pub(super) mod admission;
mod compaction;
pub(super) mod forecast;
mod ledger;
mod resources;
pub(super) mod state;

pub use self::compaction::release_log;
pub(super) use self::ledger::{Admission, Request};
use crate::clock;
use crate::cluster::plan::Space;
use crate::shard::Shard;

/// What a node remembers about its own capacity. Nothing of it outlives the process.
#[derive(Default)]
pub(super) struct CapacityState {
    ledger: Mutex<ledger::Ledger>,
    compaction: Mutex<compaction::Schedule>,
}

impl CapacityState {
    /// The room that is promised to migrations into `shards`, the node's open replicas.
    pub(super) fn reserved(&self, shards: &[Arc<Shard>]) -> Space {
        let mut ledger = self.ledger.lock();
        ledger.expire(clock::instant(), |source, target| {
            let target = shards.iter().find(|shard| shard.id() == target);
            target.is_some_and(|shard| shard.slots.holdings().arrivals().any(|(from, ..)| from == source))
        });
        ledger.total()
    }
}
