//! The channels and patterns that have subscribers on other nodes, so that PUBLISH can count them without a round trip.
//!
//! Each node sends changed subscriber counts along with its messages, and [all counts](super::count_transfer) to a node
//! that lacks some. A node with subscribers sends something every second, so its counts can expire in a silence.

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
pub(crate) enum Unannounced {
    /// Subscriber counts have changed.
    Counts,
    /// There are new channels or patterns, of any kind, whose messages other nodes may not be sending yet.
    ShardChannels,
}

/// How much this node knows of another node's subscriber counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    /// Only the counts that have changed recently. The node must be asked for all.
    Changes,
    /// The node is sending all its counts.
    Part,
    All,
}

type Counts = [HashMap<Vec<u8>, usize>; 3];

pub(super) struct NodeCounts {
    process: u64,
    pub(super) heard_at: Instant,
    pub(super) known: Known,
    /// Indexed by `Subscription`.
    counts: Counts,
    /// The counts that the current transfer has not replaced yet. They apply until it ends. No name is in both tables.
    earlier: Counts,
    patterns: BTreeMap<Vec<u8>, Pattern>,
}

impl NodeCounts {
    fn new(process: u64) -> Self {
        let (counts, earlier, patterns) = Default::default();
        Self { process, heard_at: Instant::now(), known: Known::Changes, counts, earlier, patterns }
    }

    pub(super) fn begin_transfer(&mut self) {
        self.known = Known::Part;
        for (counts, earlier) in self.counts.iter_mut().zip(&mut self.earlier) {
            if counts.len() > earlier.len() {
                std::mem::swap(counts, earlier);
            }
            earlier.extend(std::mem::take(counts));
        }
    }

    /// Forgets the names that the transfer did not include. Does nothing if its beginning was missed.
    pub(super) fn end_transfer(&mut self) {
        if self.known == Known::Part {
            (self.known, self.earlier) = (Known::All, Counts::default());
            self.patterns.retain(|name, _| self.counts[Subscription::Pattern as usize].contains_key(name));
        }
    }

    fn tables(&self, kind: Subscription) -> [&HashMap<Vec<u8>, usize>; 2] {
        [&self.counts[kind as usize], &self.earlier[kind as usize]]
    }

    fn get(&self, kind: Subscription, name: &[u8]) -> usize {
        self.tables(kind).iter().find_map(|counts| counts.get(name)).copied().unwrap_or(0)
    }

    pub(super) fn set(&mut self, kind: Subscription, name: &[u8], count: usize) {
        self.earlier[kind as usize].remove(name);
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
        let known = self.0.entry(node).or_insert_with(|| NodeCounts::new(process));
        if known.process != process || !known.is_current() {
            *known = NodeCounts::new(process);
        }
        known.heard_at = Instant::now();
        known
    }

    /// Returns the tables with the nodes' unexpired counts of one kind.
    pub(super) fn counts(&self, kind: Subscription) -> impl Iterator<Item = &HashMap<Vec<u8>, usize>> {
        self.0.values().filter(|node| node.is_current()).flat_map(move |node| node.tables(kind))
    }

    /// Returns whether a node has subscribers, or is about to send its counts.
    pub(super) fn may_have_subscribers(&self, node: NodeId) -> bool {
        let known = self.0.get(&node).filter(|it| it.is_current());
        known.is_some_and(|it| it.known != Known::All || it.counts.iter().any(|counts| !counts.is_empty()))
    }

    /// Returns a node's number of subscribers of a shard channel, if all its counts are known.
    pub(super) fn shard_subscribers(&self, node: NodeId, channel: &[u8]) -> Option<usize> {
        let known = self.0.get(&node).filter(|it| it.known == Known::All && it.is_current())?;
        Some(known.get(Subscription::ShardChannel, channel))
    }

    /// Returns the nodes with subscriptions that match a channel, and how many each has.
    pub(super) fn receivers(&self, is_sharded: bool, channel: &[u8]) -> impl Iterator<Item = (NodeId, usize)> {
        self.0.iter().filter_map(move |(&id, node)| {
            let matching = node.patterns.iter().filter(|(_, pattern)| !is_sharded && pattern.matches(channel));
            let exact = node.get(if is_sharded { Subscription::ShardChannel } else { Subscription::Channel }, channel);
            let count = exact + matching.map(|(name, _)| node.get(Subscription::Pattern, name)).sum::<usize>();
            (count > 0 && node.is_current()).then_some((id, count))
        })
    }
}
