//! A replica's part in the [compaction](crate::types::compaction) of memory.

use std::time::Duration;

use crate::clock;
use crate::shard::Shard;
use crate::types::compaction::Compaction;

/// Visits of items between two readings of the clock.
const VISITS_PER_CHECK: usize = 512;

/// Goes on with a compaction for about `time`, on a thread that may block. Returns how long that kept others from the store;
/// `None` when the compaction has ended.
pub fn compact_memory(shard: &Shard, compaction: &mut Compaction, time: Duration) -> Option<Duration> {
    if shard.lifecycle.is_stopped() {
        return None;
    }
    // New readers queue behind a writer that waits, so this must not outwait a slow read.
    let Some(mut store) = shard.store.try_write_for(time) else { return Some(time) };
    let begun = clock::instant();
    while !compaction.step(VISITS_PER_CHECK, |compaction| store.compact_memory(compaction)) {
        if begun.elapsed() >= time {
            return Some(begun.elapsed());
        }
    }
    None
}
