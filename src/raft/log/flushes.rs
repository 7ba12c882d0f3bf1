//! Records when a group's recent appends completed, to distinguish a slow local disk from slow followers.

use std::collections::VecDeque;
use std::time::Instant;

use parking_lot::Mutex;

use crate::limits::FLUSH_TIMES_KEPT;

#[derive(Default)]
pub(super) struct Flushes(Mutex<VecDeque<(u64, Instant)>>);

impl Flushes {
    /// Records that the entries up to `last` are now as durable as the policy requires, or have failed.
    pub(super) fn note(&self, last: u64) {
        let mut flushes = self.0.lock();
        // The log may have been truncated since the earlier appends.
        flushes.retain(|&(index, _)| index < last);
        if flushes.len() == FLUSH_TIMES_KEPT {
            flushes.pop_front();
        }
        flushes.push_back((last, Instant::now()));
    }

    /// Returns when a recent entry was flushed, or `None` if it has not been flushed yet.
    pub(super) fn moment_of(&self, index: u64) -> Option<Instant> {
        self.0.lock().iter().find(|&&(last, _)| last >= index).map(|&(_, moment)| moment)
    }
}
