//! Whether a node is starting, ending, or removed from its cluster.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// The phase of a node's process.
#[derive(Default)]
pub struct Lifecycle {
    is_loading: AtomicBool,
    is_ending: AtomicBool,
    has_heard_of_removal: AtomicBool,
}

impl Lifecycle {
    /// Notes whether clients are answered with LOADING.
    pub fn set_loading(&self, is_loading: bool) {
        self.is_loading.store(is_loading, Relaxed);
    }

    pub(super) fn is_loading(&self) -> bool {
        self.is_loading.load(Relaxed)
    }

    /// From now on no replica is opened.
    pub(in crate::cluster) fn end(&self) {
        self.is_ending.store(true, Relaxed);
    }

    pub(super) fn is_ending(&self) -> bool {
        self.is_ending.load(Relaxed)
    }

    /// Notes that another node has reported this one's removal, and returns whether that is news.
    pub(super) fn note_removal(&self) -> bool {
        !self.has_heard_of_removal.swap(true, Relaxed)
    }

    pub(super) fn has_heard_of_removal(&self) -> bool {
        self.has_heard_of_removal.load(Relaxed)
    }
}
