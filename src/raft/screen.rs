//! Filters the peers with which this node's raft groups may exchange messages.
//!
//! A data directory may have been rolled back, which only other nodes can detect. So the cluster layer can close the
//! screen at startup, and admit each peer once that peer has verified the directory. Until then, no vote, entry or
//! snapshot passes between the two nodes in either direction.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::bus::BusError;
use crate::types::NodeId;

pub(super) const NOT_ADMITTED: &str = "the nodes have not verified each other's data directories yet";

/// The set of admitted peers. All peers are admitted until the screen is closed.
#[derive(Clone, Default)]
pub(crate) struct Screen(Arc<RwLock<Option<BTreeSet<NodeId>>>>);

impl Screen {
    /// Blocks every peer, including those that were admitted before.
    pub(crate) fn close(&self) {
        *self.0.write() = Some(BTreeSet::new());
    }

    pub(crate) fn admit(&self, peer: NodeId) {
        if let Some(admitted) = &mut *self.0.write() {
            admitted.insert(peer);
        }
    }

    pub(crate) fn admits(&self, peer: NodeId) -> bool {
        self.0.read().as_ref().is_none_or(|admitted| admitted.contains(&peer))
    }

    /// Fails for a blocked peer as if it were unreachable, so that raft backs off and retries.
    pub(super) fn check(&self, peer: NodeId) -> Result<(), BusError> {
        if self.admits(peer) {
            Ok(())
        } else {
            Err(BusError::Unreachable(format!("node {:016x}: {NOT_ADMITTED}", peer.0)))
        }
    }
}
