//! The configurable query limits. They are global to the process.

use parking_lot::RwLock;

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// The memory limit of a query on each shard and in the merge, and separately of all cursors of a node.
    pub(crate) memory_bytes: usize,
    pub(crate) search_results: usize,
    pub(crate) aggregate_results: usize,
    /// A prefix, suffix or infix query shorter than this matches nothing.
    pub(crate) affix_min_bytes: usize,
}

/// The limits in force. The server replaces these defaults with its settings.
static LIMITS: RwLock<Limits> = RwLock::new(Limits {
    memory_bytes: 256 << 20,
    search_results: usize::MAX,
    aggregate_results: usize::MAX,
    affix_min_bytes: 2,
});

impl Limits {
    pub(crate) fn current() -> Self {
        *LIMITS.read()
    }

    pub(crate) fn install(self) {
        *LIMITS.write() = self;
    }
}
