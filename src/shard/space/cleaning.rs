//! Runs the cleaner of a replica's value log.

use crate::shard::Shard;
use crate::stats::planted::Bug;
use crate::storage::StorageResult;
use crate::storage::rows::Cleaning;

/// Runs until a round ends or waits, and returns whether to continue at once. Blocks on I/O.
pub(crate) fn clean_values(shard: &Shard) -> StorageResult<bool> {
    let Some(cleaner) = shard.replica_unless_busy().and_then(|store| store.value_cleaner()) else { return Ok(false) };
    while !shard.lifecycle.is_stopped() {
        match cleaner.step(shard.counters.planted.has(Bug::FreeValuesEarly))? {
            Cleaning::Continues => {}
            outcome => return Ok(outcome == Cleaning::HasMore),
        }
    }
    Ok(false)
}
