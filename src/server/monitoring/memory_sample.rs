//! The last memory sample of INFO and MEMORY, which spares frequent callers a new one.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::memory;
use crate::clock;

/// A sample is reused for at most this long.
const SAMPLE_MAX_AGE: Duration = Duration::from_millis(100);
/// A sample is outdated once the counted bytes have changed by the used memory divided by this.
const SAMPLE_DRIFT_DIVISOR: u64 = 4096;

/// The figures of the allocator and the kernel, which cost more than the rest of INFO.
#[derive(Clone, Copy)]
pub(in crate::server) struct Sample {
    pub(in crate::server) allocator: memory::AllocatorUsage,
    pub(in crate::server) resident: u64,
    taken_at: Instant,
    /// The sum of the sizes that the server counts itself: data, connection buffers and queued commands.
    counted_bytes: u64,
}

impl Sample {
    fn is_current(&self, now: Instant, counted_bytes: u64) -> bool {
        now.saturating_duration_since(self.taken_at) < SAMPLE_MAX_AGE
            && counted_bytes.abs_diff(self.counted_bytes) <= self.allocator.allocated / SAMPLE_DRIFT_DIVISOR
    }
}

/// The sample that reports in quick succession share.
#[derive(Default)]
pub(in crate::server) struct LastSample(Mutex<Option<Sample>>);

impl LastSample {
    /// Makes the next report take a new sample.
    pub(in crate::server) fn forget(&self) {
        *self.0.lock() = None;
    }

    /// Returns the last sample, or a new one if that is outdated.
    pub(in crate::server) fn current(
        &self,
        counted_bytes: u64,
        allocator: impl FnOnce() -> memory::AllocatorUsage,
    ) -> Sample {
        let now = clock::instant();
        let last = self.0.lock().filter(|last| last.is_current(now, counted_bytes));
        last.unwrap_or_else(|| {
            let (allocator, resident) = (allocator(), memory::resident_set());
            *self.0.lock().insert(Sample { allocator, resident, taken_at: now, counted_bytes })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_ends_with_time_or_with_a_change_of_size() {
        let allocator = memory::AllocatorUsage { allocated: 10 * SAMPLE_DRIFT_DIVISOR, ..Default::default() };
        let sample = Sample { allocator, resident: 0, taken_at: clock::instant(), counted_bytes: 500 };
        for (age_ms, counted_bytes, expected) in
            [(0, 500, true), (99, 510, true), (99, 490, true), (100, 500, false), (0, 511, false), (0, 489, false)]
        {
            let now = sample.taken_at + Duration::from_millis(age_ms);
            assert_eq!(sample.is_current(now, counted_bytes), expected, "{age_ms} {counted_bytes}");
        }
    }
}
