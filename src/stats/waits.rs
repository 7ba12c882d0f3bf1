//! The waits before a command is executed.
//!
//! A wait is measured once per log entry, batch of reads or job across shards, never per command. A lock is timed only
//! if it is contended.

use std::ops::{Index, IndexMut};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Other commands held the store's lock.
    Lock,
    /// A read waited for a read index from the leader or a quorum, and for the entries up to it.
    ReadBarrier,
    /// Writes waited for the proposer to close their log entry.
    Queue,
    /// The entry was being written to the leader's log.
    Log,
    /// The leader had the entry in its log, and waited for a quorum.
    Quorum,
    /// A request across shards waited for its locks and for the shards' replies.
    Transaction,
}

impl Wait {
    pub(crate) const ALL: [Self; 6] =
        [Self::Lock, Self::ReadBarrier, Self::Queue, Self::Log, Self::Quorum, Self::Transaction];

    /// Returns the event's name in LATENCY.
    pub(crate) fn event(self) -> &'static str {
        match self {
            Self::Lock => "wait-lock",
            Self::ReadBarrier => "wait-read-barrier",
            Self::Queue => "wait-queue",
            Self::Log => "wait-log",
            Self::Quorum => "wait-quorum",
            Self::Transaction => "wait-transaction",
        }
    }

    /// Returns the name used in SLOWLOG WAITS and in the metrics.
    pub(crate) fn name(self) -> &'static str {
        self.event().trim_start_matches("wait-")
    }
}

/// The waits of one log entry or batch of reads. Zero means that a wait did not happen.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waited([Duration; Wait::ALL.len()]);

impl Waited {
    pub(crate) fn total(&self) -> Duration {
        self.0.iter().sum()
    }
}

impl Index<Wait> for Waited {
    type Output = Duration;

    fn index(&self, wait: Wait) -> &Duration {
        &self.0[wait as usize]
    }
}

impl IndexMut<Wait> for Waited {
    fn index_mut(&mut self, wait: Wait) -> &mut Duration {
        &mut self.0[wait as usize]
    }
}
