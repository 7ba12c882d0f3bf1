//! Runs reads that block on the disk without holding the store's lock.
//!
//! A prefetch cannot predict everything that a command will read. So a read outside scripts and MULTI is interrupted
//! once it has accessed the disk, and restarts on its own thread, on a [view](Store::view): a snapshot of the row
//! engines. Later calls of that command usually start on a view, until one needs no disk access.
//!
//! A view does not include the hash engine. A read that may need its keys runs on the view only to warm the caches, and
//! then again under the lock.

use std::cell::Cell;
use std::ops::Deref;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::RwLockReadGuard;
use tokio::sync::Semaphore;

use super::prefetch::DISK_READ_MIN_NS;
use super::serve::read_within_memory;
use crate::clock::Tick;
use crate::command::{CommandOutcome, CommandSpec, Flags, ReadContext, keys_of, table};
use crate::disk;
use crate::resp::Reply;
use crate::runtime::block_in_place;
use crate::shard::{Mailbox, Read, Shard};
use crate::stats::counters::Tally;
use crate::storage::EngineKind;
use crate::storage::rows::{Stop, interruptible};
use crate::storage::store::Store;

/// Limits the views that cold reads use. Each needs a thread, and a copy of the rows that are not in the files yet.
pub(in crate::shard) static VIEWS: Semaphore = Semaphore::const_new(32);

/// A read's outcome, end time and duration in nanoseconds.
type Served = (CommandOutcome, Tick, u64);

/// A bit set of the commands whose last execution accessed the disk, indexed by position in the command table.
#[derive(Default)]
pub(super) struct ColdCommands([AtomicU64; 16]);

impl ColdCommands {
    fn bit(&self, spec: &CommandSpec) -> (&AtomicU64, u64) {
        let index = table::index_of(spec);
        (&self.0[index / 64 % self.0.len()], 1 << (index % 64))
    }

    fn has(&self, spec: &CommandSpec) -> bool {
        let (word, bit) = self.bit(spec);
        word.load(Relaxed) & bit != 0
    }

    fn set(&self, spec: &CommandSpec, is_cold: bool) {
        let (word, bit) = self.bit(spec);
        _ = if is_cold { word.fetch_or(bit, Relaxed) } else { word.fetch_and(!bit, Relaxed) };
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    /// Under the lock, but interrupted if it needs the disk.
    First,
    OnView,
    /// Under the lock, however long that takes.
    Last,
}

pub(super) enum Source<'s> {
    Locked(RwLockReadGuard<'s, Store>),
    View(Box<Store>),
}

impl Deref for Source<'_> {
    type Target = Store;

    #[inline]
    fn deref(&self) -> &Store {
        match self {
            Self::Locked(store) => store,
            Self::View(store) => store,
        }
    }
}

impl Attempt {
    /// Replaces the lock with a view if the read is to run on one. If corrupt files prevent that, the read keeps the
    /// lock and reports the error.
    #[inline]
    pub(super) fn source<'s>(&mut self, store: RwLockReadGuard<'s, Store>) -> Source<'s> {
        if *self == Self::OnView {
            match store.view() {
                Ok(view) => return Source::View(Box::new(view)),
                Err(_) => *self = Self::Last,
            }
        }
        Source::Locked(store)
    }

    /// Executes a read, or returns how to retry it. An attempt that must be retried leaves no reply and is not counted.
    #[inline]
    pub(super) fn serve(
        self,
        shard: &Shard,
        (read, context): (&Read<'_>, &ReadContext<'_>),
        reply: &mut Reply<'_>,
        (tally, mailbox): (&mut Tally, &Mailbox),
    ) -> Result<Served, Self> {
        match self {
            Self::First => serve_unless_cold(shard, (read, context), reply, (tally, mailbox)).ok_or(Self::OnView),
            Self::OnView => block_in_place(|| serve_on_view(shard, (read, context), reply, (tally, mailbox))),
            Self::Last => Ok(shard.serve_read(read, context, reply, tally, mailbox)),
        }
    }
}

thread_local! {
    static LAST_CHECK: Cell<Option<Tick>> = const { Cell::new(None) };
}

fn has_waited_for_disk() -> bool {
    let now = Tick::now();
    LAST_CHECK.replace(Some(now)).is_some_and(|last| now.nanos_since(last) >= DISK_READ_MIN_NS)
        && disk::thread_has_read()
}

/// Like [`Shard::serve_read`], but returns `None` if the read needs, or probably needs, the disk and must be retried.
#[inline(always)]
pub(crate) fn serve_unless_cold(
    shard: &Shard,
    (read, context): (&Read<'_>, &ReadContext<'_>),
    reply: &mut Reply<'_>,
    (tally, mailbox): (&mut Tally, &Mailbox),
) -> Option<Served> {
    // A script is never interrupted, because it would still publish its `keymiss` events.
    if !context.store.has_files() || read.spec.flags.has(Flags::SCRIPT) {
        return Some(shard.serve_read(read, context, reply, tally, mailbox));
    }
    serve_from_files(shard, (read, context), reply, (tally, mailbox))
}

#[inline(never)]
fn serve_from_files(
    shard: &Shard,
    (read, context): (&Read<'_>, &ReadContext<'_>),
    reply: &mut Reply<'_>,
    (tally, mailbox): (&mut Tally, &Mailbox),
) -> Option<Served> {
    let (reads, start) = (&shard.reads, reply.len());
    // Go straight to a view if this command needed the disk last time. That is a guess, so only if a view is free.
    if reads.prefetches_rows()
        && reads.cold.has(read.spec)
        && VIEWS.available_permits() > 0
        && has_only_rows(context, read)
    {
        return None;
    }
    LAST_CHECK.set(None);
    let served =
        interruptible(Stop::When(has_waited_for_disk), || shard.serve_read(read, context, reply, tally, mailbox));
    if served.is_none() {
        reply.truncate(start);
        reads.credit.fill();
        reads.cold.set(read.spec, true);
    }
    served
}

fn serve_on_view(
    shard: &Shard,
    (read, context): (&Read<'_>, &ReadContext<'_>),
    reply: &mut Reply<'_>,
    (tally, mailbox): (&mut Tally, &Mailbox),
) -> Result<Served, Attempt> {
    let (disk_reads, start) = (disk::thread_reads(), reply.len());
    let served = if has_only_rows(context, read) {
        Ok(shard.serve_read(read, context, reply, tally, mailbox))
    } else {
        drop(read_within_memory(context.store, reply, |reply| {
            shard.execute_read_quietly(read.spec, context, read.args, reply, (&mut Tally::default(), &mut Vec::new()))
        }));
        reply.truncate(start);
        Err(Attempt::Last)
    };
    shard.reads.cold.set(read.spec, disk::thread_reads() != disk_reads);
    served
}

/// Returns whether the read cannot access any key in the hash engine.
fn has_only_rows(&ReadContext { store, db, .. }: &ReadContext<'_>, &Read { spec, args, .. }: &Read<'_>) -> bool {
    let keys = keys_of(spec, args).unwrap_or_default();
    if keys.is_empty() || spec.reaches_undeclared_keys() {
        let is_refused_elsewhere = spec.is_key_range() && store.placement().change().is_none();
        return is_refused_elsewhere || store.engines_of(db).all(|(kind, _)| kind != EngineKind::Hash);
    }
    keys.iter().all(|&(at, _)| !store.is_in_memory(db, args[at]))
}
