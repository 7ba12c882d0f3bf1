//! The state that the controller's tasks keep between rounds. None of it is persisted.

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

#[derive(Default)]
pub(in crate::cluster) struct ControllerState {
    /// The groups whose members a task of this node is changing.
    pub(super) changing: Mutex<BTreeSet<ShardId>>,
    /// The moves that this node completed as leader. Each is kept until the metadata records its end.
    pub(super) finished: Mutex<Finished>,
    pub(super) is_recording_founded: AtomicBool,
    /// Whether this node had just taken over a lost node's identity when it started; see `DataDir::is_newly_adopted`.
    pub(super) is_adopted: AtomicBool,
    /// When an operator's acceptance of lost entries and votes expires.
    pub(super) losses_accepted_until: Mutex<Option<Instant>>,
    /// The errors of the controller's last round, or the reason why the metadata cannot be opened.
    pub(super) troubles: Mutex<Vec<String>>,
}

impl ControllerState {
    pub(in crate::cluster) fn note_adopted(&self, is_adopted: bool) {
        self.is_adopted.store(is_adopted, Ordering::Relaxed);
    }

    pub(in crate::cluster) fn accepts_losses(&self) -> bool {
        self.losses_accepted_until.lock().is_some_and(|until| clock::instant() < until)
    }

    pub(in crate::cluster) fn finished_moves(&self) -> Finished {
        self.finished.lock().clone()
    }

    pub(in crate::cluster) fn troubles(&self) -> Vec<String> {
        self.troubles.lock().clone()
    }
}
