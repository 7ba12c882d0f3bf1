//! The state that a node keeps while it is the coordinator, or while it joins a cluster.

use parking_lot::Mutex;

use crate::cluster::plan::evidence::Evidence;
use crate::cluster::plan::sizing::Load;

#[derive(Default)]
pub(in crate::cluster) struct CoordinatorState {
    /// The cluster's load history. Set only while this node is the coordinator.
    pub(super) evidence: Mutex<Option<Evidence>>,
    /// The balancer's latest measurements. Set only while balancing is automatic.
    pub(super) load: Mutex<Option<Load>>,
    /// Held while this node takes a cluster ID or a lost member's identity, but not for the rest of a creation.
    pub(super) joining: tokio::sync::Mutex<()>,
    /// With `cluster-peers`: why this node has not yet joined and caught up since it started.
    pub(super) waiting: Mutex<Option<String>>,
}
