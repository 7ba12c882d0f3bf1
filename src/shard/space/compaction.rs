//! Runs a memory [compaction](crate::types::compaction) on a replica's store.

use std::time::Duration;

use crate::clock;
use crate::shard::Shard;
use crate::types::compaction::Compaction;

/// The number of items visited between two clock checks.
const VISITS_PER_CHECK: usize = 512;

/// Continues a compaction for about `time`, on a thread that may block. Returns how long other users of the store were
/// blocked, or `None` once the compaction has ended or the shard has stopped.
pub(crate) fn compact_memory(shard: &Shard, compaction: &mut Compaction, time: Duration) -> Option<Duration> {
    if shard.lifecycle.is_stopped() {
        return None;
    }
    // New readers queue behind a waiting writer, so use a timeout rather than wait for a slow read.
    let Some(mut store) = shard.store.try_write_for(time) else { return Some(time) };
    let begun = clock::instant();
    while !compaction.step(VISITS_PER_CHECK, |compaction| store.compact_memory(compaction)) {
        if begun.elapsed() >= time {
            return Some(begun.elapsed());
        }
    }
    None
}
