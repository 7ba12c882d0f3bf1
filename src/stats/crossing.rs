//! Estimates the share of a node's recent requests that use several slots, and so would cross shards if there were
//! many.
//!
//! A *turn* is the requests that a connection handles at once. Turns are sampled whole, and fewer as the load rises.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::codec::{Decode, Encode};

/// Sampling thins out under load: one turn in `1 + recent turns / TURNS_PER_SKIP` is sampled.
const TURNS_PER_SKIP: f64 = 2048.0;
/// With fewer recent requests than this, no share is reported, because it would not be representative.
const REQUESTS_MIN: u64 = 10;

/// Recent requests with keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Requests {
    pub(crate) all: u64,
    /// The requests that use several slots, or belong to a transaction or an ordered pipeline that does.
    pub(crate) crossing: u64,
}

impl Requests {
    /// Returns the share of cross-slot requests over several nodes, or `None` if there were too few requests.
    pub(crate) fn crossing_share(nodes: impl Iterator<Item = Self>) -> Option<f64> {
        let (all, crossing) = nodes.fold((0, 0), |sum, node| (sum.0 + node.all, sum.1 + node.crossing));
        (all >= REQUESTS_MIN).then(|| crossing as f64 / all as f64)
    }
}

#[derive(Default)]
struct Sums {
    turns: f64,
    all: f64,
    crossing: f64,
    decayed_at: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct CrossingStats {
    sums: Mutex<Sums>,
    /// The turns that are skipped for each sample, on average.
    skipped: AtomicU64,
}

impl CrossingStats {
    /// Decides by a random number whether to sample a turn. If so, returns how many turns the sample stands for.
    #[inline]
    pub(crate) fn draw(&self, random: u32) -> Option<u64> {
        let weight = self.skipped.load(Relaxed) + 1;
        (u64::from(random) * weight <= u64::from(u32::MAX)).then_some(weight)
    }

    pub(crate) fn add(&self, weight: u64, requests: Requests) {
        let sums = &mut *self.sums.lock();
        sums.turns += weight as f64;
        sums.all += (weight * requests.all) as f64;
        sums.crossing += (weight * requests.crossing) as f64;
        self.skipped.store((sums.turns / TURNS_PER_SKIP) as u64, Relaxed);
    }

    /// Returns the request counts, decayed exponentially with `half_life`.
    pub(crate) fn recent(&self, now: Instant, half_life: Duration) -> Requests {
        let Sums { turns, all, crossing, decayed_at } = &mut *self.sums.lock();
        let passed = decayed_at.replace(now).map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        let left = 0.5_f64.powf(passed.div_duration_f64(half_life));
        (*turns, *all, *crossing) = (*turns * left, *all * left, *crossing * left);
        self.skipped.store((*turns / TURNS_PER_SKIP) as u64, Relaxed);
        Requests { all: *all as u64, crossing: *crossing as u64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;
    use crate::types::rng::Rng;

    #[test]
    fn few_samples_of_many_turns_give_their_share_until_they_are_forgotten() {
        let (stats, mut rng, start, mut samples) = (CrossingStats::default(), Rng::new(1), clock::instant(), 0);
        let share_at = |seconds| {
            let recent = stats.recent(start + Duration::from_secs(seconds), Duration::from_secs(60));
            Requests::crossing_share([recent].into_iter())
        };
        assert_eq!(share_at(0), None);
        for turn in 0..1_000_000 {
            if let Some(weight) = stats.draw(rng.next_u64() as u32) {
                stats.add(weight, Requests { all: 1, crossing: u64::from(turn % 4 == 0) });
                samples += 1;
            }
        }
        assert!(samples < 20_000, "{samples}");
        assert!(share_at(600).is_some_and(|share| (0.22..0.28).contains(&share)));
        assert_eq!(share_at(1200), None);
    }
}
