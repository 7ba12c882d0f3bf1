//! A thread pool for disk reads, so that they do not block the threads that serve clients.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The maximum size of the pool, which bounds the number of concurrent reads.
const THREADS_MAX: usize = 64;
/// A thread exits after being idle for this long.
const IDLE_MAX: Duration = Duration::from_secs(10);

struct Pool {
    jobs: VecDeque<Box<dyn FnOnce() + Send>>,
    threads: usize,
    /// Threads that wait for a job, or have been woken and have not taken one yet.
    idle: usize,
}

static POOL: Mutex<Pool> = Mutex::new(Pool { jobs: VecDeque::new(), threads: 0, idle: 0 });
static HAS_JOBS: Condvar = Condvar::new();

/// Runs a job on a pool thread. The job is dropped if the pool has no thread and none can be started.
pub(crate) fn read_in_background(job: impl FnOnce() + Send + 'static) {
    let mut pool = POOL.lock();
    pool.jobs.push_back(Box::new(job));
    let needs_thread = pool.jobs.len() > pool.idle && pool.threads < THREADS_MAX;
    pool.threads += usize::from(needs_thread);
    drop(pool);
    HAS_JOBS.notify_one();
    if needs_thread && thread::Builder::new().name("kvorum-read".to_owned()).spawn(work).is_err() {
        let mut pool = POOL.lock();
        pool.threads -= 1;
        let dropped = if pool.threads == 0 { std::mem::take(&mut pool.jobs) } else { VecDeque::new() };
        drop((pool, dropped));
    }
}

fn work() {
    let mut pool = POOL.lock();
    loop {
        while let Some(job) = pool.jobs.pop_front() {
            // The panic hook has already logged any panic.
            MutexGuard::unlocked(&mut pool, || drop(catch_unwind(AssertUnwindSafe(job))));
        }
        pool.idle += 1;
        let has_timed_out = HAS_JOBS.wait_for(&mut pool, IDLE_MAX).timed_out();
        pool.idle -= 1;
        if has_timed_out && pool.jobs.is_empty() {
            pool.threads -= 1;
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::{Arc, Barrier, mpsc};

    use super::*;

    #[test]
    fn jobs_run_side_by_side_on_a_bounded_number_of_threads() {
        let (barrier, (sender, receiver)) = (Arc::new(Barrier::new(THREADS_MAX)), mpsc::channel());
        read_in_background(|| panic!("a job that panics costs no thread"));
        for _ in 0..3 * THREADS_MAX {
            let (barrier, sender) = (Arc::clone(&barrier), sender.clone());
            read_in_background(move || {
                barrier.wait();
                sender.send(thread::current().id()).unwrap();
            });
        }
        let next = |_| receiver.recv_timeout(Duration::from_secs(60)).unwrap();
        assert_eq!((0..3 * THREADS_MAX).map(next).collect::<HashSet<_>>().len(), THREADS_MAX);
    }
}
