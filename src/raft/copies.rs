//! Replicas that this node sends a copy of the state, as the leader, and what each needs of the log after it.
//!
//! Writes continue while a copy is in flight. If the log after it were purged with the next snapshot, the replica would need another copy
//! as soon as it had this one, and would never catch up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;

use crate::codec::{Decode, Encode};
use crate::ordered::{IntoTree, VecMap};
use crate::types::NodeId;

/// The progress of a copy. Both numbers are 0 while its file is being written, and equal while it is being installed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CopyProgress {
    /// Bytes that the receiver has.
    pub sent_bytes: u64,
    /// The length of the file.
    pub total_bytes: u64,
}

/// The replicas of one group that are sent a copy, or catch up after one.
#[derive(Default)]
pub(super) struct Copies {
    by_node: Mutex<VecMap<u64, Copy>>,
    /// The log is held for them, as of the last look.
    are_held: AtomicBool,
}

/// The limits within which an absent voter is spared a copy (`absence`).
#[derive(Default)]
pub(super) struct Absence {
    /// The most that it may have missed of this group's entries.
    pub(super) own_max_bytes: AtomicU64,
    /// The most that the node's log, which all groups share, may grow by for that.
    pub(super) shared_max_bytes: AtomicU64,
    pub(super) is_held: AtomicBool,
}

struct Copy {
    /// The last entry that it contains.
    contained: u64,
    is_installed: bool,
    progress: CopyProgress,
}

/// A copy that is being sent. Dropping it before the copy is installed lets the log go.
pub(super) struct Sending {
    copies: Arc<Copies>,
    node: u64,
}

impl Copies {
    /// Holds the log behind a copy that is about to be sent to a node.
    pub(super) fn send(self: &Arc<Self>, node: u64, contained: u64) -> Sending {
        self.by_node.lock().insert(node, Copy { contained, is_installed: false, progress: CopyProgress::default() });
        Sending { copies: Arc::clone(self), node }
    }

    /// The first entry that a replica still needs. `matched` tells which entry a node has confirmed last, or `None` when it has not been
    /// heard lately. Such a node is forgotten, and so is one that has confirmed entry `level` or the last: `level` lies behind the last when
    /// the group was not written to for long.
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

    /// The copies that are not installed yet.
    pub(super) fn under_way(&self) -> BTreeMap<NodeId, CopyProgress> {
        let copies = self.by_node.lock();
        copies
            .iter()
            .filter(|(_, copy)| !copy.is_installed)
            .map(|(node, copy)| (NodeId(*node), copy.progress))
            .into_map()
    }

    /// Whether there is anybody.
    pub(super) fn any(&self) -> bool {
        !self.by_node.lock().is_empty()
    }

    /// Notes whether the log is held, for which there may be no room.
    pub(super) fn note_held(&self, are_held: bool) {
        self.are_held.store(are_held, Relaxed);
    }

    /// Whether the log is held for them.
    pub(super) fn are_held(&self) -> bool {
        self.are_held.load(Relaxed) && self.any()
    }
}

impl Sending {
    pub(super) fn note(&self, progress: CopyProgress) {
        self.copies.by_node.lock().entry(self.node).and_modify(|copy| copy.progress = progress);
    }

    /// The other has it, and goes on with the log.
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
