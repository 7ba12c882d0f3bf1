//! Problems that a node's background tasks raise for `kvorum cluster status`.
//!
//! A problem travels in the node's report until the task that raised it clears it, or the process ends.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use parking_lot::Mutex;

use crate::types::ShardId;

/// One line of the status.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Problem {
    /// The shard that is affected, if it is only one.
    pub(super) shard: Option<ShardId>,
    /// The cause and the next step. The status puts the node's name in front.
    pub(super) text: String,
    /// Whether the cluster is degraded. Otherwise the line is a note.
    pub(super) degrades: bool,
}

/// The current problems of this node, at most one for each topic and shard.
#[derive(Default)]
pub(super) struct Problems(Mutex<BTreeMap<(&'static str, Option<ShardId>), Problem>>);

impl Problems {
    /// Marks the cluster as degraded.
    pub(super) fn raise(&self, topic: &'static str, shard: Option<ShardId>, text: impl Into<String>) {
        self.0.lock().insert((topic, shard), Problem { shard, text: text.into(), degrades: true });
    }

    /// Adds a note to the status, which stays healthy.
    pub(super) fn note(&self, topic: &'static str, shard: Option<ShardId>, text: impl Into<String>) {
        self.0.lock().insert((topic, shard), Problem { shard, text: text.into(), degrades: false });
    }

    /// Removes a problem or a note.
    pub(super) fn clear(&self, topic: &'static str, shard: Option<ShardId>) {
        self.0.lock().remove(&(topic, shard));
    }

    pub(super) fn all(&self) -> Vec<Problem> {
        self.0.lock().values().cloned().collect()
    }
}
