//! Pauses of clients: `CLIENT PAUSE`, and the hold on writes while the last RDB file is written.
//!
//! Keys do not expire during a pause. So a method that may begin or end one takes a function that lists the open replicas.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::clock;
use crate::command::{CommandSpec, Flags, Handler, ServerCommand};
use crate::shard::Shard;
use crate::types::UnixMs;

/// Which commands a pause holds up (`CLIENT PAUSE`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseMode {
    /// Writes.
    Write,
    /// All.
    All,
}

/// How often a client looks for itself whether a pause is over: the clock by which it ends may be changed.
const PAUSE_LOOK_MS: i64 = 1000;

/// A pause of clients.
#[derive(Default)]
pub(in crate::server) struct Pause {
    /// In ms since the Unix epoch; 0 for no pause.
    until_ms: AtomicI64,
    all: AtomicBool,
    /// Writes are held up for the last file of the process, whatever clients order.
    for_last_file: AtomicBool,
    over: Notify,
    /// Held while the shards are told, so that whoever does so last has seen all changes.
    telling: Mutex<()>,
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

    /// Ends a pause.
    pub(in crate::server) fn end(&self, replicas: impl Fn() -> Vec<Arc<Shard>>) {
        self.until_ms.store(0, Ordering::Relaxed);
        self.all.store(false, Ordering::Relaxed);
        self.pause_expiry(replicas);
        self.over.notify_waiters();
    }

    /// Holds clients' writes up for the last file of the process, or lets them go on.
    pub(in crate::server) fn hold_writes(&self, held: bool, replicas: impl Fn() -> Vec<Arc<Shard>>) {
        if self.for_last_file.swap(held, Ordering::Relaxed) != held {
            self.pause_expiry(replicas);
            self.over.notify_waiters();
        }
    }

    /// During a pause nothing is to change, so that a copy can catch up.
    fn pause_expiry(&self, replicas: impl Fn() -> Vec<Arc<Shard>>) {
        let _last = self.telling.lock();
        let for_last_file = self.for_last_file.load(Ordering::Relaxed);
        let until_ms = if for_last_file { i64::MAX } else { self.until_ms.load(Ordering::Relaxed) };
        replicas().iter().for_each(|shard| shard.expiry.pause_until(UnixMs(until_ms)));
    }

    /// The pause that a client has ordered, if it is in force: its mode and its end in ms since the Unix epoch.
    #[inline(never)]
    pub(in crate::server) fn current(&self, replicas: impl Fn() -> Vec<Arc<Shard>>) -> Option<(PauseMode, i64)> {
        let until = self.until_ms.load(Ordering::Relaxed);
        if until == 0 {
            return None;
        }
        if until <= clock::now().0 {
            // Another client may have ordered one just now.
            if self.until_ms.compare_exchange(until, 0, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
                self.pause_expiry(replicas);
                self.over.notify_waiters();
            }
            return None;
        }
        let mode = if self.all.load(Ordering::Relaxed) { PauseMode::All } else { PauseMode::Write };
        Some((mode, until))
    }

    /// Whether a pause holds this command up.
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
            // CLIENT UNPAUSE and CLUSTER STATUS must get through, also where there is a password.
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

    /// Waits until a pause is over, or may be.
    pub(in crate::server) async fn wait(&self, replicas: impl Fn() -> Vec<Arc<Shard>>) {
        let mut over = std::pin::pin!(self.over.notified());
        // From here on no end of the pause is missed.
        over.as_mut().enable();
        let for_last_file = self.for_last_file.load(Ordering::Relaxed);
        let until_ms = self.current(replicas).map(|(_, until_ms)| until_ms).or(for_last_file.then_some(i64::MAX));
        if let Some(until_ms) = until_ms {
            let left_ms = until_ms.saturating_sub(clock::now().0).clamp(1, PAUSE_LOOK_MS);
            let _ = tokio::time::timeout(Duration::from_millis(left_ms.unsigned_abs()), over).await;
        }
    }
}
