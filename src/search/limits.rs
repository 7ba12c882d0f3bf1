//! The limits of queries that settings change. They hold for the whole process.

use parking_lot::RwLock;

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// For the matches and rows of one query, and for all cursors of a node.
    pub(crate) memory_bytes: usize,
    pub(crate) search_results: usize,
    pub(crate) aggregate_results: usize,
    /// A shorter prefix or suffix matches nothing.
    pub(crate) affix_min_bytes: usize,
}

/// A server replaces these when it starts.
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
