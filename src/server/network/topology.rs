//! The node addresses that are advertised to clients.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::listings::MemberPorts;
use crate::server::Server;
use crate::server::connection::client_kind::ClientKind;
use crate::server::connection::clients::Client;
use crate::server::connection::session::Session;
use crate::settings::Setting;
use crate::types::{NodeId, ShardId};

impl Server {
    /// Classifies a client that has just connected, by its port.
    pub(in crate::server) fn kind_of(&self, client: &Client) -> ClientKind {
        let (MemberPorts { plain, tls }, port) = (self.bound_member_ports(), Some(client.local.port()));
        ClientKind::new(plain == port || tls == port)
    }

    pub(in crate::server) fn is_tls_client(&self, client: &Client) -> bool {
        self.tls.serves(client.local) || self.bound_member_ports().tls == Some(client.local.port())
    }

    fn bound_member_ports(&self) -> MemberPorts {
        self.cluster.as_ref().map(|node| node.listings.bound()).unwrap_or_default()
    }

    /// Returns whether a client is redirected to its keys' leaders, and queries every node for commands on all keys.
    #[inline]
    pub(in crate::server) fn redirects(&self, session: &Session) -> bool {
        (session.kind.is_member() || self.limits.redirects.load(Relaxed)) && !session.client.restores.load(Relaxed)
    }

    /// Returns, in ascending order, the shards whose keys this node reports to a redirected client: those of which it
    /// is the primary. A replica reports its primary's shards, because a client with a stale slot map would trust an
    /// empty reply.
    pub(in crate::server) fn own_shards(&self) -> Vec<ShardId> {
        let Some((node, state)) = self.cluster.as_ref().and_then(|node| Some((node, node.state()?))) else {
            return Vec::new();
        };
        let router = self.router();
        let roles = node.roles(&state, router.targets().iter().map(|target| target.id()));
        let primary = roles.follows.get(&node.number).copied().unwrap_or(node.number);
        roles.shards.keys().copied().filter(|shard| roles.primary(*shard) == Some(primary)).collect()
    }
}

/// The values of the `cluster-preferred-endpoint-type` setting.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::server) enum EndpointType {
    Ip,
    Hostname,
    Unknown,
}

#[derive(Clone, Default)]
pub(in crate::server) struct Address {
    /// The node's name in the cluster.
    pub(in crate::server) id: String,
    /// The host in the node's record: an IP address, or the name by which the node was added.
    pub(in crate::server) ip: String,
    /// The announced host name; may be empty.
    pub(in crate::server) hostname: String,
    /// The plain or the TLS port, to match the client.
    pub(in crate::server) port: u16,
    pub(in crate::server) plain_port: Option<u16>,
    pub(in crate::server) tls_port: Option<u16>,
    pub(in crate::server) bus_port: u16,
}

/// The nodes' addresses for a client with or without TLS.
pub(in crate::server) struct Topology {
    pub(in crate::server) node: Arc<ClusterNode>,
    pub(in crate::server) state: Arc<ClusterState>,
    pub(in crate::server) endpoint_type: EndpointType,
    /// Whether cluster clients are sent to member ports. False if any node is known to lack one.
    pub(in crate::server) uses_member_ports: bool,
    /// Whether cluster clients are sent to ports that serve only their node's own slots, as in Redis Cluster.
    pub(in crate::server) is_partitioned: bool,
    is_tls: bool,
    awaits_listings: bool,
}

impl Topology {
    /// Returns `None` outside a cluster, and until the node has the cluster's metadata.
    pub(in crate::server) fn of(server: &Server, is_tls: bool) -> Option<Self> {
        let node = Arc::clone(server.cluster.as_ref()?);
        let (state, redirects) = (node.state()?, server.limits.redirects.load(Relaxed));
        let endpoint_type = match server.settings.word(Setting::ClusterPreferredEndpointType) {
            "ip" => EndpointType::Ip,
            "hostname" => EndpointType::Hostname,
            _ => EndpointType::Unknown,
        };
        let is_wanted = !redirects && server.settings.bool(Setting::ClusterUseMemberPorts);
        let has_port = |number: &NodeId| match node.listings.member_ports(*number) {
            Some(ports) => member_port(&state, *number, ports, is_tls).is_some(),
            None => *number != node.number,
        };
        let uses_member_ports = is_wanted && state.nodes.keys().all(has_port);
        let is_partitioned = redirects || uses_member_ports;
        Some(Self { node, state, endpoint_type, uses_member_ports, is_partitioned, is_tls, awaits_listings: is_wanted })
    }

    /// Returns whether a running node's member port is not known yet but expected soon, as just after a start.
    pub(in crate::server) fn is_incomplete(&self) -> bool {
        let is_due = |node: &NodeId| !self.node.is_down(*node) && self.node.listings.is_awaited(*node);
        self.awaits_listings && self.state.nodes.keys().any(is_due)
    }

    /// Returns a node's address for non-cluster clients, including Sentinel clients.
    pub(in crate::server) fn main_address(&self, node: NodeId) -> Option<Address> {
        let record = self.state.record_for(node, self.is_tls)?;
        let tls_port = self.state.client_port(node, true);
        Some(Address {
            hostname: self.node.listings.of(node).unwrap_or_default().hostname,
            plain_port: self.state.client_port(node, false).or(tls_port.is_none().then_some(record.port)),
            tls_port,
            id: record.name,
            ip: record.host,
            port: record.port,
            bus_port: record.bus_port,
        })
    }

    /// Returns a node's address for cluster clients.
    pub(in crate::server) fn address(&self, node: NodeId) -> Option<Address> {
        let main = self.main_address(node)?;
        let ports = self.node.listings.member_ports(node).filter(|_| self.uses_member_ports).unwrap_or_default();
        Some(match member_port(&self.state, node, ports, self.is_tls) {
            Some(port) => Address { port, plain_port: ports.plain, tls_port: ports.tls, ..main },
            None => main,
        })
    }

    /// Returns the host to connect to. Falls back to the IP address for a node without a host name.
    pub(in crate::server) fn host<'a>(&self, address: &'a Address) -> &'a str {
        let is_named = self.endpoint_type == EndpointType::Hostname && !address.hostname.is_empty();
        if is_named { &address.hostname } else { &address.ip }
    }

    /// Like `host`, for a cluster client. `None` tells the client to keep using its current host.
    pub(in crate::server) fn endpoint<'a>(&self, address: &'a Address) -> Option<&'a str> {
        (self.endpoint_type != EndpointType::Unknown).then(|| self.host(address))
    }
}

/// Returns the plain or TLS member port. A node that has only one kind of port is listed with that one.
fn member_port(state: &ClusterState, node: NodeId, ports: MemberPorts, is_tls: bool) -> Option<u16> {
    ports.get(is_tls).or_else(|| ports.get(!is_tls).filter(|_| state.client_port(node, is_tls).is_none()))
}
