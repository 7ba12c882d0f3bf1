//! tokio's threads, task scheduling and allocator housekeeping, for use by every layer.
//!
//! tokio wakes an idle thread whenever two tasks are ready, which costs more than a short request. So connections and
//! proposers run on a `RunQueue` instead. A few short requests share one thread, in order of arrival. More or longer
//! ones are spread over several threads.
//!
//! As a result, a task that blocks would delay all tasks queued behind it. Blocking work on a runtime thread must
//! therefore use this module's `block_in_place`, which, unlike tokio's, first lets those tasks run elsewhere.
//!
//! `spawn`, `spawn_blocking` and `join_all` box their arguments, so that tokio's task code is not compiled again for
//! each type of future.

mod relief;
mod run_queue;
mod tasks;

use std::cell::Cell;
use std::io;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

use crate::limits::THREAD_STACK_BYTES;
pub(crate) use relief::Relief;
pub(crate) use run_queue::spawn_queued;
pub(crate) use run_queue::{RunQueue, has_waited_in_queue, queued};
pub use tasks::spawn;
pub(crate) use tasks::spawn_blocking;
pub(crate) use tasks::{join_all, run_blocking, spawn_on};

/// The name of the threads that serve clients.
pub(crate) const WORKER_THREADS: &str = "kvorum-worker";
/// The name of the threads that run the bus and the raft groups.
pub(crate) const RAFT_THREADS: &str = "kvorum-raft";

/// How long a thread for blocking work may be idle before it ends. tokio uses its idle threads in turn, so after a
/// burst about as many remain as jobs arrive within this time, each with its stack and allocator cache.
const IDLE_THREAD_LIFETIME: Duration = Duration::from_secs(1);

pub(crate) fn start_threads(name: &str, threads: usize) -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name(name)
        .thread_stack_size(THREAD_STACK_BYTES)
        .thread_keep_alive(IDLE_THREAD_LIFETIME)
        .on_thread_park(flush_cache_if_asked)
        .enable_all()
        .build()
        .map_err(|error| io::Error::new(error.kind(), format!("cannot start the threads {name}: {error}")))
}

static FLUSH_REQUESTS: AtomicU64 = AtomicU64::new(0);

/// Asks the runtimes' threads to flush their allocator caches between jobs. jemalloc trims a cache only while its
/// thread allocates, and after a mass deletion each cached block keeps a different slab alive.
pub(crate) fn flush_allocator_caches() {
    FLUSH_REQUESTS.fetch_add(1, Relaxed);
}

fn flush_cache_if_asked() {
    thread_local! {
        static SERVED: Cell<u64> = const { Cell::new(0) };
    }
    let requests = FLUSH_REQUESTS.load(Relaxed);
    if SERVED.replace(requests) != requests {
        #[expect(unsafe_code, reason = "jemalloc's control interface is untyped")]
        // SAFETY: this control neither reads nor writes a value. It fails only for a thread without a cache.
        let _ = unsafe {
            tikv_jemalloc_sys::mallctl(c"thread.tcache.flush".as_ptr(), null_mut(), null_mut(), null_mut(), 0)
        };
    }
}

/// Returns the free pages of all arenas to the operating system.
///
/// The index for all arenas is valid for `purge` and `decay`. It must not be used to set a decay time, where jemalloc
/// does not validate it.
pub(crate) fn purge_allocator() {
    // 4096 is MALLCTL_ARENAS_ALL.
    const PURGE: &std::ffi::CStr = c"arena.4096.purge";
    #[expect(unsafe_code, reason = "jemalloc's control interface is untyped")]
    // SAFETY: the name is a valid C string. `arena.<i>.purge` neither reads nor writes a value, so null pointers and a
    // length of 0 are correct.
    let status = unsafe { tikv_jemalloc_sys::mallctl(PURGE.as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
    if status != 0 {
        tracing::warn!(status, "the allocator failed to release its free pages");
    }
}

/// Yields to the tasks that are already ready. Unlike tokio's `yield_now`, does not poll the OS for events.
pub(crate) async fn yield_to_ready() {
    let mut is_back = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut is_back, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Runs blocking work, while the thread's other tasks continue on another thread. Unlike tokio's `block_in_place`, this
/// also releases the run queue's tasks, and does not panic on a current-thread runtime.
pub(crate) fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    run_queue::release_others();
    match Handle::try_current() {
        Ok(runtime) if runtime.runtime_flavor() == RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Inside [`block_in_place`], waits until another thread has very probably taken over this thread's tasks.
///
/// If the blocking work ends before that, the tasks stay on this thread. The blocking pool starts jobs in order, so the
/// takeover starts before the job submitted here.
pub(crate) fn wait_for_relief() {
    /// Bounds the wait if all threads of the pool are busy.
    const TIMEOUT: std::time::Duration = std::time::Duration::from_millis(10);
    if Handle::try_current().is_ok() {
        let (begun, has_begun) = std::sync::mpsc::channel::<()>();
        spawn_blocking(move || drop(begun));
        let _ = has_begun.recv_timeout(TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::{Arc, Barrier};
    use std::thread;

    use super::*;

    #[test]
    fn the_threads_of_a_burst_end_while_a_trickle_of_jobs_continues() {
        const BURST: usize = 20;
        let runtime = start_threads("test", 1).expect("starts");
        let _inside = runtime.enter();
        let barrier = Arc::new(Barrier::new(BURST));
        let meet = |_| {
            let barrier = Arc::clone(&barrier);
            spawn_blocking(move || barrier.wait().is_leader())
        };
        for job in Vec::from_iter((0..BURST).map(meet)) {
            runtime.block_on(job).expect("ends");
        }
        let trickle = |_| {
            thread::sleep(Duration::from_millis(125));
            runtime.block_on(spawn_blocking(|| thread::current().id())).expect("ends")
        };
        let threads: HashSet<_> = (0..BURST).map(trickle).collect();
        assert!(threads.len() < BURST, "every thread of the burst is still in use");
    }
}
