//! Lets a worker block for a moment without a thread switch, and relieves it if the moment becomes long.
//!
//! tokio's `block_in_place` offers the worker's tasks to a job that it spawns in the *current* runtime's blocking pool,
//! and takes them back if that job has not started. Here the current runtime is a separate one, whose only thread is
//! busy watching. So the jobs queue up, and no thread wakes. When the watch ends, they run, and one takes over.
//!
//! The worker then stays on that thread, for which its runtime's shutdown does not wait.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

use super::run_queue;
use crate::limits::THREAD_STACK_BYTES;

/// A watch ends when no call has begun for this long: either the last one is stuck, or there is nothing to watch.
const PATIENCE: Duration = Duration::from_millis(100);
/// A watch is replaced after this many calls, which frees their queued jobs.
const CALLS_MAX: u32 = 1024;
/// Stands for the number of calls once a watch has ended by itself.
const ENDED: u32 = CALLS_MAX + 1;
/// How long the end of a watch waits for its thread.
const DRAIN_MAX: Duration = Duration::from_millis(10);

/// Watches a series of blocking calls, one at a time.
#[derive(Default)]
pub(crate) struct Relief(Option<Watch>);

struct Watch {
    pool: Runtime,
    /// The number of calls so far. Set to `ENDED` by the watching thread.
    calls: Arc<AtomicU32>,
    /// Dropping it wakes the watching thread.
    end: mpsc::Sender<()>,
}

impl Watch {
    fn start() -> Self {
        let mut builder = Builder::new_current_thread();
        builder.max_blocking_threads(1).thread_name(super::WORKER_THREADS).thread_stack_size(THREAD_STACK_BYTES);
        let pool = builder.thread_keep_alive(Duration::ZERO).build().expect("a runtime without drivers opens nothing");
        let (calls, (end, ended)) = (Arc::new(AtomicU32::new(1)), mpsc::channel::<()>());
        let watched = Arc::clone(&calls);
        pool.spawn_blocking(move || {
            let mut seen = 1;
            while ended.recv_timeout(PATIENCE) == Err(mpsc::RecvTimeoutError::Timeout)
                && let Err(now) = watched.compare_exchange(seen, ENDED, SeqCst, SeqCst)
            {
                seen = now;
            }
        });
        Self { pool, calls, end }
    }

    /// Ends the watch without joining its thread, which may have become a worker.
    fn finish(self) {
        let (last_job, drained) = mpsc::channel::<()>();
        // The queued jobs run even after a shutdown. They must be done before the next call, or one would take over.
        if self.calls.swap(ENDED, SeqCst) < ENDED {
            self.pool.spawn_blocking(move || drop(last_job));
            drop(self.end);
            let _ = drained.recv_timeout(DRAIN_MAX);
        }
        self.pool.shutdown_background();
    }
}

impl Relief {
    /// Runs blocking work that is almost always short. The thread's other tasks wait, for at most twice `PATIENCE`.
    pub(crate) fn block<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let own = Handle::try_current().ok().filter(|own| own.runtime_flavor() == RuntimeFlavor::MultiThread);
        let Some(own) = own else { return work() };
        let count = |calls| (calls < CALLS_MAX).then_some(calls + 1);
        if let Some(watch) = self.0.take_if(|watch| watch.calls.fetch_update(SeqCst, SeqCst, count).is_err()) {
            watch.finish();
        }
        if self.0.is_none() {
            // tokio panics if a pool's first thread cannot start. The process's own pool may still have an idle one.
            self.0 = std::panic::catch_unwind(Watch::start).ok();
        }
        let Some(Watch { pool, .. }) = &self.0 else { return super::block_in_place(work) };
        run_queue::releasing_others(|| {
            let _pool = pool.enter();
            tokio::task::block_in_place(|| {
                let _own = own.enter();
                work()
            })
        })
    }
}

impl Drop for Relief {
    fn drop(&mut self) {
        if let Some(watch) = self.0.take() {
            watch.finish();
        }
    }
}
