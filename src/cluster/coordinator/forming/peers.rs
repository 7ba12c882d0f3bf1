//! The `cluster-peers` list, this node's position in it, and the messages that peers exchange.

use std::collections::BTreeSet;
use std::net::{IpAddr, UdpSocket};

use sha2::{Digest, Sha256};

use super::decision::Stage;
use crate::cluster::metadata::records::{NodeRecord, address};
use crate::cluster::node::{ClusterNode, addresses};
use crate::codec::{Decode, Encode};
use crate::runtime::join_all;
use crate::settings::{Setting, peers};

pub(super) struct PeerList(Vec<(String, u16)>);

impl PeerList {
    pub(super) fn of(node: &ClusterNode) -> Self {
        let text = node.factory.settings.string(Setting::ClusterPeers);
        let listed = text.split_whitespace().filter_map(peers::split);
        Self(listed.map(|(host, port)| (host.to_owned(), port.unwrap_or(node.bus_port))).collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn host(&self, at: usize) -> &str {
        &self.0[at].0
    }

    pub(super) fn bus_port(&self, at: usize) -> u16 {
        self.0[at].1
    }

    pub(super) fn address(&self, at: usize) -> String {
        address(self.host(at), self.bus_port(at))
    }

    pub(super) fn contains(&self, wanted: &str) -> bool {
        (0..self.len()).any(|at| self.address(at) == wanted)
    }

    /// Returns whether the list contains a node's client port instead of its bus port.
    pub(super) fn mistakes_port_of(&self, node: &Introduction) -> bool {
        let has = |wanted| self.0.iter().any(|(_, port)| *port == wanted);
        has(node.port) && !has(node.bus_port)
    }

    /// Returns a hash for comparing lists. The list itself could exceed the frame size allowed for non-members.
    pub(super) fn digest(&self) -> [u8; 32] {
        let addresses: Vec<String> = (0..self.len()).map(|at| self.address(at)).collect();
        Sha256::digest(addresses.join(" ")).into()
    }

    /// The position of the address that this node announces, or else of the first entry that resolves to its bus.
    pub(super) async fn own_position(&self, node: &ClusterNode) -> Option<usize> {
        let own = Introduction::of(node);
        let is_announced = |(host, port): &(String, u16)| {
            own.host.as_ref().is_some_and(|own| own.eq_ignore_ascii_case(host)) && *port == own.bus_port
        };
        if let Some(at) = self.0.iter().position(is_announced) {
            return Some(at);
        }
        let resolving = self.0.iter().map(|(host, port)| async move {
            *port == node.bus_port
                && tokio::net::lookup_host((host.as_str(), *port))
                    .await
                    .is_ok_and(|mut found| found.any(|it| is_local(node, it.ip())))
        });
        join_all(resolving).await.into_iter().position(|is_own| is_own)
    }

    /// Returns whether the first entry resolves to several addresses of one family, not all of which are this node's.
    pub(super) async fn first_resolves_to_other_nodes(&self, node: &ClusterNode) -> bool {
        let found = tokio::net::lookup_host((self.host(0), self.bus_port(0))).await;
        let (v4, v6): (BTreeSet<IpAddr>, _) = found.into_iter().flatten().map(|it| it.ip()).partition(IpAddr::is_ipv4);
        let family = if v4.is_empty() || (node.bus.local_address().is_ipv6() && v4.len() == 1) { v6 } else { v4 };
        family.len() > 1 && !family.into_iter().all(|ip| is_local(node, ip))
    }
}

fn is_local(node: &ClusterNode, ip: IpAddr) -> bool {
    let bound = node.bus.local_address().ip();
    if bound.is_unspecified() { UdpSocket::bind((ip, 0)).is_ok() } else { ip == bound }
}

#[derive(Clone, Debug, Encode, Decode)]
pub(super) struct Introduction {
    pub(super) name: String,
    pub(super) host: Option<String>,
    port: u16,
    pub(super) bus_port: u16,
}

impl Introduction {
    pub(super) fn of(node: &ClusterNode) -> Self {
        let endpoint = addresses::endpoint(node);
        Self {
            name: node.name.clone(),
            host: endpoint.announced_host,
            port: endpoint.announced_port.unwrap_or(endpoint.port),
            bus_port: endpoint.announced_bus_port.unwrap_or(endpoint.bus_port),
        }
    }

    /// Converts this to a metadata record. `host` is used if the node announces none.
    pub(super) fn record(self, host: &str) -> NodeRecord {
        let host = self.host.unwrap_or_else(|| host.to_owned());
        NodeRecord { name: self.name, host, port: self.port, bus_port: self.bus_port }
    }
}

/// A peer's response to a node that has no metadata.
#[derive(Clone, Debug, Encode, Decode)]
pub(super) struct Standing {
    pub(super) node: Introduction,
    pub(super) stage: Stage,
    pub(super) list_digest: [u8; 32],
}

impl Standing {
    pub(super) fn of(node: &ClusterNode, list: &PeerList) -> Self {
        Self { node: Introduction::of(node), stage: stage(node), list_digest: list.digest() }
    }
}

pub(super) fn stage(node: &ClusterNode) -> Stage {
    let cluster = node.bus.cluster();
    match node.metadata() {
        _ if cluster == 0 => Stage::Empty,
        // A member has no `ClusterState` while it replays its log, and no open metadata during recovery. So a node
        // counts as a non-member only if its metadata is open and empty, and it has saved no peer addresses.
        Some(metadata) if node.state().is_none() && node.peers.saved().is_empty() => {
            let has_voters = !metadata.group().status().voters.is_empty();
            if has_voters { Stage::Voting(cluster) } else { Stage::Invited(cluster) }
        }
        _ => Stage::Member(cluster),
    }
}
