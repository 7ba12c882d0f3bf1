//! A shard's part in the migration of slots. `docs/internals/migration.md` tells the whole.

mod holdings;
#[cfg(test)]
mod model;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

pub use holdings::{Answer, Claim, Holdings, Migration, MigrationId, Step};

use super::Shard;
use crate::types::{ShardId, Slot, SlotSet};

/// What a replica knows of its slots.
pub(super) struct Slots {
    /// Only the machine changes them, with the store's write lock.
    holdings: RwLock<Holdings>,
    changed: watch::Sender<()>,
    /// The arrivals whose source is about to give them.
    announced: Mutex<Vec<MigrationId>>,
}

impl Slots {
    pub(super) fn new(first: Holdings) -> Self {
        Self { holdings: RwLock::new(first), changed: watch::Sender::new(()), announced: Mutex::default() }
    }
}

impl Shard {
    /// A copy of the holdings, as far as this replica has applied its log.
    pub fn holdings(&self) -> Holdings {
        self.slots.holdings.read().clone()
    }

    /// The slots that the shard owns, as far as this replica has applied its log.
    pub fn owned(&self) -> SlotSet {
        self.slots.holdings.read().owned().clone()
    }

    /// Whether the shard owns a slot, as far as this replica has applied its log.
    pub fn owns(&self, slot: Slot) -> bool {
        self.slots.holdings.read().owned().contains(slot)
    }

    /// See [`Holdings::sent_to`].
    pub fn sent_to(&self, slot: Slot) -> Option<ShardId> {
        self.slots.holdings.read().sent_to(slot)
    }

    /// Whether a slot is arriving, and its source has told this replica that the hand-over begins.
    pub fn is_about_to_take(&self, slot: Slot) -> bool {
        let holdings = self.slots.holdings.read();
        let mut arrivals = holdings.arrivals().map(|(_, migration, _)| migration);
        arrivals.any(|migration| migration.slots.contains(slot) && self.slots.announced.lock().contains(&migration.id))
    }

    /// Is marked as changed whenever the holdings change from now on.
    pub fn holdings_changed(&self) -> watch::Receiver<()> {
        self.slots.changed.subscribe()
    }
}
