//! What every layer may ask of the runtime.

mod run_queue;
mod tasks;

use std::cell::Cell;
use std::io;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;

use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

use crate::limits::THREAD_STACK_BYTES;
pub use run_queue::{RunQueue, has_waited_in_queue, queued};
pub(crate) use tasks::{join_all, run_blocking, spawn_on};
pub use tasks::{spawn, spawn_blocking};

/// The name of the threads of the bus and of raft's groups.
pub const RAFT_THREADS: &str = "kvorum-raft";

/// Starts a runtime with so many threads of a name.
///
/// # Errors
/// When the operating system refuses.
pub fn start_threads(name: &str, threads: usize) -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name(name)
        .thread_stack_size(THREAD_STACK_BYTES)
        .on_thread_park(flush_cache_if_asked)
        .enable_all()
        .build()
        .map_err(|error| io::Error::new(error.kind(), format!("cannot start the threads {name}: {error}")))
}

static FLUSH_REQUESTS: AtomicU64 = AtomicU64::new(0);

/// Asks the runtimes' threads to empty their allocator caches between two jobs. jemalloc trims a cache only while its thread
/// allocates, and after a mass deletion each cached block keeps another slab alive.
pub fn flush_allocator_caches() {
    FLUSH_REQUESTS.fetch_add(1, Relaxed);
}

fn flush_cache_if_asked() {
    thread_local! {
        static SERVED: Cell<u64> = const { Cell::new(0) };
    }
    let requests = FLUSH_REQUESTS.load(Relaxed);
    if SERVED.replace(requests) != requests {
        #[expect(unsafe_code, reason = "jemalloc's control interface is untyped")]
        // SAFETY: this name neither reads nor writes a value. It fails only for a thread without a cache.
        let _ = unsafe {
            tikv_jemalloc_sys::mallctl(c"thread.tcache.flush".as_ptr(), null_mut(), null_mut(), null_mut(), 0)
        };
    }
}

/// Gives free pages of all arenas back to the operating system.
///
/// Of the names that jemalloc documents for all arenas at once, `purge` and `decay` are; a decay time can
/// be set for one arena only, and jemalloc does not check that it is one.
pub(crate) fn purge_allocator() {
    // 4096 is MALLCTL_ARENAS_ALL.
    const PURGE: &std::ffi::CStr = c"arena.4096.purge";
    #[expect(unsafe_code, reason = "jemalloc's control interface is untyped")]
    // SAFETY: the name is a C string, and `arena.<i>.purge` neither reads nor writes a value, which is
    // said by null pointers and a length of 0.
    let status = unsafe { tikv_jemalloc_sys::mallctl(PURGE.as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
    if status != 0 {
        tracing::warn!(status, "the allocator failed to release its free pages");
    }
}

/// Goes behind the tasks that are ready. Unlike tokio's `yield_now`, this asks the operating system for no events.
pub async fn yield_to_ready() {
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

/// Does work that may take long; the other tasks of the thread go on elsewhere.
///
/// Unlike tokio's function of this name, it does not panic on a runtime with one thread.
pub fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    run_queue::release_others();
    match Handle::try_current() {
        Ok(runtime) if runtime.runtime_flavor() == RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Within [`block_in_place`], waits until another thread has very probably taken this one's tasks.
///
/// If the work ends before that, the tasks stay here. The pool starts its jobs in order, and taking them over is an earlier job.
pub fn wait_for_relief() {
    /// All threads of the pool may be busy.
    const TIMEOUT: std::time::Duration = std::time::Duration::from_millis(10);
    if Handle::try_current().is_ok() {
        let (begun, has_begun) = std::sync::mpsc::channel::<()>();
        spawn_blocking(move || drop(begun));
        let _ = has_begun.recv_timeout(TIMEOUT);
    }
}
