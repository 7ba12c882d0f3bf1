//! The time and memory limits of a query. Each task on a shard, and each merge, has its own budget.

use std::cell::Cell;
use std::time::{Duration, Instant};

use super::error::{Result, SearchError, invalid};
use super::limits::Limits;
use crate::clock;

/// The maximum timeout, which `TIMEOUT 0` selects.
pub(crate) const TIME_MAX: Duration = Duration::from_secs(600);
const STEPS_PER_CHECK: usize = 1024;

pub(crate) struct Budget {
    pub(crate) deadline: Instant,
    steps: Cell<usize>,
    bytes: Cell<usize>,
    max_bytes: usize,
}

impl Budget {
    pub(crate) fn new(time: Duration) -> Self {
        Self::until(clock::instant() + time)
    }

    pub(crate) fn until(deadline: Instant) -> Self {
        Self { deadline, steps: Cell::new(0), bytes: Cell::new(0), max_bytes: Limits::current().memory_bytes }
    }

    /// Charges work, and checks the deadline every `STEPS_PER_CHECK` steps. A step is roughly one comparison.
    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get() + steps);
        if self.steps.get() < STEPS_PER_CHECK {
            return Ok(());
        }
        self.steps.set(0);
        if clock::instant() < self.deadline { Ok(()) } else { Err(SearchError::TimedOut) }
    }

    /// Charges memory, plus the work of filling it. Fails if the memory limit is exceeded.
    pub(super) fn keep(&self, bytes: usize) -> Result<()> {
        self.bytes.set(self.bytes.get() + bytes);
        if self.bytes.get() > self.max_bytes {
            return invalid(format!(
                "the query needs more than {} MiB of memory; see 'search-max-query-memory'",
                self.max_bytes >> 20
            ));
        }
        self.spend(1 + bytes / 64)
    }

    pub(super) fn release(&self, bytes: usize) {
        self.bytes.set(self.bytes.get().saturating_sub(bytes));
    }
}
