//! The waits before a command is executed.
//!
//! A wait is measured once for a log entry or a batch of reads, never for a command. A lock is timed only if another has it.

use std::ops::{Index, IndexMut};
use std::time::Duration;

/// The cause of a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Other commands had the store.
    Lock,
    /// A read waited for the word of the leader or of a majority, and for the entries up to it.
    ReadBarrier,
    /// Writes waited for the proposer to close their log entry.
    Queue,
    /// The entry was written to the leader's log.
    Log,
    /// The leader had the entry in its log, and waited for a majority.
    Quorum,
}

impl Wait {
    /// All causes.
    pub const ALL: [Self; 5] = [Self::Lock, Self::ReadBarrier, Self::Queue, Self::Log, Self::Quorum];

    /// Its name in LATENCY.
    pub fn event(self) -> &'static str {
        match self {
            Self::Lock => "wait-lock",
            Self::ReadBarrier => "wait-read-barrier",
            Self::Queue => "wait-queue",
            Self::Log => "wait-log",
            Self::Quorum => "wait-quorum",
        }
    }

    /// Its name in SLOWLOG WAITS and in the metrics.
    pub fn name(self) -> &'static str {
        self.event().trim_start_matches("wait-")
    }
}

/// The waits of one log entry or batch of reads. Zero stands for a wait that did not happen.
#[derive(Clone, Debug, Default)]
pub struct Waited([Duration; Wait::ALL.len()]);

impl Waited {
    /// The sum of all waits.
    pub fn total(&self) -> Duration {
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
