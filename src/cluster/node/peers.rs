//! A node's local information about other nodes, kept outside the metadata.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use super::router::Heard;
use crate::ordered::VecMap;
use crate::types::{NodeId, ShardId};

#[derive(Default)]
pub(in crate::cluster) struct Peers {
    saved: Mutex<Vec<(NodeId, String)>>,
    recorded: Mutex<VecMap<NodeId, String>>,
    away: Mutex<BTreeSet<NodeId>>,
    heard_ms: Mutex<VecMap<NodeId, i64>>,
    leaders: Mutex<VecMap<ShardId, Arc<Heard>>>,
}

impl Peers {
    /// Returns the bus addresses that were last written to the data directory.
    pub(in crate::cluster) fn saved(&self) -> Vec<(NodeId, String)> {
        self.saved.lock().clone()
    }

    pub(in crate::cluster) fn set_saved(&self, peers: Vec<(NodeId, String)>) {
        *self.saved.lock() = peers;
    }

    /// Returns a node's bus address as last seen in the metadata. The bus may have a newer one.
    pub(super) fn recorded(&self, node: NodeId) -> Option<String> {
        self.recorded.lock().get(&node).cloned()
    }

    /// Records a node's address from the metadata, and returns whether it changed.
    pub(super) fn record(&self, node: NodeId, address: &str) -> bool {
        self.recorded.lock().insert(node, address.to_owned()).is_none_or(|before| before != address)
    }

    /// Returns the nodes that missed the last liveness poll.
    pub(in crate::cluster) fn away(&self) -> BTreeSet<NodeId> {
        self.away.lock().clone()
    }

    pub(in crate::cluster) fn set_away(&self, nodes: BTreeSet<NodeId>) {
        *self.away.lock() = nodes;
    }

    pub(in crate::cluster) fn is_away(&self, node: NodeId) -> bool {
        self.away.lock().contains(&node)
    }

    pub(in crate::cluster) fn note_heard(&self, node: NodeId) {
        self.heard_ms.lock().insert(node, crate::clock::now().0);
    }

    pub(super) fn last_heard_ms(&self, node: NodeId) -> Option<i64> {
        self.heard_ms.lock().get(&node).copied()
    }

    /// Returns the cached leader information for a shard, creating it if necessary.
    pub(super) fn heard_of(&self, shard: ShardId) -> Arc<Heard> {
        Arc::clone(self.leaders.lock().entry(shard).or_default())
    }

    pub(in crate::cluster) fn leaders(&self) -> VecMap<ShardId, Arc<Heard>> {
        self.leaders.lock().clone()
    }

    /// Records each shard's leader and term, and whether the leader is over its memory limit. A shard that no node
    /// reports gets term 0, and keeps its last known leader.
    pub(in crate::cluster) fn note_leaders(&self, led: &VecMap<ShardId, (u64, NodeId, bool)>) {
        for (shard, heard) in &self.leaders() {
            let leader = led.get(shard);
            heard.note_memory(leader.is_some_and(|&(.., is_over)| is_over));
            if let Some(&(_, leader, _)) = leader {
                heard.note(leader);
            }
            heard.note_term(leader.map_or(0, |&(term, ..)| term));
        }
    }

    pub(in crate::cluster) fn forget_leaders(&self, is_gone: impl Fn(ShardId) -> bool) {
        self.leaders.lock().retain(|shard, _| !is_gone(*shard));
    }
}
