//! Client pauses: `CLIENT PAUSE`, and the hold on writes while the final RDB file is written.
//!
//! Expired keys are not swept during a pause, though reads still hide them. So every method that may begin or end a
//! pause takes `replicas`, which lists the open replicas whose sweeps it must suspend or resume.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::clock;
use crate::command::{CommandSpec, Flags, Handler, ServerCommand};
use crate::shard::Shard;
use crate::types::UnixMs;

/// The commands that `CLIENT PAUSE` blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PauseMode {
    Write,
    All,
}

/// How often a waiting client checks whether the pause is over. Polling is needed because the clock may be adjusted.
const PAUSE_POLL_MS: i64 = 1000;

#[derive(Default)]
pub(in crate::server) struct Pause {
    /// In ms since the Unix epoch; 0 for no pause.
    until_ms: AtomicI64,
    all: AtomicBool,
    /// Writes are blocked for the process's final RDB file, regardless of CLIENT PAUSE and CLIENT UNPAUSE.
    for_last_file: AtomicBool,
    over: Notify,
    /// Held while the shards' expiry is paused or resumed, so that the last update reflects all changes.
    expiry_update_lock: Mutex<()>,
}

impl Pause {
    /// Pauses clients until a time, in ms since the Unix epoch.
    pub(in crate::server) fn begin(&self, until_ms: i64, mode: PauseMode, replicas: impl Fn() -> Vec<Arc<Shard>>) {
        // An active pause is never shortened or weakened (as in Redis).
        let active = self.until_ms.load(Ordering::Relaxed) > clock::now().0;
        let all = mode == PauseMode::All || (active && self.all.load(Ordering::Relaxed));
        self.all.store(all, Ordering::Relaxed);
        self.until_ms.fetch_max(until_ms, Ordering::Relaxed);
        self.pause_expiry(replicas);
    }

    pub(in crate::server) fn end(&self, replicas: impl Fn() -> Vec<Arc<Shard>>) {
        self.until_ms.store(0, Ordering::Relaxed);
        self.all.store(false, Ordering::Relaxed);
        self.pause_expiry(replicas);
        self.over.notify_waiters();
    }

    /// Blocks or unblocks writes for the process's final RDB file.
    pub(in crate::server) fn hold_writes(&self, held: bool, replicas: impl Fn() -> Vec<Arc<Shard>>) {
        if self.for_last_file.swap(held, Ordering::Relaxed) != held {
            self.pause_expiry(replicas);
            self.over.notify_waiters();
        }
    }

    /// Suspends expiry until the pause ends. The data must not change during a pause, so that a replica can catch up.
    fn pause_expiry(&self, replicas: impl Fn() -> Vec<Arc<Shard>>) {
        let _last = self.expiry_update_lock.lock();
        let for_last_file = self.for_last_file.load(Ordering::Relaxed);
        let until_ms = if for_last_file { i64::MAX } else { self.until_ms.load(Ordering::Relaxed) };
        replicas().iter().for_each(|shard| shard.expiry.pause_until(UnixMs(until_ms)));
    }

    /// Returns the mode and end (ms since the Unix epoch) of the active CLIENT PAUSE, if any.
    #[inline(never)]
    pub(in crate::server) fn current(&self, replicas: impl Fn() -> Vec<Arc<Shard>>) -> Option<(PauseMode, i64)> {
        let until = self.until_ms.load(Ordering::Relaxed);
        if until == 0 {
            return None;
        }
        if until <= clock::now().0 {
            // Another client may just have started a new pause.
            if self.until_ms.compare_exchange(until, 0, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
                self.pause_expiry(replicas);
                self.over.notify_waiters();
            }
            return None;
        }
        let mode = if self.all.load(Ordering::Relaxed) { PauseMode::All } else { PauseMode::Write };
        Some((mode, until))
    }

    #[inline]
    pub(in crate::server) fn concerns(&self, spec: &CommandSpec, replicas: impl Fn() -> Vec<Arc<Shard>>) -> bool {
        if self.for_last_file.load(Ordering::Relaxed) && spec.is_write() {
            return true;
        }
        if self.until_ms.load(Ordering::Relaxed) == 0 {
            return false;
        }
        match self.current(replicas) {
            None => false,
            // CLIENT UNPAUSE and CLUSTER STATUS must get through, even if the client has to authenticate first.
            Some(_)
                if matches!(
                    spec.handler,
                    Handler::Server(
                        ServerCommand::Client | ServerCommand::Cluster | ServerCommand::Auth | ServerCommand::Hello
                    )
                ) =>
            {
                false
            }
            Some((PauseMode::All, _)) => true,
            Some((PauseMode::Write, _)) => spec.is_write() || spec.flags.has(Flags::MAY_REPLICATE),
        }
    }

    /// Waits for the end of a pause. May return early, so the caller must check again.
    pub(in crate::server) async fn wait(&self, replicas: impl Fn() -> Vec<Arc<Shard>>) {
        let mut over = std::pin::pin!(self.over.notified());
        // Register before checking, so that no notification is missed.
        over.as_mut().enable();
        let for_last_file = self.for_last_file.load(Ordering::Relaxed);
        let until_ms = self.current(replicas).map(|(_, until_ms)| until_ms).or(for_last_file.then_some(i64::MAX));
        if let Some(until_ms) = until_ms {
            let left_ms = until_ms.saturating_sub(clock::now().0).clamp(1, PAUSE_POLL_MS);
            let _ = tokio::time::timeout(Duration::from_millis(left_ms.unsigned_abs()), over).await;
        }
    }
}
