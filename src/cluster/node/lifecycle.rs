//! Tracks whether a node is starting, shutting down, or removed from its cluster.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

#[derive(Default)]
pub(crate) struct Lifecycle {
    is_loading: AtomicBool,
    is_ending: AtomicBool,
    is_removal_reported: AtomicBool,
}

impl Lifecycle {
    pub(crate) fn set_loading(&self, is_loading: bool) {
        self.is_loading.store(is_loading, Relaxed);
    }

    pub(super) fn is_loading(&self) -> bool {
        self.is_loading.load(Relaxed)
    }

    /// Marks the node as shutting down. No replica is opened afterwards.
    pub(in crate::cluster) fn end(&self) {
        self.is_ending.store(true, Relaxed);
    }

    pub(super) fn is_ending(&self) -> bool {
        self.is_ending.load(Relaxed)
    }

    /// Records that another node has reported this node's removal. Returns `true` the first time.
    pub(super) fn note_removal(&self) -> bool {
        !self.is_removal_reported.swap(true, Relaxed)
    }

    pub(super) fn is_removal_reported(&self) -> bool {
        self.is_removal_reported.load(Relaxed)
    }
}
