//! Sorts the ranked `Prepare` steps that reach a leader together, before they join the [line](super::line).
//!
//! A busy leader reads several steps at once, and sees its own node's step first. Unsorted, each shard would put a
//! different transaction first, and all but the youngest would be rejected with `Outranked` on some shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::step::Rank;
use crate::clock;

/// Sorting costs two polls of the sockets, so it is done only for this long after a contended step.
const CONTENTION_LASTS: Duration = Duration::from_secs(1);
/// How long a step waits for older ones, which a slow command on their thread may delay.
const WAIT_MAX: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(super) struct Arrivals(Mutex<State>);

#[derive(Default)]
struct State {
    contended_at: Option<Instant>,
    waiting: BTreeMap<Rank, Arc<Notify>>,
}

/// Dropping this lets the step with the next higher rank proceed.
pub(super) struct Turn<'a>(&'a Arrivals, Rank);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let waiting = &mut self.0.0.lock().waiting;
        waiting.remove(&self.1).into_iter().chain(waiting.values().next().cloned()).for_each(|it| it.notify_waiters());
    }
}

impl Arrivals {
    pub(super) fn note_contention(&self) {
        self.0.lock().contended_at = Some(clock::instant());
    }

    /// Waits up to `WAIT_MAX` for the steps of lower rank at this shard to take their tickets. Returns `None` at once
    /// if there was no recent contention.
    pub(super) async fn turn(&self, rank: Rank) -> Option<Turn<'_>> {
        let wake = {
            let mut state = self.0.lock();
            state.contended_at.filter(|at| at.elapsed() < CONTENTION_LASTS)?;
            Arc::clone(state.waiting.entry(rank).or_default())
        };
        let turn = Turn(self, rank);
        // The first yield polls the sockets, and the second lets their readers run.
        tokio::task::yield_now().await;
        tokio::task::yield_now().await;
        let until = tokio::time::Instant::now() + WAIT_MAX;
        loop {
            let woken = wake.notified();
            let is_behind = {
                let waiting = &self.0.lock().waiting;
                waiting.contains_key(&rank) && waiting.range(..rank).next().is_some()
            };
            if !is_behind || tokio::time::timeout_at(until, woken).await.is_err() {
                return Some(turn);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::TransactionId;
    use super::*;
    use crate::runtime::join_all;
    use crate::types::NodeId;

    #[tokio::test(start_paused = true)]
    async fn steps_that_arrive_together_are_sorted_once_there_is_contention() {
        let (arrivals, order) = (Arrivals::default(), Mutex::new(Vec::new()));
        let arrive = async |number| {
            let _turn = arrivals.turn(TransactionId::new(NodeId(1), 0, number).rank()).await;
            order.lock().push(number);
        };
        join_all([3, 1, 2].map(arrive)).await;
        arrivals.note_contention();
        join_all([7, 4, 6, 4, 5].map(arrive)).await;
        assert_eq!(*order.lock(), [3, 1, 2, 4, 4, 5, 6, 7]);
    }
}
