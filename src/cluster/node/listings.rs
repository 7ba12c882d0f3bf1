//! What each node wants its clients to be told about it, beyond its record in the metadata. Since feature level 5.
//!
//! Listings travel with the probes, not through the metadata: a port may differ after each start, and clients must learn it
//! even while the metadata has no leader.

use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};

use crate::clock;
use crate::codec::{Decode, Encode};
use crate::ordered::VecMap;
use crate::types::NodeId;

/// How long replies wait for the first listing of a running node. Clients cache what they are told.
const AWAITED_MAX: Duration = Duration::from_secs(3);

/// A node's ports on which it behaves as a member of a Redis Cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct MemberPorts {
    /// Without TLS.
    pub plain: Option<u16>,
    /// With TLS.
    pub tls: Option<u16>,
}

impl MemberPorts {
    /// The port of one kind.
    pub fn get(self, is_tls: bool) -> Option<u16> {
        if is_tls { self.tls } else { self.plain }
    }
}

/// What one node announces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Listing {
    /// `cluster-announce-hostname`; may be empty.
    pub hostname: String,
    /// Its member ports, as clients reach them.
    pub member_ports: MemberPorts,
}

/// The listings of all nodes that this one has heard from, and its own.
#[derive(Default)]
pub struct Listings {
    nodes: RwLock<VecMap<NodeId, Listing>>,
    awaited_since: Mutex<VecMap<NodeId, Instant>>,
    bound: RwLock<MemberPorts>,
}

impl Listings {
    /// A node's listing.
    pub fn of(&self, node: NodeId) -> Option<Listing> {
        self.nodes.read().get(&node).cloned()
    }

    /// Only its member ports.
    pub fn member_ports(&self, node: NodeId) -> Option<MemberPorts> {
        self.nodes.read().get(&node).map(|listing| listing.member_ports)
    }

    /// Whether the listing of a node that runs is missing, and still worth waiting for.
    pub fn is_awaited(&self, node: NodeId) -> bool {
        self.member_ports(node).is_none()
            && self.awaited_since.lock().entry(node).or_insert_with(clock::instant).elapsed() < AWAITED_MAX
    }

    pub(in crate::cluster) fn note(&self, node: NodeId, listing: Listing) {
        self.nodes.write().insert(node, listing);
    }

    /// The member ports on which this process listens, or did last: connections outlive their listener.
    pub fn bound(&self) -> MemberPorts {
        *self.bound.read()
    }

    /// To be called before the first connection is accepted.
    pub fn set_bound(&self, ports: MemberPorts) {
        *self.bound.write() = ports;
    }
}
