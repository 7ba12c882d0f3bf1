//! This process's statistics as the source of slot migrations, and a switch for tests.

use std::sync::atomic::{AtomicBool, AtomicU64};

#[derive(Default)]
pub(crate) struct MigrationStats {
    /// Migrations that have handed their slots over.
    pub(crate) done: AtomicU64,
    pub(crate) failed: AtomicU64,
    /// Bytes sent to targets: the slots' data, and the writes made to them during the migration.
    pub(crate) bytes: AtomicU64,
    /// The longest time for which the slots of a successful hand-over were not served.
    pub(crate) longest_freeze_us: AtomicU64,
    /// Makes both sides compute a digest of the slots during each hand-over. Their clients wait meanwhile.
    pub(crate) compares_digests: AtomicBool,
    /// Hand-overs at which digests were compared.
    pub(crate) digests_compared: AtomicU64,
    /// Hand-overs that were aborted because the digests differed.
    pub(crate) digests_differed: AtomicU64,
}
