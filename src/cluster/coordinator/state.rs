//! What a node remembers while it coordinates, or joins a cluster.

use parking_lot::Mutex;

use crate::cluster::plan::evidence::Evidence;

/// A node's coordinator.
#[derive(Default)]
pub(in crate::cluster) struct CoordinatorState {
    /// The load history of the cluster, while this node coordinates.
    pub(super) evidence: Mutex<Option<Evidence>>,
    /// Held during an attempt to join or create a cluster.
    pub(super) joining: tokio::sync::Mutex<()>,
    /// With `cluster-peers`, why this node has not joined and caught up since its start.
    pub(super) waiting: Mutex<Option<String>>,
}
