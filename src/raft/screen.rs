//! Which peers this node's raft groups may talk to.
//!
//! A data directory may have been rolled back without the node's knowledge, and only other nodes can tell. So the layer above
//! can close the screen at startup and admit each peer once that peer has confirmed the directory. Until then no vote,
//! entry or snapshot passes between the two in either direction.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::bus::BusError;
use crate::types::NodeId;

/// The reason given for a message that does not pass.
pub(super) const NOT_ADMITTED: &str = "the nodes have not verified each other's data directories yet";

/// The peers that raft may talk to: all of them, unless the screen was closed.
#[derive(Clone, Default)]
pub struct Screen(Arc<RwLock<Option<BTreeSet<NodeId>>>>);

impl Screen {
    /// Blocks every peer, including those that were admitted before.
    pub fn close(&self) {
        *self.0.write() = Some(BTreeSet::new());
    }

    /// Lets messages pass to and from a peer.
    pub fn admit(&self, peer: NodeId) {
        if let Some(admitted) = &mut *self.0.write() {
            admitted.insert(peer);
        }
    }

    /// Whether messages pass to and from a peer.
    pub fn admits(&self, peer: NodeId) -> bool {
        self.0.read().as_ref().is_none_or(|admitted| admitted.contains(&peer))
    }

    /// Fails like a call to an unreachable peer, so that raft backs off and retries.
    pub(super) fn check(&self, peer: NodeId) -> Result<(), BusError> {
        if self.admits(peer) {
            Ok(())
        } else {
            Err(BusError::Unreachable(format!("node {:016x}: {NOT_ADMITTED}", peer.0)))
        }
    }
}
