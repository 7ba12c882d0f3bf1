//! Rejects a write that would exhaust the process's memory by copying or removing much of a large value on disk.
//!
//! Once logged, such a write would crash every replica, and again at each start. Its memory use depends on its
//! arguments and on the data. A command declares what it may hold ([`Holds`]), and a key's rows give the value's size.
//! If the two allow a large amount, the leader first runs a trial of the write on a [view](Store::view).

use std::panic::{AssertUnwindSafe, catch_unwind};

use tokio::sync::Semaphore;

use super::free_memory::{self, MEMORY_BYTES, NO_MEMORY_TO_WRITE, Work};
use crate::clock;
use crate::command::{CommandSpec, Flags, Growth, Holds, MultiKey, find, keys_of};
use crate::level::Level;
use crate::limits::FEW_ELEMENTS_MAX;
use crate::resp::{Protocol, ReplyBuffer};
use crate::runtime::block_in_place;
use crate::script::{Invocation, Source};
use crate::shard::log_entry::{Encoder, Record, Records};
use crate::shard::queue::command_batch::{Op, Step};
use crate::shard::write::cross_engine::ScratchRun;
use crate::shard::{CommandBatch, Shard, Write};
use crate::stats::machine;
use crate::storage::Address;
use crate::storage::store::Store;
use crate::types::{Db, UnixMs};

/// A value below the process's memory divided by this is assumed to fit, even if it consists of tiny elements.
const SMALL_DIVISOR: u64 = 64;
/// Assumed number of in-memory copies of a value that moves between engines.
const COPIES: u64 = 4;
const SAMPLED_ELEMENTS: usize = 16;

/// Each trial assumes that all free memory is available to it, so only one runs at a time.
static TRIALS: Semaphore = Semaphore::const_new(1);

#[inline]
pub(crate) fn needs_trial(shard: &Shard, batch: &CommandBatch) -> bool {
    let is_candidate = |op: &Op| match op {
        // A SET with options is heavy, so a batch of plain SETs is not decoded.
        Op::Write { spec } if matches!(spec.holds, Holds::StringWithGet) => batch.heavy() > 0,
        Op::Write { spec } => !matches!(spec.holds, Holds::Arguments),
        _ => false,
    };
    shard.keyspaces.has_row_engines() && batch.ops.iter().any(is_candidate) && may_outgrow_memory(shard, &batch.log)
}

fn may_outgrow_memory(shard: &Shard, log: &[u8]) -> bool {
    let holds = |test: &dyn Fn(&Store) -> bool| shard.replica_unless_busy().is_none_or(|store| test(&store));
    let small_bytes = *MEMORY_BYTES / SMALL_DIVISOR;
    // `is_unforeseen` is set once a command makes or moves a large value, or changes its consumer groups. The store
    // then no longer shows what the later commands of the batch will find.
    let (mut records, mut args, mut is_unforeseen) = (Records::over(log), Vec::new(), false);
    while let Some((spec, db)) = next_write(&mut records, &mut args) {
        let write = (spec, db, &args[..]);
        let is_large = |store: &Store| row_bytes(store, write) > small_bytes;
        let is_bounded = |store: &Store| match spec.holds {
            Holds::Range => store.trims_in_bounded_memory(Address::new(db, args[1])),
            _ => is_caught_up(store, write),
        };
        if may_hold_values(write)
            && (is_unforeseen || stores_by_pattern(write) || holds(&|store| !is_bounded(store) && is_large(store)))
        {
            return true;
        }
        is_unforeseen |= (matches!(spec.growth, Growth::Offset(_)) && spec.growth.bytes(&args) > small_bytes)
            || ((spec.moves_value() || spec.manages_consumer_groups()) && holds(&is_large));
    }
    false
}

fn may_hold_values((spec, _, args): Write<'_>) -> bool {
    let Holds::Script = spec.holds else { return spec.holds.is_unbounded(args) };
    Invocation::split(args).is_some_and(|(invocation, request)| {
        Source::find(&invocation.source).is_some_and(|source| source.usage().may_build_values(&request[2..]))
    })
}

/// Returns whether a write reads keys that patterns name, whose sizes are unknown.
fn stores_by_pattern((spec, _, args): Write<'_>) -> bool {
    spec.flags.has(Flags::READS_BY_PATTERN) && args[2..].iter().any(|arg| arg.contains(&b'*'))
}

/// Returns whether this is a consumer group read with few entries to deliver. Consumers often poll without COUNT.
fn is_caught_up(store: &Store, (spec, db, args): Write<'_>) -> bool {
    if spec.multi_key != MultiKey::ReadStreams {
        return false;
    }
    let keys = keys_of(spec, args).unwrap_or_default();
    let takes_pending = args.iter().any(|arg| arg.eq_ignore_ascii_case(b"CLAIM"))
        || args.iter().rev().take(keys.len()).any(|id| *id != b">");
    let has_few = |key| -> Option<bool> {
        let stream = store.engine(db, key).stream(Address::new(db, key), UnixMs(i64::MIN)).ok()??;
        let (head, (_, group)) = (stream.head(), stream.group(args[2]).ok()??);
        let unread = if group.last >= head.last { 0 } else { head.added.saturating_sub(group.entries_read?) };
        Some(unread + if takes_pending { group.pending } else { 0 } <= FEW_ELEMENTS_MAX)
    };
    keys.iter().all(|&(at, _)| has_few(args[at]) == Some(true))
}

/// Returns the next command in a batch's log records, skipping unknown ones and those with the wrong arity.
fn next_write<'a>(records: &mut Records<'a>, args: &mut Vec<&'a [u8]>) -> Option<(&'static CommandSpec, Db)> {
    loop {
        if let Record::Command { db } = records.next(args).ok()??
            && let Some(spec) = find(args.first()?).filter(|spec| spec.arity.accepts(args.len()))
        {
            return Some((spec, db));
        }
    }
}

/// Estimates the total size of a command's values in disk engines.
fn row_bytes(store: &Store, (spec, db, args): Write<'_>) -> u64 {
    let keys = keys_of(spec, args).unwrap_or_default();
    let on_disk = keys.iter().map(|&(at, _)| Address::new(db, args[at])).filter(|at| !store.is_in_memory(db, at.key));
    let bytes = |at: Address<'_>| store.engine(db, at.key).memory_usage(at, SAMPLED_ELEMENTS, UnixMs(i64::MIN)).ok()?;
    on_disk.filter_map(bytes).sum::<usize>() as u64
}

/// Runs a trial of a batch's log records, and returns an error if they do not fit into memory. Leader only.
pub(in crate::shard) async fn refusal(shard: &Shard, log: &[u8]) -> Option<&'static str> {
    let (_permit, store) = shard.wait_for_read_with(Some(&TRIALS)).await?;
    let view = store.view().ok();
    drop(store);
    let view = view?;
    let trial = AssertUnwindSafe(|| free_memory::watch(Work::Write, || fits(shard, log, view)));
    // Admit a batch that panicked: the state machine has its own panic handling.
    matches!(block_in_place(|| catch_unwind(trial)), Ok(None | Some(false))).then_some(NO_MEMORY_TO_WRITE)
}

/// Like `needs_trial` followed by `refusal`, for the commands that a transaction across shards prepares.
pub(in crate::shard) async fn refusal_of_commands(
    shard: &Shard,
    commands: &[(Db, &[Vec<u8>])],
) -> Option<&'static str> {
    let (mut log, mut borrowed) = (Vec::new(), Vec::new());
    for &(db, args) in commands {
        borrowed.clear();
        borrowed.extend(args.iter().map(Vec::as_slice));
        // Until the first write that may hold a value, only those matter that can make a key large.
        let matters = |spec: &CommandSpec| {
            spec.holds.is_unbounded(&borrowed) || spec.moves_value() || matches!(spec.growth, Growth::Offset(_))
        };
        if find(&args[0]).is_some_and(|spec| spec.is_write() && (!log.is_empty() || matters(spec))) {
            Encoder(&mut log).command(db, &borrowed);
        }
    }
    if may_outgrow_memory(shard, &log) { Box::pin(refusal(shard, &log)).await } else { None }
}

fn fits(shard: &Shard, log: &[u8], mut view: Store) -> bool {
    // The store has the level of its last entry, or none yet.
    view.set_row_level(Level::in_force());
    let (now, mut replies) = (shard.time.of_read(clock::now()), ReplyBuffer::default());
    let (mut records, mut args) = (Records::over(log), Vec::new());
    while free_memory::has_room(0) {
        let Some((spec, db)) = next_write(&mut records, &mut args) else { return true };
        let step = Step { spec, db, args: args.iter().map(|arg| arg.to_vec()).collect() };
        // If the memory was the cause of an error, the caller learns that from `watch`.
        if ScratchRun::new(shard, &mut view, now).run_steps(0, &[step], false, replies.reply(Protocol::Resp2)).is_err()
        {
            return true;
        }
    }
    false
}

/// Returns an error if cross-engine commands do not fit into memory. They are executed on whole copies of their values.
pub(in crate::shard) fn refusal_across_engines(shard: &Shard, batch: &CommandBatch) -> Option<&'static str> {
    let (store, steps) = (shard.replica(), batch.alone()?);
    let bytes: u64 = steps.iter().map(|step| row_bytes(&store, (step.spec, step.db, &step.borrowed()))).sum();
    (bytes > *MEMORY_BYTES / SMALL_DIVISOR && bytes * COPIES > machine::free_for_process())
        .then_some(NO_MEMORY_TO_WRITE)
}
