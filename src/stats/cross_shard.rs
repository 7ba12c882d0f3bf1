//! This process's statistics on cross-shard transactions.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;

use super::common_prefixes::CommonPrefixes;
use crate::limits::{CROSS_SHARD_MAX_MS_DEFAULT, DRIVER_SILENCE_MAX};

/// Counted since the start or `CONFIG RESETSTAT`.
pub(crate) struct CrossShard {
    /// Requests that were read without locks and then validated.
    pub(crate) validated: AtomicU64,
    /// Completed requests that took their locks with `Prepare` itself, without an earlier round trip.
    pub(crate) direct: AtomicU64,
    /// Completed requests that took their locks before `Prepare`.
    pub(crate) locked: AtomicU64,
    /// Transactions that this node's driver has committed.
    pub(crate) commits: AtomicU64,
    /// Commits that replied as soon as all shards had prepared.
    pub(crate) early_replies: AtomicU64,
    /// Attempts that were aborted with nothing written.
    pub(crate) aborts: AtomicU64,
    /// Times that an attempt hit another transaction's lock or failed validation.
    pub(crate) conflicts: AtomicU64,
    /// Times that a command, a transaction or a slot hand-over waited for locks at this node's leaders.
    pub(crate) lock_waits: AtomicU64,
    /// Times that a script was run again, because it needed more locks or a predicted reply was wrong.
    pub(crate) reruns: AtomicU64,
    /// Round trips to other nodes, to read keys or to try commands.
    pub(crate) remote_calls: AtomicU64,
    /// Runs of scripts that a shard undid or discarded, and handed back to the transaction driver.
    pub(crate) undone_scripts: AtomicU64,
    /// Requests that have exceeded `cross-shard-max-ms` or `cross-shard-max-bytes`.
    pub(crate) limit_failures: AtomicU64,
    /// Abandoned transactions that this node's leaders have finished.
    pub(crate) settled: AtomicU64,
    /// Requests that returned an "outcome unknown" error.
    pub(crate) unknown_outcomes: AtomicU64,
    /// A copy of the `cross-shard-max-ms` setting, which shards read. Not a counter.
    pub(crate) max_ms: AtomicU64,
    pub(crate) prefixes: Mutex<CommonPrefixes>,
}

impl Default for CrossShard {
    fn default() -> Self {
        Self {
            validated: AtomicU64::default(),
            direct: AtomicU64::default(),
            locked: AtomicU64::default(),
            commits: AtomicU64::default(),
            early_replies: AtomicU64::default(),
            aborts: AtomicU64::default(),
            conflicts: AtomicU64::default(),
            lock_waits: AtomicU64::default(),
            remote_calls: AtomicU64::default(),
            reruns: AtomicU64::default(),
            undone_scripts: AtomicU64::default(),
            limit_failures: AtomicU64::default(),
            settled: AtomicU64::default(),
            unknown_outcomes: AtomicU64::default(),
            max_ms: AtomicU64::new(CROSS_SHARD_MAX_MS_DEFAULT),
            prefixes: Mutex::default(),
        }
    }
}

impl CrossShard {
    pub(crate) fn named(&self) -> [(&'static str, &AtomicU64); 14] {
        [
            ("validated", &self.validated),
            ("direct", &self.direct),
            ("locked", &self.locked),
            ("commits", &self.commits),
            ("early_replies", &self.early_replies),
            ("aborts", &self.aborts),
            ("conflicts", &self.conflicts),
            ("lock_waits", &self.lock_waits),
            ("reruns", &self.reruns),
            ("remote_calls", &self.remote_calls),
            ("undone_scripts", &self.undone_scripts),
            ("limit_failures", &self.limit_failures),
            ("settled", &self.settled),
            ("unknown_outcomes", &self.unknown_outcomes),
        ]
    }

    /// Returns a transaction's time limit.
    pub(crate) fn time_max(&self) -> Duration {
        Duration::from_millis(self.max_ms.load(Relaxed))
    }

    /// Returns the time without progress after which a transaction is overdue.
    pub(crate) fn overdue_after(&self) -> Duration {
        (self.time_max() * 2).min(DRIVER_SILENCE_MAX)
    }

    /// Returns the longest wait for a lock that a leader ends early if the lock is a lasting one.
    pub(crate) fn brief_wait(&self) -> Duration {
        self.overdue_after() * 3 / 8
    }

    /// Returns the time without progress after which a lock holder counts as stuck: `overdue_after`, plus the time to
    /// finish an abandoned transaction despite an election.
    pub(crate) fn stuck_after(&self) -> Duration {
        const SETTLING: Duration = Duration::from_secs(2);
        self.overdue_after().saturating_add(SETTLING)
    }

    pub(super) fn reset(&self) {
        *self.prefixes.lock() = CommonPrefixes::default();
        for (_, counter) in self.named() {
            counter.store(0, Relaxed);
        }
    }
}
