//! The replicas that a node has open.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::shard::Shard;
use crate::types::ShardId;

/// The open replicas, by shard.
#[derive(Default)]
pub struct OpenReplicas(RwLock<BTreeMap<ShardId, Arc<Shard>>>);

impl OpenReplicas {
    /// All of them, in the order of their numbers.
    pub fn all(&self) -> Vec<Arc<Shard>> {
        self.0.read().values().cloned().collect()
    }

    /// The same with their numbers.
    pub(in crate::cluster) fn by_id(&self) -> BTreeMap<ShardId, Arc<Shard>> {
        self.0.read().clone()
    }

    pub(super) fn get(&self, id: ShardId) -> Option<Arc<Shard>> {
        self.0.read().get(&id).cloned()
    }

    pub(in crate::cluster) fn insert(&self, id: ShardId, shard: Arc<Shard>) {
        self.0.write().insert(id, shard);
    }

    pub(in crate::cluster) fn remove(&self, id: ShardId) -> Option<Arc<Shard>> {
        self.0.write().remove(&id)
    }
}
