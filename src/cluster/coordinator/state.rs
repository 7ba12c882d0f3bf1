//! What a node remembers while it coordinates, or joins a cluster.

use parking_lot::Mutex;

use crate::cluster::plan::evidence::Evidence;
use crate::cluster::plan::sizing::Load;

/// A node's coordinator.
#[derive(Default)]
pub(in crate::cluster) struct CoordinatorState {
    /// The load history of the cluster, while this node coordinates.
    pub(super) evidence: Mutex<Option<Evidence>>,
    /// The balancer's last measurements, while it acts on them.
    pub(super) load: Mutex<Option<Load>>,
    /// Held during an attempt to join or create a cluster.
    pub(super) joining: tokio::sync::Mutex<()>,
    /// With `cluster-peers`, why this node has not joined and caught up since its start.
    pub(super) waiting: Mutex<Option<String>>,
}
