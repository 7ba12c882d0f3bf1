//! Status and statistics of the bus's connections.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{Bus, Class, Target};
use crate::level::Level;
use crate::ordered::IntoTree;
use crate::types::NodeId;

/// Statistics of one connection, for INFO and CLUSTER. An outgoing link's counters accumulate across reconnects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerStats {
    /// The peer. `None` for a disconnected link to a [`Target::Address`].
    pub(crate) node: Option<NodeId>,
    pub(crate) address: String,
    pub(crate) class: Class,
    pub(crate) is_inbound: bool,
    /// `None` while disconnected.
    pub(crate) connected_for: Option<Duration>,
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
    /// Counts socket reads, each of which may return several frames or part of one.
    pub(crate) frames_in: u64,
    pub(crate) frames_out: u64,
    pub(crate) queued_bytes: u64,
}

impl Bus {
    /// Returns the nodes to which this node has an open outgoing connection, with their addresses.
    pub(crate) fn dialled(&self) -> BTreeMap<NodeId, String> {
        let links = self.shared.links.read();
        let open = links.iter().filter_map(|((target, _), link)| match target {
            Target::Node(node) => link.connected().map(|_| *node),
            Target::Address(_) => None,
        });
        open.filter_map(|node| Some((node, self.address(node)?))).into_map()
    }

    /// Returns the statistics of all outgoing links, connected or not, and of all open incoming connections.
    pub(crate) fn peers(&self) -> Vec<PeerStats> {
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

    /// Returns the newest feature level that a node supports, or `None` without an outgoing connection to it.
    pub(crate) fn newest_level_of(&self, node: NodeId) -> Option<Level> {
        let links = self.shared.links.read();
        let of_node = links.iter().filter(|((target, _), _)| *target == Target::Node(node));
        // Use the newest connection: the node may have restarted with another build while an old one seems open.
        let newest = of_node.filter_map(|(_, link)| link.connected()).min_by_key(|&(age, _)| age);
        newest.map(|(_, peer)| peer.newest_level)
    }

    /// Returns whether this node has tried to dial `node`, but has no open outgoing connection to it.
    pub(crate) fn is_out_of_reach(&self, node: NodeId) -> bool {
        let links = self.shared.links.read();
        let mut of_node = links.iter().filter(|((target, _), _)| *target == Target::Node(node)).peekable();
        of_node.peek().is_some() && of_node.all(|(_, link)| link.connected().is_none())
    }

    /// Returns the node that the last dial of `class` found at `node`'s address instead of `node`.
    pub(crate) fn found_instead_of(&self, node: NodeId, class: Class) -> Option<NodeId> {
        self.shared.links.read().get(&(Target::Node(node), class))?.wrong_node()
    }

    /// Returns the handshake error of the last dial of `class` to `node`, if any.
    pub(crate) fn handshake_error_of(&self, node: NodeId, class: Class) -> Option<String> {
        self.shared.links.read().get(&(Target::Node(node), class))?.handshake_error()
    }

    /// Returns whether there is a live connection to or from `node`.
    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        let links = self.shared.links.read();
        let mut of_node = links.iter().filter(|((target, _), _)| *target == Target::Node(node));
        of_node.any(|(_, link)| link.connected().is_some())
            || self.shared.inbound.lock().iter().any(|inbound| inbound.node == node && inbound.is_alive())
    }
}
