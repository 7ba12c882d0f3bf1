//! What the bus tells of its connections.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{Bus, Class, Target};
use crate::level::Level;
use crate::ordered::IntoTree;
use crate::types::NodeId;

/// One connection, for INFO and CLUSTER LINKS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStats {
    /// Who is at the other end; `None` while not connected to an address.
    pub node: Option<NodeId>,
    /// Where.
    pub address: String,
    /// What the connection is for.
    pub class: Class,
    /// The peer dialled it.
    pub is_inbound: bool,
    /// How long it has been connected; `None` when it is not.
    pub connected_for: Option<Duration>,
    /// Bytes received, over all connections of this link.
    pub bytes_in: u64,
    /// Bytes sent, over all connections of this link.
    pub bytes_out: u64,
    /// Frames received, or parts of large ones, over all connections of this link.
    pub frames_in: u64,
    /// Frames sent, over all connections of this link.
    pub frames_out: u64,
    /// Bytes that wait to be sent.
    pub queued_bytes: u64,
}

impl Bus {
    /// The nodes to which this one has dialled a connection that is open, with their addresses.
    pub fn dialled(&self) -> BTreeMap<NodeId, String> {
        let links = self.shared.links.read();
        let open = links.iter().filter_map(|((target, _), link)| match target {
            Target::Node(node) => link.connected().map(|_| *node),
            Target::Address(_) => None,
        });
        open.filter_map(|node| Some((node, self.address(node)?))).into_map()
    }

    /// All connections, and those that were.
    pub fn peers(&self) -> Vec<PeerStats> {
        let mut stats = BTreeMap::new();
        for ((target, class), link) in self.shared.links.read().iter() {
            let connected = link.connected();
            let node = match target {
                Target::Node(node) => Some(*node),
                Target::Address(_) => connected.map(|(_, peer)| peer.node),
            };
            let peer = PeerStats {
                node,
                address: self.shared.address_of(target).unwrap_or_default(),
                class: *class,
                is_inbound: false,
                connected_for: connected.map(|(since, _)| since),
                bytes_in: link.counters.bytes_in.load(Relaxed),
                bytes_out: link.counters.bytes_out.load(Relaxed),
                frames_in: link.counters.frames_in.load(Relaxed),
                frames_out: link.counters.frames_out.load(Relaxed),
                queued_bytes: link.queued_bytes() as u64,
            };
            stats.insert((target.clone(), *class), peer);
        }
        let inbound = self.shared.inbound.lock();
        let inbound = inbound.iter().map(|inbound| PeerStats {
            node: Some(inbound.node),
            address: inbound.address.to_string(),
            class: inbound.class,
            is_inbound: true,
            connected_for: Some(inbound.since.elapsed()),
            bytes_in: inbound.counters.bytes_in.load(Relaxed),
            bytes_out: inbound.counters.bytes_out.load(Relaxed),
            frames_in: inbound.counters.frames_in.load(Relaxed),
            frames_out: inbound.counters.frames_out.load(Relaxed),
            queued_bytes: inbound.queued_bytes() as u64,
        });
        stats.into_values().chain(inbound).collect()
    }

    /// The newest feature level that a node's build knows; `None` while this node is not connected to it.
    pub fn newest_level_of(&self, node: NodeId) -> Option<Level> {
        let links = self.shared.links.read();
        let of_node = links.iter().filter(|((target, _), _)| *target == Target::Node(node));
        // The node may have been restarted with another build, and an old connection not be given up yet.
        let newest = of_node.filter_map(|(_, link)| link.connected()).min_by_key(|&(age, _)| age);
        newest.map(|(_, peer)| peer.newest_level)
    }

    /// Whether this node has tried to dial another and has no connection that it dialled.
    pub fn is_out_of_reach(&self, node: NodeId) -> bool {
        let links = self.shared.links.read();
        let mut of_node = links.iter().filter(|((target, _), _)| *target == Target::Node(node)).peekable();
        of_node.peek().is_some() && of_node.all(|(_, link)| link.connected().is_none())
    }

    /// The other node that answers at a node's address, as the last call of a class has found.
    pub fn found_instead_of(&self, node: NodeId, class: Class) -> Option<NodeId> {
        self.shared.links.read().get(&(Target::Node(node), class))?.wrong_node()
    }

    /// Why the handshake with the process at a node's address failed, as the last call of a class has found.
    pub fn handshake_error_of(&self, node: NodeId, class: Class) -> Option<String> {
        self.shared.links.read().get(&(Target::Node(node), class))?.handshake_error()
    }

    /// Whether there is a connection to a node, in either direction.
    pub fn is_connected(&self, node: NodeId) -> bool {
        let links = self.shared.links.read();
        let mut of_node = links.iter().filter(|((target, _), _)| *target == Target::Node(node));
        of_node.any(|(_, link)| link.connected().is_some())
            || self.shared.inbound.lock().iter().any(|inbound| inbound.node == node && inbound.is_alive())
    }
}
