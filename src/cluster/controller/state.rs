//! What the controller's tasks remember between rounds. Nothing of it outlives the process.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use crate::clock;
use crate::cluster::metadata::records::MoveRecord;
use crate::ordered::VecMap;
use crate::types::{NodeId, ShardId};

/// Moves that a leader has completed, with the voters after each.
type Finished = VecMap<ShardId, (MoveRecord, BTreeSet<NodeId>)>;

/// A node's controller.
#[derive(Default)]
pub(in crate::cluster) struct ControllerState {
    /// The groups whose members a task of this node is changing.
    pub(super) changing: Mutex<BTreeSet<ShardId>>,
    /// Kept until the metadata has them.
    pub(super) finished: Mutex<Finished>,
    /// A task is recording in the metadata which shards were founded.
    pub(super) telling_founded: AtomicBool,
    /// This node has taken the identity of a lost one.
    pub(super) is_adopted: AtomicBool,
    /// Until when an operator accepts the loss of entries and votes.
    pub(super) losses_accepted_until: Mutex<Option<Instant>>,
    /// What the last round could not do.
    pub(super) troubles: Mutex<Vec<String>>,
}

impl ControllerState {
    pub(in crate::cluster) fn note_adopted(&self, is_adopted: bool) {
        self.is_adopted.store(is_adopted, Ordering::Relaxed);
    }

    /// Whether an operator has recently accepted losses.
    pub(in crate::cluster) fn accepts_losses(&self) -> bool {
        self.losses_accepted_until.lock().is_some_and(|until| clock::instant() < until)
    }

    /// The moves that this node has completed as a leader, and that the metadata still lists.
    pub(in crate::cluster) fn finished_moves(&self) -> Finished {
        self.finished.lock().clone()
    }

    /// What the last round could not do.
    pub(in crate::cluster) fn troubles(&self) -> Vec<String> {
        self.troubles.lock().clone()
    }
}
