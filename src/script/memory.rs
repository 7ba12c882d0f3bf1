//! Limits the total memory of running scripts. Shards share one pool, and the transaction driver has another.
//!
//! Each call has a small allowance, and claims any further memory from a shared pool. If the pool has too little left,
//! the call waits until it has enough, or until the call can become the single *exclusive* call, which is limited only
//! by its own budget.
//!
//! The exclusive call never waits, so there is no deadlock. The limit only delays calls and never aborts one, so all
//! replicas get the same result.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::host::Abort;
use crate::limits::{SCRIPT_ALLOWANCE_BYTES, SCRIPT_POOL_BYTES, SCRIPT_POOL_FOR_READS_BYTES};
use crate::runtime::block_in_place;

/// Claims are rounded up to a multiple of this.
const UNIT_BYTES: usize = 1 << 20;
/// How often a waiting call polls its host to check whether it was killed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

static POOL: Pool = Pool::new();
/// A separate pool for calls that wait for shards. A script on a shard must never wait for such a call's memory.
static POOL_ACROSS_SHARDS: Pool = Pool::new();

pub(super) type Poll<'p> = &'p mut dyn FnMut() -> Result<(), Abort>;

/// A position in the wait queue: `(is not urgent, sequence number)`. Only the smallest may become exclusive.
type Ticket = (bool, u64);

struct Pool {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    used_bytes: usize,
    has_exclusive: bool,
    waiting: BTreeSet<Ticket>,
    tickets: u64,
}

impl Pool {
    const fn new() -> Self {
        let state = State { used_bytes: 0, has_exclusive: false, waiting: BTreeSet::new(), tickets: 0 };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }
}

/// The memory claimed by one call. Dropping the claim returns it to the pool.
pub(super) struct Claim {
    pool: &'static Pool,
    /// Set on a shard's write path and for compilations. The call may use more of the pool, and is queued before reads.
    is_urgent: bool,
    heap_bytes: Cell<usize>,
    /// The size of the largest buffer outside the Lua heap so far.
    buffer_bytes: Cell<usize>,
    pooled_bytes: Cell<usize>,
    is_exclusive: Cell<bool>,
    ticket: Cell<Option<Ticket>>,
}

impl Claim {
    pub(super) fn new(is_urgent: bool) -> Self {
        Self::on(&POOL, is_urgent)
    }

    fn on(pool: &'static Pool, is_urgent: bool) -> Self {
        let (heap_bytes, buffer_bytes, pooled_bytes, is_exclusive, ticket) = Default::default();
        Self { pool, is_urgent, heap_bytes, buffer_bytes, pooled_bytes, is_exclusive, ticket }
    }

    pub(super) fn across_shards() -> Self {
        Self::on(&POOL_ACROSS_SHARDS, false)
    }

    pub(super) fn is_exclusive(&self) -> bool {
        self.is_exclusive.get()
    }

    /// Blocks until the Lua heap may grow to `bytes`.
    pub(super) fn reserve_heap(&self, bytes: usize, poll: Poll<'_>) -> Result<(), Abort> {
        self.cover(&self.heap_bytes, bytes, poll)
    }

    /// Blocks until a buffer may grow to `bytes`.
    #[inline]
    pub(super) fn reserve_buffer(&self, bytes: usize, poll: Poll<'_>) -> Result<(), Abort> {
        self.cover(&self.buffer_bytes, bytes, poll)
    }

    #[inline]
    fn cover(&self, part: &Cell<usize>, bytes: usize, poll: Poll<'_>) -> Result<(), Abort> {
        if bytes <= part.get() {
            return Ok(());
        }
        part.set(bytes.next_multiple_of(UNIT_BYTES));
        let wanted_bytes = (self.heap_bytes.get() + self.buffer_bytes.get()).saturating_sub(SCRIPT_ALLOWANCE_BYTES);
        if self.is_exclusive() || wanted_bytes <= self.pooled_bytes.get() {
            Ok(())
        } else {
            self.wait(wanted_bytes, poll)
        }
    }

    #[cold]
    fn wait(&self, wanted_bytes: usize, poll: Poll<'_>) -> Result<(), Abort> {
        let mut state = self.pool.state.lock();
        state.tickets += 1;
        let ticket = (!self.is_urgent, state.tickets);
        state.waiting.insert(ticket);
        self.ticket.set(Some(ticket));
        while !self.take(&mut state, wanted_bytes) {
            block_in_place(|| self.pool.changed.wait_for(&mut state, POLL_INTERVAL));
            MutexGuard::unlocked(&mut state, &mut *poll)?;
        }
        self.leave_queue(&mut state);
        Ok(())
    }

    fn take(&self, state: &mut State, wanted_bytes: usize) -> bool {
        let of_others = state.used_bytes - self.pooled_bytes.get();
        if of_others + wanted_bytes <= if self.is_urgent { SCRIPT_POOL_BYTES } else { SCRIPT_POOL_FOR_READS_BYTES } {
            self.pooled_bytes.set(wanted_bytes);
        } else if !state.has_exclusive && state.waiting.first().copied() == self.ticket.get() {
            state.has_exclusive = true;
            self.is_exclusive.set(true);
            self.pooled_bytes.set(0);
        } else {
            return false;
        }
        state.used_bytes = of_others + self.pooled_bytes.get();
        true
    }

    fn leave_queue(&self, state: &mut State) {
        if let Some(ticket) = self.ticket.take() {
            state.waiting.remove(&ticket);
        }
        self.pool.changed.notify_all();
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.pooled_bytes.get() > 0 || self.is_exclusive() || self.ticket.get().is_some() {
            let mut state = self.pool.state.lock();
            state.used_bytes -= self.pooled_bytes.get();
            state.has_exclusive &= !self.is_exclusive();
            self.leave_queue(&mut state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE_BYTES: usize = 2 * SCRIPT_POOL_BYTES;

    /// Returns a claim on `bytes`, or `None` if it would have to wait.
    fn granted(pool: &'static Pool, is_urgent: bool, bytes: usize) -> Option<Claim> {
        let claim = Claim::on(pool, is_urgent);
        claim.reserve_heap(bytes, &mut || Err(Abort::Ended("it waits"))).is_ok().then_some(claim)
    }

    #[test]
    fn one_call_at_a_time_exceeds_the_pool_and_reads_leave_room_for_writes() {
        static POOL: Pool = Pool::new();
        let large = granted(&POOL, false, LARGE_BYTES).unwrap();
        assert!(granted(&POOL, true, LARGE_BYTES).is_none());
        let read = granted(&POOL, false, SCRIPT_POOL_FOR_READS_BYTES + SCRIPT_ALLOWANCE_BYTES).unwrap();
        assert!(granted(&POOL, false, SCRIPT_ALLOWANCE_BYTES + 1).is_none());
        assert!(granted(&POOL, false, SCRIPT_ALLOWANCE_BYTES).is_some());
        assert!(granted(&POOL, true, SCRIPT_POOL_BYTES - SCRIPT_POOL_FOR_READS_BYTES).is_some());
        drop((large, read));
        assert_eq!(POOL.state.lock().used_bytes, 0);
        assert!(granted(&POOL, false, LARGE_BYTES).is_some(), "calls that gave up have left the queue");
    }

    #[test]
    fn a_write_passes_the_reads_that_wait() {
        static POOL: Pool = Pool::new();
        let (large, order) = (granted(&POOL, false, LARGE_BYTES).unwrap(), Mutex::new(Vec::new()));
        std::thread::scope(|scope| {
            for (number, is_urgent) in [false, false, true].into_iter().enumerate() {
                let order = &order;
                scope.spawn(move || {
                    let claim = Claim::on(&POOL, is_urgent);
                    claim.reserve_heap(LARGE_BYTES, &mut || Ok(())).unwrap();
                    order.lock().push(number);
                });
                while POOL.state.lock().waiting.len() <= number {
                    std::thread::sleep(Duration::from_millis(1));
                }
            }
            drop(large);
        });
        assert_eq!(order.into_inner(), [2, 0, 1]);
    }
}
