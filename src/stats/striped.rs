//! A counter that many threads add to without contending for one cache line.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

/// Threads beyond this number share stripes.
pub(super) const STRIPES: usize = 16;

#[inline]
pub(super) fn own_stripe() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static THREAD: usize = THREADS.fetch_add(1, Relaxed);
    }
    THREAD.with(|thread| thread % STRIPES)
}

/// Aligned to two cache lines, because CPUs fetch them in pairs.
#[derive(Default)]
#[repr(align(128))]
struct Stripe(AtomicU64);

/// A counter that is incremented often and read rarely.
#[derive(Default)]
pub(crate) struct StripedCounter(Box<[Stripe; STRIPES]>);

impl StripedCounter {
    #[inline]
    pub(crate) fn add(&self, amount: u64) {
        self.0[own_stripe()].0.fetch_add(amount, Relaxed);
    }

    pub(crate) fn sum(&self) -> u64 {
        self.0.iter().fold(0, |sum, stripe| sum.wrapping_add(stripe.0.load(Relaxed)))
    }

    pub(crate) fn reset(&self) {
        self.0.iter().for_each(|stripe| stripe.0.store(0, Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_threads_than_stripes_are_all_counted_and_reset() {
        let counter = StripedCounter::default();
        std::thread::scope(|scope| {
            for _ in 0..2 * STRIPES {
                scope.spawn(|| (0..100).for_each(|_| counter.add(3)));
            }
        });
        assert_eq!(counter.sum(), 2 * STRIPES as u64 * 300);
        assert!(counter.0.iter().filter(|stripe| stripe.0.load(Relaxed) > 0).count() > 1);
        counter.reset();
        assert_eq!(counter.sum(), 0);
    }
}
