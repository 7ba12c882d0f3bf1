//! Lets concurrent requests share the messages and log entries of one transaction or validated read.
//!
//! For a request with few keys on each of many shards, messages and log entries are most of the cost. So the requests
//! that arrive while one *gathering* is in flight form the next one, whatever their keys.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// The next gathering waits at most this long for the one in flight.
const WAIT_MAX: Duration = Duration::from_millis(20);
/// With fewer concurrent requests, waiting for each other costs more than sharing saves.
const CONCURRENT_MIN: usize = 4;

pub(super) struct Gathering<T> {
    waiting: Mutex<Vec<T>>,
    in_flight: Mutex<Arc<tokio::sync::Mutex<()>>>,
    last_size: AtomicUsize,
}

impl<T> Default for Gathering<T> {
    fn default() -> Self {
        Self { waiting: Mutex::default(), in_flight: Mutex::default(), last_size: AtomicUsize::new(0) }
    }
}

impl<T> Gathering<T> {
    /// Returns whether enough requests are concurrent to gather them: `in_flight` now, or those of the last gathering.
    pub(super) fn is_worthwhile(&self, in_flight: usize) -> bool {
        in_flight.max(self.last_size.load(Relaxed)) >= CONCURRENT_MIN
    }

    /// Adds a request. Returns true for the first one, whose caller must then [`collect`](Self::collect) the gathering.
    /// It should do so in a task from `spawn_queued`, so that the connections that are ready to run join first.
    pub(super) fn join(&self, request: T) -> bool {
        let mut waiting = self.waiting.lock();
        waiting.push(request);
        waiting.len() == 1
    }

    /// Waits for the gathering in flight. Returns the requests, and a guard that delays the next gathering.
    pub(super) async fn collect(&self) -> (Vec<T>, Option<OwnedMutexGuard<()>>) {
        let own = Arc::<tokio::sync::Mutex<()>>::default();
        let guard = Arc::clone(&own).try_lock_owned().ok();
        let previous = std::mem::replace(&mut *self.in_flight.lock(), own);
        drop(tokio::time::timeout(WAIT_MAX, previous.lock()).await);
        let requests = std::mem::take(&mut *self.waiting.lock());
        self.last_size.store(requests.len(), Relaxed);
        (requests, guard)
    }
}
