//! Tracks the replicas to which the leader sends a snapshot (a "copy"), and the log entries that each needs afterwards.
//!
//! Writes continue during the transfer. If the next local snapshot purged the entries after the one being sent, the
//! replica would need another snapshot at once and might never catch up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;

use crate::codec::{Decode, Encode};
use crate::ordered::{IntoTree, VecMap};
use crate::types::NodeId;

/// The progress of a snapshot transfer. Both fields are 0 while the sender writes the file, and equal while the
/// receiver installs it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CopyProgress {
    /// Bytes that the receiver has acknowledged.
    pub(crate) sent_bytes: u64,
    pub(crate) total_bytes: u64,
}

/// The replicas of one group that are receiving a snapshot or catching up after one.
#[derive(Default)]
pub(super) struct Copies {
    by_node: Mutex<VecMap<u64, Copy>>,
    /// Whether the last trim retained the log for these replicas.
    are_held: AtomicBool,
}

/// Limits on the log that is retained for an absent voter (see `absence`).
#[derive(Default)]
pub(super) struct Absence {
    /// The maximum size of this group's entries that the voter may have missed.
    pub(super) own_max_bytes: AtomicU64,
    /// The maximum by which the node's shared log may grow to retain those entries.
    pub(super) shared_max_bytes: AtomicU64,
    pub(super) is_held: AtomicBool,
}

struct Copy {
    /// The last index that the replica has, or will have once the snapshot is installed.
    contained: u64,
    is_installed: bool,
    progress: CopyProgress,
}

/// A snapshot transfer in progress. Dropping it before the snapshot is installed releases the retained entries.
pub(super) struct Sending {
    copies: Arc<Copies>,
    node: u64,
}

impl Copies {
    /// Starts to retain the entries after `contained`, the last index of a snapshot that is about to be sent to `node`.
    pub(super) fn send(self: &Arc<Self>, node: u64, contained: u64) -> Sending {
        self.by_node.lock().insert(node, Copy { contained, is_installed: false, progress: CopyProgress::default() });
        Sending { copies: Arc::clone(self), node }
    }

    /// Returns the first index that any of the replicas still needs.
    ///
    /// `matched` returns the last index that a node has acknowledged, or `None` if the node has not responded recently.
    /// Once its snapshot is installed, a node is no longer tracked if it stops responding or has caught up. It has
    /// caught up at `level`, where the log's normal tail begins, or at the last index `last`, which can be lower in a
    /// group without recent writes.
    pub(super) fn first_needed(&self, level: u64, last: u64, matched: impl Fn(u64) -> Option<u64>) -> Option<u64> {
        let mut copies = self.by_node.lock();
        copies.retain(|node, copy| {
            if copy.is_installed {
                let Some(matched) = matched(*node) else { return false };
                copy.contained = copy.contained.max(matched);
            }
            !copy.is_installed || copy.contained < level.min(last)
        });
        copies.values().map(|copy| copy.contained + 1).min()
    }

    /// Returns the progress of each snapshot that is not installed yet.
    pub(super) fn in_progress(&self) -> BTreeMap<NodeId, CopyProgress> {
        let copies = self.by_node.lock();
        copies
            .iter()
            .filter(|(_, copy)| !copy.is_installed)
            .map(|(node, copy)| (NodeId(*node), copy.progress))
            .into_map()
    }

    pub(super) fn any(&self) -> bool {
        !self.by_node.lock().is_empty()
    }

    pub(super) fn note_held(&self, are_held: bool) {
        self.are_held.store(are_held, Relaxed);
    }

    pub(super) fn are_held(&self) -> bool {
        self.are_held.load(Relaxed) && self.any()
    }
}

impl Sending {
    pub(super) fn note(&self, progress: CopyProgress) {
        self.copies.by_node.lock().entry(self.node).and_modify(|copy| copy.progress = progress);
    }

    pub(super) fn installed(self) {
        if let Some(copy) = self.copies.by_node.lock().get_mut(&self.node) {
            copy.is_installed = true;
        }
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        let mut copies = self.copies.by_node.lock();
        if copies.get(&self.node).is_some_and(|copy| !copy.is_installed) {
            copies.remove(&self.node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_held_until_a_replica_has_caught_up() {
        let copies = Arc::new(Copies::default());
        let silent = |_| None;
        let (second, third) = (copies.send(2, 100), copies.send(3, 150));
        assert_eq!(copies.first_needed(500, 510, silent), Some(101), "in flight, nothing is confirmed");
        drop(second);
        assert_eq!(copies.first_needed(500, 510, silent), Some(151), "the other was not installed");
        third.installed();
        assert_eq!(
            copies.first_needed(500, 510, |_| Some(0)),
            Some(151),
            "the leader does not know yet that it was installed"
        );
        assert_eq!(copies.first_needed(500, 510, |_| Some(300)), Some(301));
        assert_eq!(copies.first_needed(500, 510, |_| Some(499)), Some(500));
        assert_eq!(copies.first_needed(500, 510, |_| Some(500)), None);
        assert!(!copies.any());
    }

    #[test]
    fn who_has_all_of_an_idle_group_needs_nothing() {
        let copies = Arc::new(Copies::default());
        copies.send(2, 500).installed();
        assert_eq!(copies.first_needed(501, 500, |_| Some(500)), None);
    }

    #[test]
    fn who_falls_silent_after_a_copy_is_forgotten() {
        let copies = Arc::new(Copies::default());
        copies.send(2, 100).installed();
        assert_eq!(copies.first_needed(500, 510, |_| None), None);
        assert!(!copies.any());
    }
}
