//! Describes the broken links and identity conflicts that the nodes' probes report.

use std::collections::BTreeSet;

use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::reports::Reports;
use crate::ordered::{IntoTree, VecMap};
use crate::types::NodeId;

/// The most broken links that are listed individually.
const LINKS_SHOWN_MAX: usize = 8;

/// The `(from, to)` pairs of running members where `from` cannot connect to `to`.
pub(super) struct BrokenLinks(BTreeSet<(NodeId, NodeId)>);

impl BrokenLinks {
    pub(super) fn new(state: &ClusterState, reports: &Reports) -> Self {
        let all = reports.nodes.values().flat_map(|report| &report.health.network.broken_links);
        let of_members = all.filter(|(from, to)| state.nodes.contains_key(from) && state.nodes.contains_key(to));
        Self(of_members.copied().into_set())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether `to` is running and `from` cannot connect to it.
    pub(super) fn contains(&self, from: NodeId, to: NodeId) -> bool {
        self.0.contains(&(from, to))
    }

    /// Returns one line per node that is cut off from all others in one direction, and one per remaining pair.
    pub(super) fn describe(&self, state: &ClusterState, reports: &Reports) -> Vec<String> {
        let ends = self.0.iter().flat_map(|(from, to)| [*from, *to]);
        let running: BTreeSet<NodeId> = reports.nodes.keys().copied().chain(ends).into_set();
        let bus_address = |node: NodeId| state.nodes[&node].bus_address();
        let (mut rest, mut lines) = (self.0.clone(), Vec::new());
        for &node in running.iter().filter(|_| running.len() > 2) {
            let others = || running.iter().copied().filter(move |other| *other != node);
            let label = state.label(node);
            if others().all(|other| self.contains(other, node)) {
                rest.retain(|(_, to)| *to != node);
                lines.push(format!(
                    "node {label} is running, but is unreachable in one direction: no other node can connect \
                     to its bus address {}; check its firewall and the address that it announces",
                    bus_address(node)
                ));
            } else if others().all(|other| self.contains(node, other)) {
                rest.retain(|(from, _)| *from != node);
                lines.push(format!(
                    "node {label} is running, but cannot connect to any other node, so its clients are not \
                     served; check its firewall and routes for outgoing connections"
                ));
            }
        }
        let pairs = rest.iter().filter(|(from, to)| from < to || !rest.contains(&(*to, *from)));
        let pairs: Vec<_> = pairs.copied().collect();
        lines.extend(pairs.iter().take(LINKS_SHOWN_MAX).map(|&(from, to)| {
            let (one, other) = (state.label(from), state.label(to));
            if rest.contains(&(to, from)) {
                format!(
                    "the link between node {one} and node {other} is cut, although both are running; check \
                     the network between them"
                )
            } else {
                let address = bus_address(to);
                format!(
                    "node {one} cannot connect to node {other}, which is running; check the network path to {address}"
                )
            }
        }));
        if let more @ 1.. = pairs.len().saturating_sub(LINKS_SHOWN_MAX) {
            lines.push(format!("{more} more links between running nodes are cut"));
        }
        lines
    }
}

/// Returns one line per node that runs in more than one process, and per node whose metadata lacks some peers.
pub(super) fn describe_identities(state: &ClusterState, reports: &Reports) -> Vec<String> {
    let mut lines = Vec::new();
    let mut duplicates = VecMap::<NodeId, Vec<String>>::new();
    for (node, report) in &reports.nodes {
        let network = &report.health.network;
        duplicates.extend(network.duplicates.clone());
        if !network.unknown_peers.is_empty() {
            lines.push(format!(
                "node {} has outdated metadata, which lacks the nodes at {}; ask one of those nodes for the \
                 status, and check whether this node's directory was restored from a copy",
                state.label(*node),
                network.unknown_peers.join(" and ")
            ));
        }
    }
    lines.extend(duplicates.iter().map(|(node, addresses)| {
        format!(
            "two processes run as node {}, at {}; stop the one whose directory is a copy, and empty that directory",
            state.label(*node),
            addresses.join(" and ")
        )
    }));
    lines
}
