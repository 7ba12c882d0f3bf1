//! Estimates how much of the values on disk a batch of writes would hold in memory, without running it.
//!
//! A command declares what it may hold ([`Holds`]), and a key's rows give the value's size.

use super::free_memory::MEMORY_BYTES;
use crate::command::{CommandSpec, Flags, Growth, Holds, MultiKey, find, keys_of};
use crate::limits::FEW_ELEMENTS_MAX;
use crate::script::{Invocation, Source};
use crate::shard::log_entry::{Record, Records};
use crate::shard::queue::command_batch::Op;
use crate::shard::{CommandBatch, Shard, Write};
use crate::storage::Address;
use crate::storage::store::Store;
use crate::types::{Db, UnixMs};

/// Values below the process's memory divided by this are assumed to fit, even if they consist of tiny elements.
const SMALL_DIVISOR: u64 = 64;
/// A write that holds less than the process's memory divided by this reserves nothing. Those of 10,000 clients fit.
const TINY_DIVISOR: u64 = 1 << 16;
/// A write at an offset up to this is not worth a lookup of its key's size.
const GROWTH_IGNORED_BYTES: u64 = 64 << 10;
const SAMPLED_ELEMENTS: usize = 16;

pub(super) fn small_bytes() -> u64 {
    *MEMORY_BYTES / SMALL_DIVISOR
}

fn is_tiny(bytes: u64) -> bool {
    bytes <= *MEMORY_BYTES / TINY_DIVISOR
}

#[derive(Clone, Copy, Default)]
pub(super) struct Forecast {
    /// An estimate of the stored values that the commands hold, or `u64::MAX` if their size is unknown.
    pub(super) held_bytes: u64,
    /// A command makes or moves a large value, or changes its consumer groups. Until it is applied, the store does not
    /// show what later commands will find.
    pub(super) enlarges: bool,
}

/// Returns whether a batch must pass `large_values::admit` before it is logged.
#[inline]
pub(crate) fn needs_memory_check(shard: &Shard, batch: &CommandBatch) -> bool {
    let is_candidate = |op: &Op| match op {
        // A SET with options is heavy, so a batch of plain SETs is not decoded.
        Op::Write { spec } if matches!(spec.holds, Holds::StringWithGet) => batch.heavy() > 0,
        Op::Write { spec } => !matches!(spec.holds, Holds::Arguments) || may_enlarge(spec),
        _ => false,
    };
    shard.keyspaces.has_row_engines() && batch.ops.iter().any(is_candidate) && {
        let Forecast { held_bytes, enlarges } = forecast(shard, &batch.log);
        !is_tiny(held_bytes) || enlarges
    }
}

/// Returns whether the command of a blocked client would take so much that it must pass `large_values::admit`.
pub(in crate::shard) fn takes_much(store: &Store, batch: &CommandBatch) -> bool {
    let mut args = Vec::new();
    let write = next_write(&mut Records::over(&batch.log), &mut args);
    write.is_some_and(|(spec, db)| !is_tiny(taken_bytes(store, (spec, db, &args))))
}

pub(super) fn may_enlarge(spec: &CommandSpec) -> bool {
    matches!(spec.growth, Growth::Offset(_))
        || spec.transfers_value()
        || spec.is_swap()
        || spec.manages_consumer_groups()
}

fn forecast(shard: &Shard, log: &[u8]) -> Forecast {
    let measure = |bytes: &dyn Fn(&Store) -> u64| shard.replica_unless_busy().map_or(u64::MAX, |store| bytes(&store));
    // Read before the store, so that a write that is applied in between shows in one of the two.
    let is_store_behind = shard.space.enlargements.are_in_flight();
    // An entry keeps all its rows in memory, so `held_bytes` is a sum. `unseen_bytes` is the largest value that earlier
    // commands have made or moved.
    let (mut records, mut args, mut held_bytes, mut unseen_bytes) = (Records::over(log), Vec::new(), 0u64, 0);
    while let Some((spec, db)) = next_write(&mut records, &mut args) {
        let write = (spec, db, &args[..]);
        held_bytes = held_bytes.saturating_add(match held_values(write) {
            Held::Nothing => 0,
            Held::Unknown if measure(&|store| u64::from(!is_in_memory(store, write))) == 0 => 0,
            Held::OwnKeys { copies } if !is_store_behind => {
                measure(&|store| taken_bytes(store, write)).saturating_add(unseen_bytes).saturating_mul(copies)
            }
            Held::OwnKeys { .. } if measure(&|store| keys_on_disk(store, write).count() as u64) == 0 => 0,
            Held::OwnKeys { .. } | Held::Unknown => u64::MAX,
        });
        unseen_bytes = unseen_bytes.max(match spec.growth {
            Growth::Offset(_) => match spec.growth.bytes(&args) {
                0..=GROWTH_IGNORED_BYTES => 0,
                end => end.min(measure(&|store| {
                    if store.is_in_memory(db, args[1]) { 0 } else { end.saturating_sub(row_bytes(store, write)) }
                })),
            },
            _ if spec.is_swap() => u64::MAX,
            _ if may_enlarge(spec) => measure(&|store| row_bytes(store, write)),
            _ => 0,
        });
    }
    Forecast { held_bytes, enlarges: unseen_bytes > small_bytes() }
}

/// Like `forecast`, but waits for a store that is busy or behind. That is far cheaper than a trial.
pub(super) async fn settled_forecast(shard: &Shard, log: &[u8]) -> Forecast {
    let first = forecast(shard, log);
    if first.held_bytes < u64::MAX {
        return first;
    }
    shard.space.enlargements.wait_until_applied().await;
    drop(shard.wait_for_read().await);
    forecast(shard, log)
}

/// The stored values of which a write may hold more than one element.
enum Held {
    Nothing,
    /// So many times the values of its keys. A script can store a copy in each of them.
    OwnKeys {
        copies: u64,
    },
    /// Values whose size cannot be looked up beforehand.
    Unknown,
}

fn held_values(write @ (spec, _, args): Write<'_>) -> Held {
    if !matches!(spec.holds, Holds::Script) {
        return match spec.holds.elements(args) {
            0 | 1 => Held::Nothing,
            _ if stores_by_pattern(write) => Held::Unknown,
            _ => Held::OwnKeys { copies: 1 },
        };
    }
    let source = Invocation::split(args).and_then(|(invocation, request)| {
        Source::find(&invocation.source).filter(|source| source.usage().may_build_values(&request[2..]))
    });
    match source {
        None => Held::Nothing,
        Some(source) if source.keeps_to_declared_keys() && !source.usage().extends_strings => {
            Held::OwnKeys { copies: keys_of(spec, args).map_or(1, |keys| keys.len() as u64) }
        }
        Some(_) => Held::Unknown,
    }
}

/// Returns whether a write reads keys that patterns name, whose sizes are unknown.
fn stores_by_pattern((spec, _, args): Write<'_>) -> bool {
    spec.flags.has(Flags::READS_BY_PATTERN) && args[2..].iter().any(|arg| arg.contains(&b'*'))
}

/// Estimates how much of its keys' values on disk a write holds.
fn taken_bytes(store: &Store, write @ (spec, db, args): Write<'_>) -> u64 {
    if matches!(spec.holds, Holds::Range) && store.trims_in_bounded_memory(Address::new(db, args[1])) {
        return 0;
    }
    let count = spec.holds.elements(args);
    let of_key = |at: Address<'_>| match count.min(deliverable(store, write, at).unwrap_or(u64::MAX)) {
        0 | 1 => 0,
        count @ ..=FEW_ELEMENTS_MAX => store.bytes_of_elements(at, count, SAMPLED_ELEMENTS.min(count as usize)),
        _ => value_bytes(store, at),
    };
    keys_on_disk(store, write).map(of_key).sum()
}

/// Returns how many entries of a stream a consumer group read can deliver. Consumers often poll without COUNT.
fn deliverable(store: &Store, (spec, _, args): Write<'_>, at: Address<'_>) -> Option<u64> {
    if spec.multi_key != MultiKey::ReadStreams {
        return None;
    }
    let takes_pending = args.iter().any(|arg| arg.eq_ignore_ascii_case(b"CLAIM"))
        || args.iter().rev().take(keys_of(spec, args).unwrap_or_default().len()).any(|id| *id != b">");
    let stream = store.engine(at.db, at.key).stream(at, UnixMs(i64::MIN)).ok()??;
    let (head, (_, group)) = (stream.head(), stream.group(args[2]).ok()??);
    let unread = if group.last >= head.last { 0 } else { head.added.saturating_sub(group.entries_read?) };
    Some(unread + if takes_pending { group.pending } else { 0 })
}

/// Returns the next command in a batch's log records, skipping unknown ones and those with the wrong arity.
pub(super) fn next_write<'a>(
    records: &mut Records<'a>,
    args: &mut Vec<&'a [u8]>,
) -> Option<(&'static CommandSpec, Db)> {
    loop {
        if let Record::Command { db } = records.next(args).ok()??
            && let Some(spec) = find(args.first()?).filter(|spec| spec.arity.accepts(args.len()))
        {
            return Some((spec, db));
        }
    }
}

/// Returns whether a script declares keys, and all are in memory. It cannot use a second engine.
fn is_in_memory(store: &Store, (spec, db, args): Write<'_>) -> bool {
    let keys = keys_of(spec, args).unwrap_or_default();
    matches!(spec.holds, Holds::Script)
        && !keys.is_empty()
        && keys.iter().all(|&(at, _)| store.is_in_memory(db, args[at]))
}

fn keys_on_disk<'a>(store: &'a Store, (spec, db, args): Write<'a>) -> impl Iterator<Item = Address<'a>> {
    let keys = keys_of(spec, args).unwrap_or_default().into_iter().map(move |(at, _)| Address::new(db, args[at]));
    keys.filter(|at| !store.is_in_memory(at.db, at.key))
}

fn value_bytes(store: &Store, at: Address<'_>) -> u64 {
    store.engine(at.db, at.key).memory_usage(at, SAMPLED_ELEMENTS, UnixMs(i64::MIN)).ok().flatten().unwrap_or(0) as u64
}

/// Estimates the total size of a command's values in disk engines.
pub(super) fn row_bytes(store: &Store, write: Write<'_>) -> u64 {
    keys_on_disk(store, write).map(|at| value_bytes(store, at)).sum()
}
