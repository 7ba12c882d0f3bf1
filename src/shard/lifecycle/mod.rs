//! A shard's lifecycle: opening, service state, background tasks and shutdown.

mod open;
mod rest;
mod shutdown;
pub(super) mod tasks;
pub(super) mod ticker;

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::task::{AbortHandle, JoinHandle};

use super::Shard;
use rest::Alarm;

pub(super) struct Lifecycle {
    /// Whether there are, or may be, other replicas.
    replicated: AtomicBool,
    stopped: AtomicBool,
    /// Whether the shard stopped after an error that does not indicate corrupt files.
    stopped_by_transient_error: AtomicBool,
    /// Set while the shard is stopped, has diverged from the log, or is restoring a snapshot.
    out_of_service: AtomicBool,
    /// The proposer and the ticker, which keep the shard alive until they end.
    tasks: Mutex<Vec<(AbortHandle, JoinHandle<()>)>>,
    alarm: Alarm,
}

impl Lifecycle {
    fn new(replicated: bool, out_of_service: bool) -> Self {
        Self {
            replicated: AtomicBool::new(replicated),
            stopped: AtomicBool::new(false),
            stopped_by_transient_error: AtomicBool::new(false),
            out_of_service: AtomicBool::new(out_of_service),
            tasks: Mutex::default(),
            alarm: Alarm::default(),
        }
    }

    #[inline]
    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    pub(super) fn is_stop_transient(&self) -> bool {
        self.stopped_by_transient_error.load(Ordering::Acquire)
    }

    #[inline]
    pub(super) fn is_out_of_service(&self) -> bool {
        self.out_of_service.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn wake_ticker(&self) {
        self.alarm.ring();
    }

    /// Takes the replica out of service until the next [`Shard::update_service_state`].
    pub(super) fn suspend_service(&self) {
        self.out_of_service.store(true, Ordering::Relaxed);
    }

    /// Aborts the tasks at their next await point. An interrupted proposal reports an unknown outcome.
    pub(super) async fn end_tasks(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for (abort, watcher) in tasks {
            abort.abort();
            let _ = watcher.await;
        }
    }
}

impl Shard {
    #[inline]
    pub fn is_replicated(&self) -> bool {
        self.lifecycle.replicated.load(Ordering::Acquire)
    }

    /// Recomputes whether the replica is in service. Call this whenever one of the conditions changes.
    pub(super) fn update_service_state(&self) {
        let is_out = self.lifecycle.is_stopped() || self.recovery.is_foreign();
        self.lifecycle.out_of_service.store(is_out, Ordering::Relaxed);
        self.lifecycle.wake_ticker();
        if is_out {
            self.events.feeds().end("a replica of this node is out of service");
        }
    }

    /// Returns whether this replica is in service and neither diverged nor corrupt.
    pub(crate) fn is_sound(&self) -> bool {
        !self.lifecycle.is_out_of_service() && !self.group().is_contradicted() && self.recovery.damage().is_none()
    }
}
