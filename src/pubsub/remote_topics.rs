//! The channels and patterns that have subscribers on other nodes, so that PUBLISH can count them without a round trip.
//!
//! Each node sends changed subscriber counts along with its messages, and resends all counts if some were lost. A node
//! with subscribers sends something every second, so a node's counts can expire once it falls silent.

use std::collections::BTreeMap;
use std::time::Duration;

use hashbrown::HashMap;
use tokio::time::Instant;

use super::inbox::Subscription;
use crate::ordered::VecMap;
use crate::types::NodeId;
use crate::types::glob::Pattern;

const LIFETIME: Duration = Duration::from_secs(4);

/// Changes to a client's subscriptions that other nodes may not know yet. The second variant includes the first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unannounced {
    /// Subscriber counts have changed.
    Counts,
    /// There are new channels or patterns, of any kind, whose messages other nodes may not be sending yet.
    ShardChannels,
}

pub(super) struct NodeCounts {
    process: u64,
    heard_at: Instant,
    /// The node has sent all its counts, not just changes.
    pub(super) is_complete: bool,
    /// Indexed by `Subscription`.
    counts: [HashMap<Vec<u8>, usize>; 3],
    patterns: BTreeMap<Vec<u8>, Pattern>,
}

impl NodeCounts {
    fn new(process: u64, is_complete: bool) -> Self {
        Self { process, heard_at: Instant::now(), is_complete, counts: Default::default(), patterns: BTreeMap::new() }
    }

    /// Clears the counts, because the node is about to send all of them.
    pub(super) fn reset(&mut self) {
        *self = Self::new(self.process, true);
    }

    pub(super) fn set(&mut self, kind: Subscription, name: &[u8], count: usize) {
        let counts = &mut self.counts[kind as usize];
        if count == 0 {
            counts.remove(name);
            counts.shrink_to(4 * counts.len());
        } else {
            counts.insert(name.to_vec(), count);
        }
        match (kind, count) {
            (Subscription::Pattern, 0) => drop(self.patterns.remove(name)),
            (Subscription::Pattern, _) => drop(self.patterns.insert(name.to_vec(), Pattern::new(name, false))),
            _ => {}
        }
    }

    fn is_current(&self) -> bool {
        self.heard_at.elapsed() < LIFETIME
    }
}

#[derive(Default)]
pub(super) struct RemoteTopics(pub(super) VecMap<NodeId, NodeCounts>);

impl RemoteTopics {
    /// Records contact with a node's process, and returns its counts, reset if they had expired or it has restarted.
    pub(super) fn hear(&mut self, (node, process): (NodeId, u64)) -> &mut NodeCounts {
        let known = self.0.entry(node).or_insert_with(|| NodeCounts::new(process, false));
        if known.process != process || !known.is_current() {
            *known = NodeCounts::new(process, false);
        }
        known.heard_at = Instant::now();
        known
    }

    /// Returns each node's unexpired counts of one kind.
    pub(super) fn counts(&self, kind: Subscription) -> impl Iterator<Item = &HashMap<Vec<u8>, usize>> {
        self.0.values().filter(|node| node.is_current()).map(move |node| &node.counts[kind as usize])
    }

    /// Returns whether a node has subscribers, or is about to send its counts.
    pub(super) fn may_have_subscribers(&self, node: NodeId) -> bool {
        let known = self.0.get(&node).filter(|it| it.is_current());
        known.is_some_and(|it| !it.is_complete || it.counts.iter().any(|counts| !counts.is_empty()))
    }

    /// Returns a node's number of subscribers of a shard channel, if all its counts are known.
    pub(super) fn shard_subscribers(&self, node: NodeId, channel: &[u8]) -> Option<usize> {
        let known = self.0.get(&node).filter(|it| it.is_complete && it.is_current())?;
        Some(known.counts[Subscription::ShardChannel as usize].get(channel).copied().unwrap_or(0))
    }

    /// Returns the nodes with subscriptions that match a channel, and how many each has.
    pub(super) fn receivers(&self, is_sharded: bool, channel: &[u8]) -> impl Iterator<Item = (NodeId, usize)> {
        self.0.iter().filter_map(move |(&id, node)| {
            let [channels, patterns, shard_channels] = &node.counts;
            let matching = node.patterns.iter().filter(|(_, pattern)| !is_sharded && pattern.matches(channel));
            let exact = if is_sharded { shard_channels } else { channels }.get(channel);
            let count: usize = matching.map(|(name, _)| &patterns[name]).chain(exact).sum();
            (count > 0 && node.is_current()).then_some((id, count))
        })
    }
}
