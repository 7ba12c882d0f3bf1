//! Stops work without lasting effects before values from the disk exhaust the process's memory.
//!
//! The work's memory is measured, not estimated, so this covers every command. A logged write must never run here,
//! because replicas have different amounts of free memory.

use std::cell::Cell;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::resp::ReplyBuffer;
use crate::runtime::purge_allocator;
use crate::stats::machine;
use crate::storage::rows::within_memory;
use crate::storage::store::Store;

pub(in crate::shard) const NO_MEMORY_TO_READ: &str =
    "OOM the command would read more of a value on disk than the server's free memory holds; read the value in parts";
pub(in crate::shard) const NO_MEMORY_TO_WRITE: &str = "OOM a command would copy or take more of a value on disk than \
    the server's free memory holds; it was not executed, nor were the commands that were sent with it; work on the \
    value in parts";

/// Lower bound on the assumed free memory, so that small work is never stopped.
const FREE_MIN_BYTES: u64 = 16 << 20;
/// The free memory is read again once the work has grown by its size divided by this.
const GROWTH_DIVISOR: u64 = 8;

pub(crate) static MEMORY_BYTES: LazyLock<u64> = LazyLock::new(machine::allowed_total);
/// The large allocations that running work has announced. Their pages may not be resident yet.
static ANNOUNCED_BYTES: AtomicU64 = AtomicU64::new(0);

/// The kind of work. Its value is the number of further copies for which there must be room.
#[derive(Clone, Copy)]
pub(in crate::shard) enum Work {
    /// A result is copied into the reply, and that may be forwarded.
    Read = 2,
    /// A stored value is copied into the overlay, a write batch, a memtable and so on.
    Write = 5,
}

#[derive(Clone, Copy)]
struct Account {
    work: Work,
    /// The thread's allocated bytes at the first check.
    before: Option<i64>,
    /// The most that the work has used at a check.
    peak_bytes: u64,
    /// The work may use this much without a look at the free memory.
    approved_bytes: u64,
    /// The work's part of `ANNOUNCED_BYTES`.
    announced_bytes: u64,
}

thread_local! {
    static ACCOUNT: Cell<Option<Account>> = const { Cell::new(None) };
}

struct Close;

impl Drop for Close {
    #[inline]
    fn drop(&mut self) {
        if let Some(Account { announced_bytes: bytes @ 1.., .. }) = ACCOUNT.take() {
            ANNOUNCED_BYTES.fetch_sub(bytes, Relaxed);
        }
    }
}

/// Runs `run`, and returns `None` if its reads were stopped for lack of memory. If calls nest, the outermost decides.
#[inline]
pub(in crate::shard) fn watch<T>(work: Work, run: impl FnOnce() -> T) -> Option<T> {
    if ACCOUNT.get().is_some() {
        return Some(run());
    }
    let approved_bytes = FREE_MIN_BYTES / work as u64;
    ACCOUNT.set(Some(Account { work, before: None, peak_bytes: 0, approved_bytes, announced_bytes: 0 }));
    let _close = Close;
    within_memory(has_room, run)
}

/// Returns whether the watched work may keep its memory, and allocate `upcoming_bytes` more.
pub(super) fn has_room(upcoming_bytes: usize) -> bool {
    let Some(mut account) = ACCOUNT.get() else { return true };
    let (now, upcoming_bytes) = (thread_allocated_bytes(), upcoming_bytes as u64);
    let used_bytes = (now - *account.before.get_or_insert(now)).max(0).cast_unsigned() + upcoming_bytes;
    account.peak_bytes = account.peak_bytes.max(used_bytes);
    let mut fits = used_bytes <= account.approved_bytes;
    if !fits {
        let of_others = ANNOUNCED_BYTES.fetch_add(upcoming_bytes, Relaxed) - account.announced_bytes;
        account.announced_bytes += upcoming_bytes;
        let is_free = || used_bytes * account.work as u64 <= machine::free_for_process().saturating_sub(of_others);
        // The allocator may still hold what earlier work has freed.
        fits = is_free() || {
            purge_allocator();
            is_free()
        };
        account.approved_bytes = if fits { used_bytes + used_bytes / GROWTH_DIVISOR } else { 0 };
    }
    ACCOUNT.set(Some(account));
    fits
}

/// Returns the most memory that the watched work has used so far.
pub(super) fn peak_bytes() -> u64 {
    ACCOUNT.get().map_or(0, |account| account.peak_bytes)
}

/// Bounds the replies to logged commands. A trial does not see the writes in flight, which may make a string long.
#[inline]
pub(in crate::shard) fn limit_replies(store: &Store, replies: &mut ReplyBuffer) {
    if store.has_files() {
        replies.limit_further((*MEMORY_BYTES / 2) as usize);
    }
}

/// Returns the bytes that this thread has allocated, minus those that it has freed.
fn thread_allocated_bytes() -> i64 {
    let allocated = tikv_jemalloc_ctl::thread::allocatedp::read().map_or(0, |counter| counter.get());
    let freed = tikv_jemalloc_ctl::thread::deallocatedp::read().map_or(0, |counter| counter.get());
    allocated.wrapping_sub(freed).cast_signed()
}
