//! Which of the cluster's settings this node has applied.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Acquire;

use parking_lot::Mutex;

/// A node's copy of the shared settings.
#[derive(Default)]
pub(in crate::cluster) struct SharedState {
    /// The cluster's values that are in force here.
    pub(super) applied: Mutex<BTreeMap<String, String>>,
    /// The values that shared settings had here before a client first changed them.
    pub(super) configured: Mutex<BTreeMap<&'static str, String>>,
    pub(super) has_current_settings: AtomicBool,
}

impl SharedState {
    /// Whether the node has applied the cluster's current settings since its start.
    pub(in crate::cluster) fn has_current_settings(&self) -> bool {
        self.has_current_settings.load(Acquire)
    }
}
