//! What this process has done as the source of migrations of slots, and what tests ask of it there.

use std::sync::atomic::{AtomicBool, AtomicU64};

/// The counters of migrations.
#[derive(Default)]
pub struct MigrationStats {
    /// Migrations that have handed their slots over.
    pub done: AtomicU64,
    /// Attempts that have failed.
    pub failed: AtomicU64,
    /// Bytes of images and captured writes that were sent.
    pub bytes: AtomicU64,
    /// The longest time in which nobody served the slots of a hand-over that succeeded.
    pub longest_freeze_us: AtomicU64,
    /// Both sides compute the digest of the slots during each hand-over. Their clients wait meanwhile.
    pub compares_digests: AtomicBool,
    /// Hand-overs at which digests were compared.
    pub digests_compared: AtomicU64,
    /// Those at which they differed, and which were called off.
    pub digests_differed: AtomicU64,
}
