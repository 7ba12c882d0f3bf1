//! Assigns each group of a cluster to a thread.
//!
//! An entry passes through about ten tasks. On a multi-threaded runtime, many of those hand-offs would wake an idle
//! thread. So these tasks of a group share a runtime with one worker.
//!
//! Each message between the bus and a group on another thread wakes that thread too, which makes an entry more
//! expensive. So all groups run on the bus's runtime until it is busy. They then *spread* over further runtimes, and
//! return when the load has passed.

use std::pin::Pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tokio::runtime::{Handle, Runtime};
use tokio::task::JoinHandle;

use crate::bus::Bus;
use crate::runtime::{RAFT_THREADS, spawn, spawn_on, start_threads};
use crate::types::ShardId;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The groups spread when the bus's thread is busy for this share of the time.
const SPREAD_LOAD: f64 = 0.5;
/// The groups return to the bus's thread after `CALM_SAMPLES` samples in a row below this total load, in cores.
const CALM_LOAD: f64 = 0.3;
const CALM_SAMPLES: u32 = 10;

/// The runtimes other than the bus's. Each starts when a group first needs it, and lives until the process exits.
static OTHERS: OnceLock<Box<[OnceLock<Option<Runtime>>]>> = OnceLock::new();
static ARE_SPREAD: AtomicBool = AtomicBool::new(false);

tokio::task_local! {
    /// Set while a task of a group with a [`Seat`] is polled, so that tasks started by `spawn_beside` move with it.
    static SEAT: Seat;
}

/// Starts the bus's runtime, and sets the total number of threads that this process's groups may use.
pub(crate) fn start_runtime(threads: usize) -> std::io::Result<Runtime> {
    OTHERS.get_or_init(|| (1..threads).map(|_| OnceLock::new()).collect());
    let runtime = start_threads(RAFT_THREADS, 1)?;
    if threads > 1 {
        spawn_on(runtime.handle(), follow_load());
    }
    Ok(runtime)
}

/// Samples the load and updates `ARE_SPREAD`. Must run on the bus's runtime, which it measures as the current one.
async fn follow_load() {
    let others = || OTHERS.get().into_iter().flatten().filter_map(|it| Some(it.get()?.as_ref()?.metrics()));
    let all = || others().chain([Handle::current().metrics()]);
    let busy = || all().map(|it| it.worker_total_busy_duration(0)).sum::<Duration>();
    let mut demand = Demand::default();
    loop {
        let (before, begun) = (busy(), Instant::now());
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        ARE_SPREAD
            .store(demand.wants_threads(busy().saturating_sub(before).div_duration_f64(begun.elapsed())), Relaxed);
    }
}

#[derive(Default)]
struct Demand {
    /// The number of samples below `CALM_LOAD` that must still pass before the groups return to the bus's thread.
    samples_left: u32,
}

impl Demand {
    /// Takes a sample of the raft threads' total load, in cores. Returns whether the groups should be spread.
    fn wants_threads(&mut self, load: f64) -> bool {
        let threshold = if self.samples_left > 0 { CALM_LOAD } else { SPREAD_LOAD };
        self.samples_left = if load >= threshold { CALM_SAMPLES } else { self.samples_left.saturating_sub(1) };
        self.samples_left > 0
    }
}

/// The two runtimes between which a group's tasks move.
#[derive(Clone)]
struct Seat {
    bus: Handle,
    own: &'static OnceLock<Option<Runtime>>,
}

impl Seat {
    /// Assigns shards to runtimes round-robin. `None` means the bus's runtime, which also has the metadata group.
    fn of(group: ShardId, bus: &Bus) -> Option<Self> {
        let others = OTHERS.get()?;
        let position = (group.0.saturating_sub(1) as usize % (others.len() + 1)).checked_sub(1)?;
        Some(Self { bus: bus.runtime().clone(), own: &others[position] })
    }

    fn runtime(&self, is_spread: bool) -> &Handle {
        let own = is_spread.then(|| self.own.get_or_init(|| start_threads(RAFT_THREADS, 1).ok()).as_ref());
        own.flatten().map_or(&self.bus, Runtime::handle)
    }

    /// Runs `work` on the group's current runtime. If `ARE_SPREAD` changes, `work` moves at its next wake-up.
    async fn follow<T: Send + 'static>(self, work: BoxFuture<'static, T>) -> T {
        let mut work: BoxFuture<'static, T> = Box::pin(SEAT.scope(self.clone(), work));
        loop {
            let was_spread = ARE_SPREAD.load(Relaxed);
            let staying = async move {
                let until_change = std::future::poll_fn(|context| {
                    if ARE_SPREAD.load(Relaxed) == was_spread {
                        Pin::new(&mut work).poll(context).map(Some)
                    } else {
                        Poll::Ready(None)
                    }
                });
                until_change.await.ok_or(work)
            };
            let runtime = self.runtime(was_spread);
            let stayed = if runtime.id() == Handle::current().id() {
                staying.await
            } else {
                match spawn_on(runtime, staying).await {
                    Ok(stayed) => stayed,
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    // The bus's runtime has shut down, so the process is exiting.
                    Err(_) => std::future::pending().await,
                }
            };
            match stayed {
                Ok(output) => return output,
                Err(unfinished) => work = unfinished,
            }
        }
    }
}

pub(super) fn spawn_for<T: Send + 'static>(
    group: ShardId,
    bus: &Bus,
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    match Seat::of(group, bus) {
        Some(seat) => spawn_on(bus.runtime(), seat.follow(Box::pin(work))),
        None => spawn_on(bus.runtime(), work),
    }
}

pub(super) fn spawn_beside<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    match SEAT.try_with(Seat::clone) {
        Ok(seat) => spawn(seat.follow(Box::pin(work))),
        Err(_) => spawn(work),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_spread_at_once_and_return_after_a_lasting_calm() {
        let mut demand = Demand::default();
        assert!(!demand.wants_threads(0.4));
        assert!(demand.wants_threads(0.6));
        assert!((0..100).all(|at| demand.wants_threads(if at % 5 == 0 { 0.4 } else { 0.0 })));
        assert!((0..5).all(|_| demand.wants_threads(0.1)));
        assert!(!demand.wants_threads(0.1));
    }
}
