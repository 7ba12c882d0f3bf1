//! Lets nodes find each other again after their addresses have changed.
//!
//! The coordinator writes new addresses to the metadata, but the metadata group has no leader while a majority is
//! unreachable. So each node also announces its endpoint to its peers, which respond with the addresses at which they
//! reach the other nodes. A wrong address is harmless, because the bus checks the identity of the node that responds
//! there.

use std::collections::BTreeSet;
use std::net::{IpAddr, UdpSocket};
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::errors::NodeError;
use super::{ClusterNode, services};
use crate::cluster::metadata::records::Endpoint;
use crate::codec::{Decode, Encode};
use crate::raft::Screen;
use crate::runtime::join_all;
use crate::settings::Setting;
use crate::types::NodeId;

/// The interval between announcements, and the timeout for each.
const ROUND: Duration = Duration::from_secs(1);

#[derive(Encode, Decode)]
struct Directory {
    /// Whether the announcing node was removed from the cluster.
    is_removed: bool,
    /// The nodes that the responder is connected to, with their bus addresses.
    addresses: Vec<(NodeId, String)>,
}

pub(in crate::cluster) fn endpoint(node: &ClusterNode) -> Endpoint {
    let settings = &node.factory.settings;
    let port = |setting| settings.port(setting);
    let host = settings.string(Setting::ClusterAnnounceIp).split_whitespace().next().map(str::to_owned);
    Endpoint {
        ip: own_ip(node).map(|ip| ip.to_string()).unwrap_or_default(),
        port: node.port,
        bus_port: node.bus_port,
        announced_host: host,
        announced_port: port(Setting::ClusterAnnouncePort),
        announced_bus_port: port(Setting::ClusterAnnounceBusPort),
        tls_port: port(Setting::TlsPort),
        announced_tls_port: port(Setting::ClusterAnnounceTlsPort),
    }
}

/// Returns the IP address on which the bus listens. For a wildcard bind, returns the recorded address if it is still
/// local, or else the local address that routes to it.
fn own_ip(node: &ClusterNode) -> Option<IpAddr> {
    let bound = node.bus.local_address().ip();
    if !bound.is_unspecified() {
        return Some(bound);
    }
    let recorded = node.peers.recorded(node.number)?.parse::<std::net::SocketAddr>().ok()?;
    if UdpSocket::bind((recorded.ip(), 0)).is_ok() {
        return Some(recorded.ip());
    }
    // Connecting a UDP socket makes the kernel choose the interface for that network. No packet is sent.
    let socket = UdpSocket::bind((bound, 0)).ok()?;
    socket.connect(recorded).ok()?;
    socket.local_addr().ok().map(|address| address.ip().to_canonical())
}

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    let answer = |node: Arc<ClusterNode>, other: NodeId, endpoint: Endpoint| async move {
        let state = node.state().filter(|_| !node.is_removed()).ok_or(NodeError::NoMetadata)?;
        if let Some(mut record) = state.record_at(other, &endpoint) {
            // After a restart, the local metadata may predate the peer's first report, and then has no old endpoint to
            // compare with. Use the recorded address instead.
            let is_unreported = !node.shared.has_current_settings() && state.details(other).endpoint.is_none();
            if is_unreported && record.host.parse::<IpAddr>().is_ok() {
                let before = Endpoint { ip: record.host.clone(), bus_port: record.bus_port, ..endpoint.clone() };
                record = record.at(&before, &endpoint);
            }
            if !(is_unreported && node.bus.dialled().contains_key(&other)) {
                node.bus.set_address(other, &record.bus_address());
            }
        }
        let addresses = node.bus.dialled().into_iter().filter(|(peer, _)| state.nodes.contains_key(peer)).collect();
        Ok::<_, NodeError>(Directory { is_removed: state.removed.contains(&other), addresses })
    };
    node.bus.serve(services::ANNOUNCE, node.try_handler(answer));
}

/// Announces this node to every peer once, and then to one peer per round. While the metadata has an outdated address
/// for this node, announces it to all peers in each round.
pub(in crate::cluster) async fn announce_forever(node: Weak<ClusterNode>) {
    let mut told = BTreeSet::new();
    for round in 0.. {
        let Some(node) = node.upgrade() else { return };
        let (state, own) = (node.state(), endpoint(&node));
        if state.is_some_and(|state| state.record_at(node.number, &own).as_ref() != state.nodes.get(&node.number)) {
            told.clear();
        }
        // Skip peers until histories are compared, so that a clone of a node cannot attract that node's traffic.
        let (mut peers, screen) = (node.bus.known_nodes(), Screen::of(&node.bus));
        peers.retain(|peer| screen.admits(*peer));
        let in_turn = peers.get(round % peers.len().max(1));
        let due = peers.iter().filter(|peer| !told.contains(*peer) || Some(*peer) == in_turn);
        let answered = join_all(due.map(|peer| announce(&node, *peer, &own))).await;
        told.extend(answered.into_iter().flatten());
        drop((screen, node));
        tokio::time::sleep(ROUND).await;
    }
}

async fn announce(node: &ClusterNode, peer: NodeId, own: &Endpoint) -> Option<NodeId> {
    let asked = tokio::time::timeout(ROUND, node.call(peer, services::ANNOUNCE, own));
    let Directory { is_removed, addresses } = asked.await.ok()?.ok()?;
    if is_removed && node.lifecycle.note_removal() {
        tracing::warn!("this node was removed from its cluster; it forwards commands until it is stopped");
    }
    let dialled = node.bus.dialled();
    for (other, address) in addresses {
        if other != node.number && !dialled.contains_key(&other) {
            node.bus.set_address(other, &address);
        }
    }
    Some(peer)
}
