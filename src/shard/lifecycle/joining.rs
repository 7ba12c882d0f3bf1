//! The shard of a standalone server becomes the first replica of a cluster's shard, while it serves.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::clock;
use crate::raft::{ClusterOptions, Group, GroupError};
use crate::shard::Shard;
use crate::types::{SlotSet, UnixMs};

impl Shard {
    /// Lets the group tell other replicas what time it is for a read.
    pub(super) fn tell_time(self: &Arc<Self>, group: &Group) {
        let weak = Arc::downgrade(self);
        group.set_time(move || weak.upgrade().map_or(i64::MIN, |shard| shard.read_time(clock::now()).0));
    }

    /// Prepares a shard that was opened outside any cluster for other replicas. It keeps `first_slots`, which have all its keys.
    ///
    /// # Errors
    /// When its group has ended, or cannot read its directory.
    pub async fn join(self: &Arc<Self>, cluster: &ClusterOptions, first_slots: SlotSet) -> Result<(), GroupError> {
        self.group().join(&cluster.bus)?;
        self.tell_time(self.group());
        self.begin_with_slots(first_slots);
        self.note_conversion();
        self.queue.fence_entries();
        self.lifecycle.replicated.store(true, Ordering::Release);
        // No entry without a fence may be under way when another replica can lead.
        self.submit_and_wait(|encoder| encoder.expire(UnixMs(i64::MIN), 0)).await;
        Ok(())
    }
}
