//! Rejects a write that would exhaust the process's memory by copying or removing much of a large value on disk.
//!
//! Once logged, such a write would crash every replica, and again at each start. Its memory use depends on its
//! arguments and on the data. So the leader first runs a trial of it on a [view](Store::view), and rejects it if that
//! uses more than a fraction of the free memory.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

use tokio::sync::Semaphore;

use crate::clock;
use crate::command::events::EventFilter;
use crate::command::{CommandSpec, Flags, Handler, MultiKey, Shared, WriteContext, find, keys_of};
use crate::level::Level;
use crate::limits::FEW_ELEMENTS_MAX;
use crate::resp::{Protocol, ReplyBuffer};
use crate::runtime::{block_in_place, purge_allocator};
use crate::shard::log_entry::{Record, Records};
use crate::shard::queue::command_batch::Op;
use crate::shard::{CommandBatch, Shard, Write};
use crate::stats::machine;
use crate::storage::Address;
use crate::storage::rows::{Stop, interruptible};
use crate::storage::store::Store;
use crate::types::rng::Rng;
use crate::types::{Db, UnixMs};

const NO_MEMORY: &str = "OOM a command would copy or take more of a value on disk than the server's free memory holds; \
                         it was not executed, nor were the commands that were sent with it; work on the value in parts";

/// A value below the process's memory divided by this is assumed to fit, even if it consists of tiny elements.
const SMALL_DIVISOR: u64 = 64;
/// A trial stops once it has allocated the free memory divided by this. Writing the rows can take four times more.
const READ_DIVISOR: u64 = 6;
/// Assumed number of in-memory copies of the data that a write stores (overlay, write batch, memtable and so on).
const COPIES: u64 = 4;
const SAMPLED_ELEMENTS: usize = 16;
/// Lower bound on the assumed free memory, so that a tiny write is always admitted, like those that need no trial.
const FREE_MIN_BYTES: u64 = 16 << 20;
const PURGED_MIN_BYTES: i64 = 4 << 20;

pub(super) static MEMORY_BYTES: LazyLock<u64> = LazyLock::new(machine::allowed_total);
/// Each trial assumes that all free memory is available to it, so only one runs at a time.
static TRIALS: Semaphore = Semaphore::const_new(1);

#[inline]
pub(crate) fn needs_trial(shard: &Shard, batch: &CommandBatch) -> bool {
    let is_candidate =
        |op: &Op| matches!(op, Op::Write { spec } if spec.may_hold_many_elements() || spec.trims_range());
    shard.keyspaces.has_row_engines() && batch.ops.iter().any(is_candidate) && may_outgrow_memory(shard, batch)
}

fn may_outgrow_memory(shard: &Shard, batch: &CommandBatch) -> bool {
    let holds = |test: &dyn Fn(&Store) -> bool| shard.replica_unless_busy().is_none_or(|store| test(&store));
    // `is_unforeseen` is set once a command moves a large value or changes its consumer groups. The store then no
    // longer shows what the later commands of the batch will find.
    let (mut records, mut args, mut is_unforeseen) = (Records::over(&batch.log), Vec::new(), false);
    while let Some((spec, db)) = next_write(&mut records, &mut args) {
        let write = (spec, db, &args[..]);
        let is_large = |store: &Store| row_bytes(store, write) > *MEMORY_BYTES / SMALL_DIVISOR;
        let is_bounded = |store: &Store| match spec.trims_range() {
            true => store.trims_in_bounded_memory(Address::new(db, args[1])),
            false => is_caught_up(store, write),
        };
        if (spec.trims_range() || spec.holds_many_elements(&args))
            && (is_unforeseen || holds(&|store| !is_bounded(store) && is_large(store)))
        {
            return true;
        }
        is_unforeseen |= (spec.moves_value() || spec.manages_consumer_groups()) && holds(&is_large);
    }
    false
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

/// Runs a trial of the batch, and returns an error if it does not fit into memory. Leader only.
pub(in crate::shard) async fn refusal(shard: &Shard, batch: &CommandBatch) -> Option<&'static str> {
    let (_permit, store) = shard.wait_for_read_with(Some(&TRIALS)).await?;
    let view = store.view().ok();
    drop(store);
    block_in_place(|| {
        PEAK_BYTES.set(thread_allocated_bytes());
        let fits = catch_unwind(AssertUnwindSafe(|| view.is_none_or(|view| fits(shard, batch, view))));
        if PEAK_BYTES.get() - thread_allocated_bytes() > PURGED_MIN_BYTES {
            // Return the trial's memory to the system now, so that it counts as free again.
            purge_allocator();
        }
        // Admit a batch that panicked: the state machine has its own panic handling.
        matches!(fits, Ok(false)).then_some(NO_MEMORY)
    })
}

thread_local! {
    static ALLOCATED_MAX_BYTES: Cell<i64> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<i64> = const { Cell::new(0) };
}

/// Returns the bytes that this thread has allocated, minus those that it has freed.
fn thread_allocated_bytes() -> i64 {
    let allocated = tikv_jemalloc_ctl::thread::allocatedp::read().map_or(0, |counter| counter.get());
    let freed = tikv_jemalloc_ctl::thread::deallocatedp::read().map_or(0, |counter| counter.get());
    allocated.wrapping_sub(freed).cast_signed()
}

/// Like `thread_allocated_bytes`, but also updates `PEAK_BYTES`.
fn allocated_bytes() -> i64 {
    let bytes = thread_allocated_bytes();
    PEAK_BYTES.set(PEAK_BYTES.get().max(bytes));
    bytes
}

fn fits(shard: &Shard, batch: &CommandBatch, mut view: Store) -> bool {
    let (free_bytes, before) = (machine::free_for_process().max(FREE_MIN_BYTES), thread_allocated_bytes());
    ALLOCATED_MAX_BYTES.set(before + (free_bytes / READ_DIVISOR).cast_signed());
    let shared = Shared { events: EventFilter::OFF, ..shard.shared() };
    let (now, mut rng, mut replies) = (shard.time.of_read(clock::now()), Rng::new(0), ReplyBuffer::default());
    let (mut records, mut args) = (Records::over(&batch.log), Vec::new());
    while let Some((spec, db)) = next_write(&mut records, &mut args) {
        let (Handler::Write(handler), false) = (spec.handler, spec.flags.has(Flags::SCRIPT)) else { continue };
        let mut context = WriteContext::new(&mut view, db, now, Level::in_force(), &shared, &mut rng);
        let must_stop = Stop::When(|| allocated_bytes() > ALLOCATED_MAX_BYTES.get());
        if interruptible(must_stop, || handler(&mut context, &args, &mut replies.reply(Protocol::Resp2))).is_none() {
            return false;
        }
    }
    allocated_bytes() - before <= (free_bytes / COPIES).cast_signed()
}

/// Returns an error if cross-engine commands do not fit into memory. They are executed on whole copies of their values.
pub(in crate::shard) fn refusal_across_engines(shard: &Shard, batch: &CommandBatch) -> Option<&'static str> {
    let (store, steps) = (shard.replica(), batch.alone()?);
    let bytes: u64 = steps.iter().map(|step| row_bytes(&store, (step.spec, step.db, &step.borrowed()))).sum();
    (bytes > *MEMORY_BYTES / SMALL_DIVISOR && bytes * COPIES > machine::free_for_process()).then_some(NO_MEMORY)
}
