//! Rejects a write that would exhaust the process's memory by copying or removing much of a large value on disk.
//!
//! Once logged, such a write would crash every replica, and again at each start. Its memory use depends on its
//! arguments and on the data. If the `forecast` allows a large amount, or the size is unknown, the leader first runs a
//! trial of the write on a [view](Store::view). Many clients' writes share a log entry, so each also reserves its amount
//! until it is applied.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tokio::sync::SemaphorePermit;

use super::forecast::{Forecast, may_enlarge, next_write, row_bytes, settled_forecast, small_bytes};
use super::free_memory::{self, NO_MEMORY_TO_WRITE, Work};
use super::in_flight::Enlargement;
use crate::clock;
use crate::command::{CommandSpec, find};
use crate::resp::{Protocol, ReplyBuffer};
use crate::runtime::block_in_place;
use crate::shard::log_entry::{Encoder, Records};
use crate::shard::queue::command_batch::Step;
use crate::shard::write::cross_engine::ScratchRun;
use crate::shard::{CommandBatch, Shard};
use crate::stats::machine;
use crate::storage::store::Store;
use crate::types::Db;

/// Assumed number of in-memory copies of a value that moves between engines.
const COPIES: u64 = 4;

const SCRIPT_STOPPED: &str = "ERR a script was killed or exceeded its time limit; it was not executed, nor were the \
    commands that were sent with it";

pub(in crate::shard) type Permits<'s> = (Option<SemaphorePermit<'s>>, Option<Enlargement<'s>>);

/// Returns an error if a batch's log records do not fit into memory. Keep the permits until they are applied. Leader
/// only.
pub(in crate::shard) async fn admit<'s>(shard: &'s Shard, log: &[u8]) -> Result<Permits<'s>, &'static str> {
    let (space, Forecast { held_bytes, enlarges }) = (&shard.space, settled_forecast(shard, log).await);
    // The turn must come before the reservation, for which the turn's holder may be waiting.
    let mut turn = if enlarges { Some(space.trial.lock().await) } else { None };
    // An estimate is often far too high. So a write whose estimate finds no room is measured instead of waiting.
    let mut reserved = if held_bytes <= small_bytes() { space.reservations.try_reserve(held_bytes) } else { None };
    if reserved.is_none() {
        if turn.is_none() {
            turn = Some(space.trial.lock().await);
        }
        let measured_bytes = measure_in_trial(shard, log).await?;
        reserved = space.reservations.reserve(measured_bytes).await;
    }
    let enlargement = if enlarges { space.enlargements.begin().await } else { None };
    drop(turn);
    Ok((reserved, enlargement))
}

/// Returns the memory that the log records take. The caller must hold `Space::trial`.
async fn measure_in_trial(shard: &Shard, log: &[u8]) -> Result<u64, &'static str> {
    shard.space.enlargements.wait_until_applied().await;
    let Some(view) = shard.wait_for_read().await.and_then(|store| store.view().ok()) else { return Ok(0) };
    let measure = || try_on(view, shard, log).map_or_else(|| Ok(free_memory::peak_bytes()), Err);
    let trial = AssertUnwindSafe(|| free_memory::watch(Work::Write, measure).unwrap_or(Err(NO_MEMORY_TO_WRITE)));
    // Admit a batch that panicked: the state machine has its own panic handling.
    block_in_place(|| catch_unwind(trial)).unwrap_or(Ok(0))
}

/// Like `admit`, for the commands that a transaction across shards prepares.
pub(in crate::shard) async fn refusal_of_commands(
    shard: &Shard,
    commands: &[(Db, &[Vec<u8>])],
) -> Option<&'static str> {
    let (mut log, mut borrowed) = (Vec::new(), Vec::new());
    for &(db, args) in commands {
        borrowed.clear();
        borrowed.extend(args.iter().map(Vec::as_slice));
        // Until the first write that may hold a value, only those matter that can make a key large.
        let matters = |spec: &CommandSpec| spec.holds.elements(&borrowed) > 1 || may_enlarge(spec);
        if find(&args[0]).is_some_and(|spec| spec.is_write() && (!log.is_empty() || matters(spec))) {
            Encoder(&mut log).command(db, &borrowed);
        }
    }
    if Box::pin(settled_forecast(shard, &log)).await.held_bytes <= small_bytes() {
        return None;
    }
    let _turn = shard.space.trial.lock().await;
    Box::pin(measure_in_trial(shard, &log)).await.err()
}

/// Returns an error if the memory runs out, or if a script is killed or exceeds its CPU time.
fn try_on(mut view: Store, shard: &Shard, log: &[u8]) -> Option<&'static str> {
    let (now, mut replies) = (shard.time.of_read(clock::now()), ReplyBuffer::default());
    let (mut records, mut args) = (Records::over(log), Vec::new());
    while free_memory::has_room(0) {
        let (spec, db) = next_write(&mut records, &mut args)?;
        let step = Step { spec, db, args: args.iter().map(|arg| arg.to_vec()).collect() };
        // If the memory was the cause of an error, the caller learns that from `watch`.
        let run = ScratchRun::new(shard, &mut view, now);
        let (changes, _) = run.run_steps(0, &[step], false, replies.reply(Protocol::Resp2)).ok()?;
        if changes.interruption.is_some() {
            return Some(SCRIPT_STOPPED);
        }
    }
    Some(NO_MEMORY_TO_WRITE)
}

/// Returns an error if cross-engine commands do not fit into memory. They are executed on whole copies of their values.
pub(in crate::shard) fn refusal_across_engines(shard: &Shard, batch: &CommandBatch) -> Option<&'static str> {
    let (store, steps) = (shard.replica(), batch.alone()?);
    let bytes: u64 = steps.iter().map(|step| row_bytes(&store, (step.spec, step.db, &step.borrowed()))).sum();
    (bytes > small_bytes() && bytes * COPIES > machine::free_for_process()).then_some(NO_MEMORY_TO_WRITE)
}
