//! Runs ready connections, proposers and other request tasks in sequence, on as few threads as their work needs.
//!
//! tokio wakes an idle thread whenever two tasks are ready, which costs more than a request. So these tasks have their
//! own queue, and tokio sees one *runner* task for all that are ready. A busy runner gives half of its tasks to a new
//! runner, so that tokio can use an idle thread.
//!
//! # Invariants
//! - A runner polls its tasks in wake-up order. For connections, that is the order in which their input arrived.
//! - While the inbox has a task, either a runner is about to take it or the eventfd has been written.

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

/// With several threads, a runner splits its queue above this many tasks, or if their last polls took more than
/// `UNSHARED_MAX_US` in total.
const UNSHARED_TASKS_MAX: usize = 8;
const UNSHARED_MAX_US: u32 = 250;
/// Once a runner has been waking tasks for this long, further ones go to the inbox, so that sockets are polled first.
const RUN_MAX: Duration = Duration::from_micros(500);
/// A runner yields after this many polls, which normally fit into tokio's cooperative budget. A task that finds the
/// budget exhausted loses its position in the queue.
const POLLS_PER_BUDGET: usize = 24;

type Ready = async_task::Runnable<Arc<Task>>;
type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

static INSTALLED: OnceLock<Arc<RunQueue>> = OnceLock::new();

thread_local! {
    /// The runner that is polling a task on this thread.
    static CURRENT: RefCell<Option<Runner>> = const { RefCell::new(None) };
}

pub(crate) struct RunQueue {
    runtime: Handle,
    has_several_threads: bool,
    inbox: Mutex<Inbox>,
    /// An eventfd that announces tasks in the inbox. Writing it wakes only the thread that polls the sockets, whereas
    /// spawning a task from outside the runtime would wake two threads.
    event: AsyncFd<OwnedFd>,
}

impl RunQueue {
    /// Starts the process-wide queue that [`queued`] uses.
    pub(crate) fn install(runtime: &Handle) -> io::Result<()> {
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
            // epoll is edge-triggered and reports every write, so the counter never needs to be read.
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

    fn spawn(self: &Arc<Self>, work: Work) -> Work {
        let ended = self.start_task(work);
        let owner = Owner(Arc::clone(ended.metadata()));
        Box::pin(async move {
            let _owner = owner;
            ended.await;
        })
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
        // Thread-locals are unavailable on an exiting thread, which has no runner.
        let (Some(task), (must_poll_sockets, thread)) = (left, here.unwrap_or_default()) else { return };
        let mut inbox = self.inbox.lock();
        inbox.tasks.push_back(task);
        // Skip the wake-up only if this thread also queued the previous task. A runner that another thread has woken
        // may have to wait for that thread.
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

    /// Starts a runner. If `tasks` is empty, it takes the inbox when it first runs.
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

    /// Parks this runner until the next wake-up. Returns false at once if another runner is already parked.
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

/// The tasks that were woken outside a runner, or by a runner that has exceeded `RUN_MAX`.
#[derive(Default)]
struct Inbox {
    tasks: VecDeque<Ready>,
    /// The thread that added the last task. `None` once a runner has taken the tasks.
    last_thread: Option<usize>,
    idle: Option<(tokio::task::Id, Waker)>,
}

struct Task {
    /// `None` once the task is cancelled.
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

/// Dropping this guard drops the task's future synchronously. A shard that aborts its proposer relies on this.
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
    /// The runner has exceeded `RUN_MAX`, so newly woken tasks go to the inbox.
    is_late: bool,
}

impl Runner {
    /// Polls tasks until none is left. Returns `None` if a task called `block_in_place`, which ends this runner.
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
                // Idle threads cannot steal tokio's newest task, the new runner. Yield, so they can steal this runner.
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

/// Runs `work` on the [`RunQueue`], if this runtime has one. A panic propagates to the caller, and dropping the
/// returned future cancels the work.
pub(crate) fn queued(work: impl Future<Output = ()> + Send + 'static) -> Work {
    match INSTALLED.get().filter(|queue| queue.is_on_own_runtime()) {
        Some(queue) => queue.spawn(Box::pin(work)),
        None => Box::pin(work),
    }
}

/// Like [`queued`], but runs `work` to completion in the background.
pub(crate) fn spawn_queued(work: Work) {
    match INSTALLED.get().filter(|queue| queue.is_on_own_runtime()) {
        Some(queue) => queue.start_task(work).detach(),
        None => drop(super::spawn(work)),
    }
}

/// Returns whether the current runner has polled other tasks before this one. The caller has then waited its turn, and
/// gains little by yielding. Returns true at most once per poll, because the caller may go on to wake other tasks.
pub(crate) fn has_waited_in_queue() -> bool {
    CURRENT.with_borrow_mut(|current| current.as_mut().is_some_and(|runner| std::mem::take(&mut runner.polls) > 0))
}

/// Moves the tasks behind the current one to a new runner, because the current one is about to block.
pub(super) fn release_others() {
    if let Some(runner) = CURRENT.take().filter(|runner| !runner.tasks.is_empty()) {
        runner.queue.start_runner(runner.tasks);
    }
}

/// Like [`release_others`], but the tasks that the current one wakes after `work` still run on this thread.
pub(super) fn releasing_others<T>(work: impl FnOnce() -> T) -> T {
    let mut runner = CURRENT.take();
    if let Some(runner) = runner.as_mut().filter(|runner| !runner.tasks.is_empty()) {
        runner.queue.start_runner(std::mem::take(&mut runner.tasks));
    }
    let result = work();
    CURRENT.set(runner);
    result
}

#[cfg(test)]
mod tests;
