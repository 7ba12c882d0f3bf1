//! The host name and member ports that each node advertises to clients, in addition to its metadata record.
//!
//! Listings travel with the probes, not through the metadata: a port may change on each start, and clients must learn
//! it even while the metadata group has no leader.

use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};

use crate::clock;
use crate::codec::{Decode, Encode};
use crate::ordered::VecMap;
use crate::types::NodeId;

/// How long replies wait for a running node's first listing. Clients cache the topology, so it should be complete.
const AWAITED_MAX: Duration = Duration::from_secs(3);

/// The ports on which a node behaves as a member of a Redis Cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct MemberPorts {
    pub(crate) plain: Option<u16>,
    pub(crate) tls: Option<u16>,
}

impl MemberPorts {
    pub(crate) fn get(self, is_tls: bool) -> Option<u16> {
        if is_tls { self.tls } else { self.plain }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Listing {
    /// `cluster-announce-hostname`; may be empty.
    pub(crate) hostname: String,
    /// The node's member ports, as clients reach them.
    pub(crate) member_ports: MemberPorts,
}

/// This node's listing, and those received from other nodes.
#[derive(Default)]
pub(crate) struct Listings {
    nodes: RwLock<VecMap<NodeId, Listing>>,
    awaited_since: Mutex<VecMap<NodeId, Instant>>,
    bound: RwLock<MemberPorts>,
}

impl Listings {
    pub(crate) fn of(&self, node: NodeId) -> Option<Listing> {
        self.nodes.read().get(&node).cloned()
    }

    pub(crate) fn member_ports(&self, node: NodeId) -> Option<MemberPorts> {
        self.nodes.read().get(&node).map(|listing| listing.member_ports)
    }

    /// Whether a node's listing is missing and the wait for it has not timed out. The first such call starts the wait.
    pub(crate) fn is_awaited(&self, node: NodeId) -> bool {
        self.member_ports(node).is_none()
            && self.awaited_since.lock().entry(node).or_insert_with(clock::instant).elapsed() < AWAITED_MAX
    }

    pub(in crate::cluster) fn note(&self, node: NodeId, listing: Listing) {
        self.nodes.write().insert(node, listing);
    }

    /// Returns the member ports on which this process listens or last listened. Connections can outlive their listener.
    pub(crate) fn bound(&self) -> MemberPorts {
        *self.bound.read()
    }

    /// Must be called before these ports accept their first connection.
    pub(crate) fn set_bound(&self, ports: MemberPorts) {
        *self.bound.write() = ports;
    }
}
