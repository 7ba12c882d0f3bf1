use std::sync::mpsc;

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::runtime::{Relief, block_in_place, start_threads, yield_to_ready};

const NEVER: Duration = Duration::from_secs(30);

/// Runs a test as a task of a new queue, so that the tasks it spawns share a runner.
fn on_queue<F: Future<Output = ()> + Send + 'static>(threads: usize, test: impl FnOnce(Arc<RunQueue>) -> F) {
    let runtime = start_threads("queue", threads).unwrap();
    let queue = RunQueue::start(runtime.handle()).unwrap();
    let task = queue.spawn(Box::pin(test(Arc::clone(&queue))));
    runtime.block_on(async { tokio::time::timeout(NEVER, task).await }).unwrap();
}

/// Spawns `count` tasks. Returns the order in which they ran, and the IDs of the runners that ran them.
async fn run_many(queue: &Arc<RunQueue>, count: usize) -> (Vec<usize>, std::collections::HashSet<tokio::task::Id>) {
    let (sender, ran) = mpsc::channel();
    let tasks = std::iter::repeat_n(sender, count).enumerate();
    let tasks =
        tasks.map(|(n, sender)| queue.spawn(Box::pin(async move { sender.send((n, tokio::task::id())).unwrap() })));
    // Await the last one first. If this task were woken earlier, a slow poll of it would make the runner split its queue.
    for task in Vec::from_iter(tasks).into_iter().rev() {
        task.await;
    }
    ran.try_iter().unzip()
}

#[test]
fn one_thread_runs_tasks_in_order() {
    on_queue(1, async |queue| assert_eq!(run_many(&queue, 500).await.0, Vec::from_iter(0..500)));
}

#[test]
fn only_many_tasks_are_spread_over_runners() {
    on_queue(4, async |queue| assert_eq!(run_many(&queue, UNSHARED_TASKS_MAX).await.1.len(), 1));
    on_queue(4, async |queue| assert!(run_many(&queue, 4 * UNSHARED_TASKS_MAX).await.1.len() > 1));
}

#[test]
fn slow_tasks_run_in_parallel() {
    on_queue(2, async |queue| {
        let (sender, receiver) = mpsc::sync_channel(0);
        let start = Arc::new(tokio::sync::Barrier::new(2));
        let slow = |meet: Box<dyn FnOnce() + Send>| {
            let start = Arc::clone(&start);
            queue.spawn(Box::pin(async move {
                std::thread::sleep(Duration::from_micros(UNSHARED_MAX_US.into()));
                if start.wait().await.is_leader() {
                    yield_to_ready().await;
                }
                meet();
            }))
        };
        let receiving = slow(Box::new(move || receiver.recv_timeout(NEVER).unwrap()));
        join_all([receiving, slow(Box::new(move || sender.send(()).unwrap()))]).await;
    });
}

#[test]
fn a_task_that_blocks_holds_up_no_other() {
    on_queue(1, async |queue| {
        let (sender, receiver) = mpsc::channel();
        let _behind = queue.spawn(Box::pin(async move { sender.send(()).unwrap() }));
        block_in_place(|| receiver.recv_timeout(NEVER)).unwrap();
    });
}

#[test]
fn a_brief_block_that_lasts_holds_up_no_other_task() {
    on_queue(1, async |queue| {
        let mut relief = Relief::default();
        for earlier_calls in [0, 1, 3000] {
            (0..earlier_calls).for_each(|_| relief.block(|| ()));
            let (sender, receiver) = mpsc::channel();
            let _behind = queue.spawn(Box::pin(async move {
                tokio::time::sleep(Duration::from_millis(1)).await;
                sender.send(()).unwrap();
            }));
            relief.block(|| receiver.recv_timeout(NEVER)).unwrap();
            yield_to_ready().await;
        }
    });
}

#[test]
fn a_task_that_is_always_ready_starves_no_socket() {
    on_queue(1, async |queue| {
        let _busy = queue.spawn(Box::pin(async {
            loop {
                yield_to_ready().await;
            }
        }));
        let (mut ours, mut theirs) = tokio::net::UnixStream::pair().unwrap();
        theirs.write_u8(7).await.unwrap();
        assert_eq!(ours.read_u8().await.unwrap(), 7);
    });
}

#[test]
fn no_wake_up_from_another_thread_is_lost() {
    on_queue(4, async |_| {
        let (requests, received) = mpsc::channel::<tokio::sync::oneshot::Sender<()>>();
        std::thread::spawn(move || received.iter().try_for_each(|reply| reply.send(())));
        for _ in 0..2000 {
            let (reply, replied) = tokio::sync::oneshot::channel();
            requests.send(reply).unwrap();
            replied.await.unwrap();
        }
    });
}

#[test]
fn a_panic_ends_only_its_own_task() {
    on_queue(1, async |queue| {
        let failing = tokio::spawn(queue.spawn(Box::pin(async { panic!("planted") })));
        assert_eq!(run_many(&queue, 2).await.0, [0, 1]);
        assert!(failing.await.unwrap_err().is_panic());
    });
}

#[test]
fn cancelled_work_is_gone_at_once() {
    on_queue(1, async |queue| {
        let held = Arc::new(());
        let weak = Arc::downgrade(&held);
        drop(queue.spawn(Box::pin(async move { drop(held) })));
        assert_eq!(weak.strong_count(), 0);
    });
}

#[test]
fn a_task_that_another_queue_wakes_stays_on_its_own_runtime() {
    let other = start_threads("other", 1).unwrap();
    let other_queue = RunQueue::start(other.handle()).unwrap();
    on_queue(1, async move |_| {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        other_queue.start_task(Box::pin(async { drop(sender.send(std::thread::current())) })).detach();
        assert_eq!(receiver.await.unwrap().name(), Some("other"));
    });
}
