//! Limits the requests that one connection has in flight, without letting waiting requests shut others out.
//!
//! A request may wait for a later one on the same connection: for the commit that frees a lock, for the end of a
//! client pause, or for SCRIPT KILL. The bus cannot tell such a wait from slow work, so it goes by age. Places are
//! given out in *rounds*. When a round is full and has lasted for [`ROUND_MIN`], its requests stop counting, and a new
//! round begins. So the limit bounds how fast a backlog grows, and a much higher one bounds its size.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

/// The longest time for which a full round keeps the connection from being read.
const ROUND_MIN: Duration = Duration::from_millis(100);

pub(super) struct Places {
    per_round: usize,
    total_max: usize,
    current: Arc<Semaphore>,
    may_end_at: Instant,
    /// The earlier rounds that may still have requests in flight.
    earlier: Vec<Arc<Semaphore>>,
}

impl Places {
    pub(super) fn new(per_round: usize, total_max: usize) -> Self {
        let current = Arc::new(Semaphore::new(per_round));
        Self { per_round, total_max, current, may_end_at: Instant::now() + ROUND_MIN, earlier: Vec::new() }
    }

    pub(super) fn try_take(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.current).try_acquire_owned().ok()
    }

    /// Waits for a place, which is freed on drop. Cancel safe.
    pub(super) async fn take(&mut self) -> OwnedSemaphorePermit {
        loop {
            tokio::select! {
                biased;
                () = sleep_until(self.may_end_at) => self.end_round(),
                place = Arc::clone(&self.current).acquire_owned() => return place.expect("it is never closed"),
            }
        }
    }

    /// Begins a new round, unless filling it could exceed `total_max`.
    fn end_round(&mut self) {
        let per_round = self.per_round;
        let taken = |round: &Arc<Semaphore>| per_round - round.available_permits();
        self.may_end_at = Instant::now() + ROUND_MIN;
        self.earlier.retain(|round| taken(round) > 0);
        if self.earlier.iter().chain([&self.current]).map(taken).sum::<usize>() + per_round <= self.total_max {
            self.earlier.push(std::mem::replace(&mut self.current, Arc::new(Semaphore::new(per_round))));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn old_requests_count_only_towards_the_total() {
        let begun = Instant::now();
        let (mut places, mut held) = (Places::new(2, 6), Vec::new());
        while held.len() < 6 {
            held.push(if let Some(place) = places.try_take() { place } else { places.take().await });
        }
        assert!(begun.elapsed() >= 2 * ROUND_MIN);
        assert!(tokio::time::timeout(3 * ROUND_MIN, places.take()).await.is_err());
        held.drain(..2);
        drop(places.take().await);
    }
}
