//! Runs the connections and proposers that are ready one after the other, on as few threads as their work needs.
//!
//! tokio wakes an idle thread whenever two tasks are ready, which costs more than a request. So these tasks have a queue of their
//! own, and tokio sees one *runner* for all that are ready. A runner with much to do gives half of it to another, which tokio
//! moves to an idle thread.
//!
//! # Invariants
//! - A runner polls its tasks in the order of their wake-ups. For connections that is the order in which their input arrived.
//! - While the inbox has a task, a runner is about to take it, or the eventfd has been written.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{EventfdFlags, eventfd};
use tokio::io::{Interest, unix::AsyncFd};
use tokio::runtime::Handle;
use tokio::task::coop::has_budget_remaining;

/// More tasks than this, or more work by their last polls, are worth another thread.
const UNSHARED_TASKS_MAX: usize = 8;
const UNSHARED_MAX_US: u32 = 250;
/// Tasks that keep waking each other let the sockets be polled after this time.
const RUN_MAX: Duration = Duration::from_micros(500);
/// So many ordinary polls fit into the budget that tokio gives a task. A poll that finds it empty loses its place.
const POLLS_PER_BUDGET: usize = 24;

type Ready = async_task::Runnable<Arc<Task>>;
type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

static INSTALLED: OnceLock<Arc<RunQueue>> = OnceLock::new();

thread_local! {
    /// The runner that is polling a task on this thread.
    static CURRENT: RefCell<Option<Runner>> = const { RefCell::new(None) };
}

/// The queue of one runtime.
pub struct RunQueue {
    runtime: Handle,
    has_several_threads: bool,
    /// Tasks that were woken outside any runner.
    inbox: Mutex<VecDeque<Ready>>,
    /// Wakes the one thread that waits for sockets. A task spawned from outside the runtime would wake two.
    event: AsyncFd<OwnedFd>,
}

impl RunQueue {
    /// Starts the queue that [`queued`] uses in this process.
    ///
    /// # Errors
    /// When the operating system refuses.
    pub fn install(runtime: &Handle) -> io::Result<()> {
        Self::start(runtime).map(|queue| drop(INSTALLED.set(queue)))
    }

    fn start(runtime: &Handle) -> io::Result<Arc<Self>> {
        let _entered = runtime.enter();
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        #[expect(unsafe_code, reason = "tokio has no safe way to register a descriptor")]
        // SAFETY: an `OwnedFd` keeps its descriptor open, and this one is never replaced.
        let event = unsafe { AsyncFd::register_with_interest(event, Interest::READABLE) }?;
        let queue = Arc::new(Self {
            runtime: runtime.clone(),
            has_several_threads: runtime.metrics().num_workers() > 1,
            inbox: Mutex::default(),
            event,
        });
        let this = Arc::clone(&queue);
        super::spawn(async move {
            // Each write is an edge for epoll, so the counter is never read.
            while let Ok(mut ready) = this.event.readable().await {
                ready.clear_ready();
                this.start_runner(None);
            }
        });
        Ok(queue)
    }

    fn is_on_own_runtime(&self) -> bool {
        Handle::try_current().is_ok_and(|current| current.id() == self.runtime.id())
    }

    fn spawn(self: &Arc<Self>, work: Work) -> Work {
        let task = Arc::new(Task { work: Some(work).into(), last_poll_us: 0.into() });
        let (this, is_timed, owner) = (Arc::clone(self), self.has_several_threads, Owner(Arc::clone(&task)));
        let builder = async_task::Builder::new().metadata(Arc::clone(&task)).propagate_panic(true);
        let polling = std::future::poll_fn(move |context| task.poll(context, is_timed));
        let (ready, ended) = builder.spawn(|_| polling, move |ready| this.schedule(ready));
        ready.schedule();
        Box::pin(async move {
            let _owner = owner;
            ended.await;
        })
    }

    fn schedule(self: &Arc<Self>, task: Ready) {
        let mut left = Some(task);
        // A thread that is ending has no runner.
        let must_poll_sockets = CURRENT.try_with(|current| {
            current.borrow_mut().as_mut().is_some_and(|runner| {
                runner.tasks.extend(left.take_if(|_| !runner.is_late));
                runner.is_late
            })
        });
        let Some(task) = left else { return };
        let mut inbox = self.inbox.lock();
        inbox.push_back(task);
        if inbox.len() > 1 {
            return;
        }
        drop(inbox);
        if must_poll_sockets == Ok(true) || !self.is_on_own_runtime() {
            rustix::io::write(&self.event, &1u64.to_ne_bytes()).expect("a counter of 64 bits does not fill up");
        } else {
            self.start_runner(None);
        }
    }

    /// Without tasks, the runner takes what is in the inbox when it begins.
    fn start_runner(self: &Arc<Self>, tasks: Option<VecDeque<Ready>>) {
        self.runtime.spawn(Arc::clone(self).run(tasks));
    }

    async fn run(self: Arc<Self>, tasks: Option<VecDeque<Ready>>) {
        let tasks = tasks.unwrap_or_else(|| std::mem::take(&mut self.inbox.lock()));
        let (mut runner, begun) = (Runner { queue: self, tasks, polls: 0, is_late: false }, Instant::now());
        loop {
            if runner.queue.has_several_threads && runner.has_much_to_do() {
                let half = runner.tasks.split_off(runner.tasks.len() / 2);
                runner.queue.start_runner(Some(half));
                // No other thread can steal the task that was spawned last, so it is this one that moves.
                super::yield_to_ready().await;
                continue;
            }
            let Some(task) = runner.tasks.pop_front() else { return };
            CURRENT.set(Some(runner));
            task.run();
            let Some(back) = CURRENT.take().filter(|runner| !runner.tasks.is_empty()) else { return };
            runner = back;
            runner.polls += 1;
            runner.is_late = begun.elapsed() > RUN_MAX;
            if runner.polls.is_multiple_of(POLLS_PER_BUDGET) || !has_budget_remaining() {
                super::yield_to_ready().await;
            }
        }
    }
}

struct Task {
    /// `None` once it is cancelled.
    work: Mutex<Option<Work>>,
    last_poll_us: AtomicU32,
}

impl Task {
    fn poll(&self, context: &mut Context<'_>, is_timed: bool) -> Poll<()> {
        let begun = is_timed.then(Instant::now);
        let polled = self.work.lock().as_mut().map_or(Poll::Ready(()), |work| work.as_mut().poll(context));
        if let Some(begun) = begun {
            self.last_poll_us.store(u32::try_from(begun.elapsed().as_micros()).unwrap_or(u32::MAX), Relaxed);
        }
        polled
    }
}

/// Drops a task's work with itself. A shard that has aborted its proposer relies on that.
struct Owner(Arc<Task>);

impl Drop for Owner {
    fn drop(&mut self) {
        let work = self.0.work.try_lock().unwrap_or_else(|| super::block_in_place(|| self.0.work.lock())).take();
        drop(work);
    }
}

struct Runner {
    queue: Arc<RunQueue>,
    tasks: VecDeque<Ready>,
    polls: usize,
    /// It takes no more tasks.
    is_late: bool,
}

impl Runner {
    fn has_much_to_do(&self) -> bool {
        let work_us =
            || self.tasks.iter().map(|task| task.metadata().last_poll_us.load(Relaxed)).fold(0, u32::saturating_add);
        self.tasks.len() > UNSHARED_TASKS_MAX || (self.tasks.len() > 1 && work_us() > UNSHARED_MAX_US)
    }
}

/// Runs work as a task of the [`RunQueue`], if this runtime has one. A panic reaches the caller, and a drop cancels the work.
pub fn queued(work: impl Future<Output = ()> + Send + 'static) -> Work {
    match INSTALLED.get().filter(|queue| queue.is_on_own_runtime()) {
        Some(queue) => queue.spawn(Box::pin(work)),
        None => Box::pin(work),
    }
}

/// Whether this task has waited for others in the queue, so that a yield would let few more go first.
pub fn has_waited_in_queue() -> bool {
    CURRENT.with_borrow(|current| current.as_ref().is_some_and(|runner| runner.polls > 0))
}

/// Gives the tasks behind this one to another runner, because this one is about to block.
pub(super) fn release_others() {
    if let Some(runner) = CURRENT.take().filter(|runner| !runner.tasks.is_empty()) {
        runner.queue.start_runner(Some(runner.tasks));
    }
}

#[cfg(test)]
mod tests;
