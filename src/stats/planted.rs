//! Deliberate bugs, enabled by `DEBUG PLANT`, that tests must be able to detect. INFO and `cluster status` list them.
//!
//! Only a build with debug assertions has them. In any other, [`PlantedBugs::has`] is constant, and the compiler drops
//! the code that it guards.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

macro_rules! bugs {
    ($($(#[$doc:meta])* $bug:ident = $name:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Bug {
            $($(#[$doc])* $bug,)*
        }

        const NAMES: &[(Bug, &str)] = &[$((Bug::$bug, $name),)*];
    };
}

bugs! {
    /// SET is acknowledged when it is queued.
    AcknowledgeBeforeCommit = "ACKNOWLEDGE-BEFORE-COMMIT",
    /// A leader's lease never ends, as if its clock were frozen.
    ReadWithoutLease = "READ-WITHOUT-LEASE",
    /// As `ReadWithoutLease`, and a read index needs no follower's confirmation either.
    ReadWithoutConfirmation = "READ-WITHOUT-CONFIRMATION",
    /// Reads in a batch panic, such as those that other nodes forward.
    PanicInReads = "PANIC-IN-READS",
    /// The task that writes to the log panics.
    ProposerPanics = "PROPOSER-PANICS",
    /// Writes whose first argument is a chosen key panic before they change anything.
    Panic = "PANIC",
    /// Writes whose first argument is a chosen key panic after a change.
    PanicHalfWay = "PANIC-HALF-WAY",
    /// The expiry of a chosen key panics.
    PanicExpiry = "PANIC-EXPIRY",
    /// Active expiry removes keys that a transaction still sees, because it took its locks before they expired.
    SweepPastLock = "SWEEP-PAST-LOCK",
    /// The check of a transaction for moved or locked slots omits the slots of its watched keys.
    GuardWithoutWatches = "GUARD-WITHOUT-WATCHES",
    /// The validation of reads across shards ignores locks.
    ValidateIgnoresLocks = "VALIDATE-IGNORES-LOCKS",
    /// A commit does not wake blocked clients.
    NoWakeAfterUnlock = "NO-WAKE-AFTER-UNLOCK",
    /// The log is not synced for a `Prepare`.
    UnsyncedPrepare = "UNSYNCED-PREPARE",
    /// A script's run is accepted although it read slots before they were locked.
    FirstRunCounts = "FIRST-RUN-COUNTS",
    /// A migration's target takes slots before the source has released them.
    TakeEarly = "TAKE-EARLY",
    /// The source takes slots back when the target does not respond in time.
    TakeBackOnTimeout = "TAKE-BACK-ON-TIMEOUT",
    /// The source takes slots back when the target has not confirmed that it took them.
    TakeBackOnNo = "TAKE-BACK-ON-NO",
    /// A write whose reply was lost is resent, although it may have been executed.
    RepeatLostWrite = "REPEAT-LOST-WRITE",
    /// A write whose reply was lost gets an error, and may still be executed later.
    NoFence = "NO-FENCE",
    /// Writes are retried although their clients have disconnected.
    Resend = "RESEND",
    /// The value log's cleaner deletes the files that it has replaced before the tree is flushed.
    FreeValuesEarly = "FREE-VALUES-EARLY",
}

impl Bug {
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        NAMES.iter().find(|(_, known)| name.eq_ignore_ascii_case(known.as_bytes())).map(|(bug, _)| *bug)
    }
}

/// The bugs that are planted in this process. Only a restart removes them.
#[derive(Default)]
pub(crate) struct PlantedBugs(AtomicU32);

impl PlantedBugs {
    pub(crate) fn plant(&self, bug: Bug) {
        self.0.fetch_or(1 << bug as u32, Relaxed);
    }

    #[inline]
    pub(crate) fn has(&self, bug: Bug) -> bool {
        cfg!(any(test, debug_assertions)) && self.0.load(Relaxed) & (1 << bug as u32) != 0
    }

    /// Returns the names of the planted bugs, separated by commas.
    pub(crate) fn names(&self) -> String {
        let names = NAMES.iter().filter(|(bug, _)| self.has(*bug)).map(|(_, name)| *name);
        names.collect::<Vec<_>>().join(",")
    }
}
