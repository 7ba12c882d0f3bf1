//! What each node wants its clients to be told about it, beyond its record in the metadata. Since feature level 5.
//!
//! Listings travel with the probes, not through the metadata: a port may differ after each start, and clients must learn it
//! even while the metadata have no leader.

use std::collections::BTreeMap;
use std::net::{IpAddr, UdpSocket};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};

use super::{ClusterNode, addresses};
use crate::clock;
use crate::cluster::metadata::state::ClusterState;
use crate::codec::{Decode, Encode};
use crate::level::Level;
use crate::settings::Setting;
use crate::types::NodeId;

/// For so long replies wait for the first listing of a node that runs. A client keeps what it is told.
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
    nodes: RwLock<BTreeMap<NodeId, Listing>>,
    awaited_since: Mutex<BTreeMap<NodeId, Instant>>,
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

impl ClusterNode {
    /// Whether this node is to listen on member ports.
    pub fn wants_member_ports(&self, state: &ClusterState) -> bool {
        match self.factory.settings.word(Setting::ClusterUseMemberPorts) {
            "auto" => state.began_with_member_ports,
            word => word == "yes" && state.level >= Level::REDIS_8,
        }
    }

    /// Updates this node's listing. Answers the setting that is missing if clients may not reach a port that is `open`.
    pub fn list_itself(&self, state: &ClusterState, open: MemberPorts) -> Option<Setting> {
        let (settings, endpoint) = (&self.factory.settings, addresses::endpoint(self));
        let record = state.record_at(self.number, &endpoint)?;
        let is_behind_nat = record.host.parse().is_ok_and(|ip: IpAddr| {
            UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
        });
        let mut missing = None;
        let mut announced = |is_tls, own: Option<u16>, setting| {
            let open = open.get(is_tls)?;
            let is_mapped = is_behind_nat || endpoint.client_port(record.port, is_tls) != own;
            let port = settings.port(setting).or((!is_mapped).then_some(open));
            missing = missing.or(port.is_none().then_some(setting));
            port
        };
        let member_ports = MemberPorts {
            plain: announced(false, Some(endpoint.port), Setting::ClusterAnnounceMemberPort),
            tls: announced(true, endpoint.tls_port, Setting::ClusterAnnounceMemberTlsPort),
        };
        let hostname = settings.string(Setting::ClusterAnnounceHostname).to_string();
        self.listings.note(self.number, Listing { hostname, member_ports });
        missing
    }
}
