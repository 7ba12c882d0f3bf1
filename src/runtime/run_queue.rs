//! Runs the connections and proposers that are ready one after the other, on as few threads as their work needs.
//!
//! tokio wakes an idle thread whenever two tasks are ready, which costs more than a request. So these tasks have a queue of their
//! own, and tokio sees one *runner* for all that are ready. A runner with much to do gives half of it to another, which tokio
//! moves to an idle thread. The bus has a second queue for forwarded requests, so that raft's tasks do not wait for all of them.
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
use std::task::{Context, Poll, Waker};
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

/// A queue on one runtime.
pub struct RunQueue {
    runtime: Handle,
    has_several_threads: bool,
    inbox: Mutex<Inbox>,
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

    pub(crate) fn start(runtime: &Handle) -> io::Result<Arc<Self>> {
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
                this.wake_runner();
            }
        });
        Ok(queue)
    }

    fn is_on_own_runtime(&self) -> bool {
        Handle::try_current().is_ok_and(|current| current.id() == self.runtime.id())
    }

    pub(crate) fn spawn(self: &Arc<Self>, work: Work) -> Work {
        let ended = self.start_task(work);
        let owner = Owner(Arc::clone(ended.metadata()));
        Box::pin(async move {
            let _owner = owner;
            ended.await;
        })
    }

    /// Runs work to its end, with nobody waiting for it.
    pub(crate) fn spawn_detached(self: &Arc<Self>, work: Work) {
        self.start_task(work).detach();
    }

    fn start_task(self: &Arc<Self>, work: Work) -> async_task::Task<(), Arc<Task>> {
        let task = Arc::new(Task { work: Some(work).into(), last_poll_us: 0.into() });
        let (this, is_timed) = (Arc::clone(self), self.has_several_threads);
        let builder = async_task::Builder::new().metadata(Arc::clone(&task)).propagate_panic(true);
        let polling = std::future::poll_fn(move |context| task.poll(context, is_timed));
        let (ready, ended) = builder.spawn(|_| polling, move |ready| this.schedule(ready));
        ready.schedule();
        ended
    }

    fn schedule(self: &Arc<Self>, task: Ready) {
        let mut left = Some(task);
        let here = CURRENT.try_with(|current| {
            let mut current = current.borrow_mut();
            let is_late = current.as_mut().filter(|runner| Arc::ptr_eq(&runner.queue, self)).is_some_and(|runner| {
                runner.tasks.extend(left.take_if(|_| !runner.is_late));
                runner.is_late
            });
            (is_late, std::ptr::from_ref(&*current).addr())
        });
        // A thread that is ending has no runner.
        let (Some(task), (must_poll_sockets, thread)) = (left, here.unwrap_or_default()) else { return };
        let mut inbox = self.inbox.lock();
        inbox.tasks.push_back(task);
        // The runner that another thread has woken may have to wait for that thread.
        if inbox.last_thread.replace(thread) == Some(thread) {
            return;
        }
        drop(inbox);
        if must_poll_sockets || !self.is_on_own_runtime() {
            rustix::io::write(&self.event, &1u64.to_ne_bytes()).expect("a counter of 64 bits does not fill up");
        } else {
            self.wake_runner();
        }
    }

    fn wake_runner(self: &Arc<Self>) {
        let idle = self.inbox.lock().idle.take();
        idle.map_or_else(|| self.start_runner(VecDeque::new()), |(_, waker)| waker.wake());
    }

    /// Without tasks, the runner takes what is in the inbox when it begins.
    fn start_runner(self: &Arc<Self>, tasks: VecDeque<Ready>) {
        let mut runner = Runner { queue: Arc::clone(self), tasks, polls: 0, is_late: false };
        self.runtime.spawn(async move {
            while let Some(done) = runner.run().await
                && done.queue.stand_by().await
            {
                runner = Runner { polls: 0, is_late: false, ..done };
            }
        });
    }

    /// Waits for the next wake-up. Returns false at once if another runner does.
    async fn stand_by(&self) -> bool {
        let (own, mut has_waited) = (tokio::task::id(), false);
        std::future::poll_fn(|context| match &mut self.inbox.lock().idle {
            Some((id, _)) if *id == own => Poll::Pending,
            idle @ None if !has_waited => {
                (*idle, has_waited) = (Some((own, context.waker().clone())), true);
                Poll::Pending
            }
            _ => Poll::Ready(has_waited),
        })
        .await
    }
}

/// The tasks that were woken outside any runner.
#[derive(Default)]
struct Inbox {
    tasks: VecDeque<Ready>,
    /// The thread that has added the last of them.
    last_thread: Option<usize>,
    idle: Option<(tokio::task::Id, Waker)>,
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
    /// Polls until no task is left. `None` if one has blocked.
    async fn run(mut self) -> Option<Self> {
        if self.tasks.is_empty() {
            let mut inbox = self.queue.inbox.lock();
            std::mem::swap(&mut self.tasks, &mut inbox.tasks);
            inbox.last_thread = None;
        }
        let mut begun = None;
        loop {
            while self.queue.has_several_threads && self.has_much_to_do() {
                self.queue.start_runner(self.tasks.split_off(self.tasks.len() / 2));
                // No other thread can steal the task that was spawned last, so it is this one that moves.
                super::yield_to_ready().await;
            }
            let Some(task) = self.tasks.pop_front() else { return Some(self) };
            let others = self.tasks.len();
            CURRENT.set(Some(self));
            task.run();
            self = CURRENT.take()?;
            self.polls += 1;
            if self.tasks.len() > others {
                let now = Instant::now();
                self.is_late = now - *begun.get_or_insert(now) > RUN_MAX;
            }
            if self.polls.is_multiple_of(POLLS_PER_BUDGET) || !has_budget_remaining() {
                super::yield_to_ready().await;
            }
        }
    }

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

/// Whether this task has waited for others in the queue, so that a yield would let few more go first. It is true at most
/// once in a poll: afterwards the tasks that this one has woken are behind it.
pub fn has_waited_in_queue() -> bool {
    CURRENT.with_borrow_mut(|current| current.as_mut().is_some_and(|runner| std::mem::take(&mut runner.polls) > 0))
}

/// Gives the tasks behind this one to another runner, because this one is about to block.
pub(super) fn release_others() {
    if let Some(runner) = CURRENT.take().filter(|runner| !runner.tasks.is_empty()) {
        runner.queue.start_runner(runner.tasks);
    }
}

#[cfg(test)]
mod tests;
