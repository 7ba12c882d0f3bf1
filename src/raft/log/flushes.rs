//! The moments at which a group's last appends were done. They tell a slow disk from slow followers.

use std::collections::VecDeque;
use std::time::Instant;

use parking_lot::Mutex;

use crate::limits::FLUSH_TIMES_KEPT;

/// The last index of each append with its moment, oldest first.
#[derive(Default)]
pub(super) struct Flushes(Mutex<VecDeque<(u64, Instant)>>);

impl Flushes {
    /// The entries up to an index are as durable now as the policy asks.
    pub(super) fn note(&self, last: u64) {
        let mut flushes = self.0.lock();
        // The log may have been cut since.
        flushes.retain(|&(index, _)| index < last);
        if flushes.len() == FLUSH_TIMES_KEPT {
            flushes.pop_front();
        }
        flushes.push_back((last, Instant::now()));
    }

    /// The moment for a recent entry, if it has come.
    pub(super) fn moment_of(&self, index: u64) -> Option<Instant> {
        self.0.lock().iter().find(|&&(last, _)| last >= index).map(|&(_, moment)| moment)
    }
}
