//! The state of an import, shared by its tasks and reported by INFO.

use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

#[derive(Default)]
pub(in crate::server) struct Import {
    pub(super) status: Mutex<Status>,
    /// Locked while REPLICAOF starts or ends an import, and during a conversion to a cluster.
    pub(in crate::server) running: tokio::sync::Mutex<Option<Running>>,
    pub(super) survey_now: Notify,
}

pub(in crate::server) struct Running {
    /// Dropping this stops the task.
    pub(super) cancel_on_drop: watch::Sender<()>,
    pub(super) task: JoinHandle<()>,
}

impl Running {
    /// Stops the task, and waits until it no longer writes.
    pub(super) async fn abandon(self) {
        drop(self.cancel_on_drop);
        // A panic has already been logged.
        drop(self.task.await);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Phase {
    Copying,
    /// The full sync is done, but the stream lags or is interrupted.
    Behind,
    Level,
    /// The import has applied all writes up to REPLICAOF NO ONE, and has stopped replicating.
    Complete,
    Stopped,
    /// Another node of the cluster runs the import.
    Elsewhere,
}

impl Phase {
    pub(in crate::server) fn name(self) -> &'static str {
        match self {
            Self::Copying => "copying",
            Self::Behind => "behind",
            Self::Level => "level",
            Self::Complete => "complete",
            Self::Stopped => "stopped",
            Self::Elsewhere => "elsewhere",
        }
    }

    /// Returns whether the full sync is done and the stream is being followed.
    pub(in crate::server) fn has_copy(self) -> bool {
        matches!(self, Self::Behind | Self::Level)
    }
}

#[derive(Clone, Debug)]
pub(in crate::server) struct Status {
    pub(in crate::server) host: String,
    pub(in crate::server) port: u16,
    pub(in crate::server) phase: Phase,
    /// The latest error since the import last caught up.
    pub(in crate::server) problem: String,
    pub(in crate::server) masters: usize,
    pub(in crate::server) copies: u64,
    pub(in crate::server) copied_keys: u64,
    /// The number of keys, writes, indexes and module records whose loss `accept-data-loss` has allowed.
    pub(in crate::server) skipped: u64,
    /// The sum of the applied offsets of all masters' streams.
    pub(in crate::server) offset: u64,
    pub(in crate::server) lag_bytes: u64,
    /// Every write that the source accepted before this Unix time has been applied.
    pub(in crate::server) caught_up_ms: Option<i64>,
    pub(super) switchover_requested_at: Option<Instant>,
}

impl Default for Status {
    /// The status of a process that finds an import hold at startup.
    fn default() -> Self {
        Self {
            host: String::new(),
            port: 0,
            phase: Phase::Stopped,
            problem: "the server was restarted during the import".to_owned(),
            masters: 0,
            copies: 0,
            copied_keys: 0,
            skipped: 0,
            offset: 0,
            lag_bytes: 0,
            caught_up_ms: None,
            switchover_requested_at: None,
        }
    }
}

impl Status {
    pub(super) fn enter(&mut self, phase: Phase, problem: String) {
        (self.phase, self.problem) = (phase, problem);
    }

    pub(super) fn begin_copy(&mut self, masters: usize) {
        self.copies += 1;
        (self.masters, self.copied_keys, self.skipped, self.caught_up_ms) = (masters, 0, 0, None);
    }

    pub(in crate::server) fn is_link_up(&self) -> bool {
        self.phase.has_copy() && self.problem.is_empty()
    }
}
