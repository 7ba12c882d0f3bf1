//! The replicas that a node has open.

use std::sync::Arc;

use parking_lot::RwLock;

use crate::ordered::VecMap;
use crate::shard::Shard;
use crate::types::ShardId;

#[derive(Default)]
pub struct OpenReplicas(RwLock<VecMap<ShardId, Arc<Shard>>>);

impl OpenReplicas {
    /// Returns the open replicas, ordered by shard ID.
    pub(crate) fn all(&self) -> Vec<Arc<Shard>> {
        self.0.read().values().cloned().collect()
    }

    pub(in crate::cluster) fn by_id(&self) -> VecMap<ShardId, Arc<Shard>> {
        self.0.read().clone()
    }

    /// Returns the first shard whose replica meets `condition`. Does not allocate, because it runs for every redirect.
    pub(super) fn find(&self, condition: impl Fn(&Shard) -> bool) -> Option<ShardId> {
        self.0.read().values().find(|shard| condition(shard)).map(|shard| shard.id())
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
