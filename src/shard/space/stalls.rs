//! Write stalls: waits for the LSM engine's flushes and compactions.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clock;
use crate::runtime::block_in_place;
use crate::shard::Shard;
use crate::storage::rows::BEHIND_POLL;

/// A wait of at least this length is reported. Shorter waits are normal backpressure during a bulk load.
const LONG_WAIT: Duration = Duration::from_secs(2);
/// How long a long wait is still reported after it ends.
const REPORT_LASTS: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Stalls(Mutex<Waits>);

#[derive(Default)]
struct Waits {
    total: Duration,
    /// The latest long wait: when it was last observed, and its duration at that point.
    long: Option<(Instant, Duration)>,
}

impl Stalls {
    pub(crate) fn total(&self) -> Duration {
        self.0.lock().total
    }

    /// Returns the duration of a long wait that is in progress or ended recently.
    pub(crate) fn recent_long_wait(&self) -> Option<Duration> {
        self.0.lock().long.filter(|(at, _)| at.elapsed() < REPORT_LASTS).map(|(_, wait)| wait)
    }
}

/// Delays the next entry while an engine is behind. Reads continue meanwhile. Does not wait on a full disk, where the
/// engine may never catch up.
pub(in crate::shard) fn wait_for_compactions(shard: &Shard) {
    let must_wait = || shard.replica().is_behind() && !shard.space.is_full() && !shard.lifecycle.is_stopped();
    if !must_wait() {
        return;
    }
    let (begun, before) = (clock::instant(), shard.space.stalls.total());
    block_in_place(|| {
        while must_wait() {
            std::thread::sleep(BEHIND_POLL);
            let (mut waits, wait) = (shard.space.stalls.0.lock(), begun.elapsed());
            waits.total = before + wait;
            waits.long = (wait >= LONG_WAIT).then_some((begun + wait, wait)).or(waits.long);
        }
    });
}
