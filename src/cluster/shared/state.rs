//! Tracks which cluster-wide settings this node has applied.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Acquire;

use parking_lot::Mutex;

#[derive(Default)]
pub(in crate::cluster) struct SharedState {
    /// The cluster's values that this node has applied.
    pub(super) applied: Mutex<BTreeMap<String, String>>,
    /// The local values of the settings before they were first changed or overridden.
    pub(super) configured: Mutex<BTreeMap<&'static str, String>>,
    pub(super) has_current_settings: AtomicBool,
}

impl SharedState {
    pub(in crate::cluster) fn has_current_settings(&self) -> bool {
        self.has_current_settings.load(Acquire)
    }
}
