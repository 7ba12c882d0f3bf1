//! The microseconds that TIME returns in a script.
//!
//! Commands execute at whole milliseconds. But scripts use TIME as a unique, increasing value, for example as a member
//! of a rate limiter's sorted set. So the writing scripts within one millisecond are numbered. The low 16 bits of the
//! entry's seed carry the first number.

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use super::Queue;
use crate::types::UnixMs;

#[derive(Default)]
pub(super) struct Microseconds {
    /// The first unreserved Unix time in µs. Only the proposer uses it.
    next: AtomicI64,
    /// The Unix time in µs of the last script that may have written.
    latest: AtomicI64,
}

/// Returns `micros` as an offset from `now`, or 0 if that is negative or exceeds 16 bits (`now` was set back).
fn offset(micros: &AtomicI64, now: UnixMs) -> u64 {
    u16::try_from(micros.load(Relaxed).saturating_sub(now.0.saturating_mul(1000))).map_or(0, u64::from)
}

fn store(micros: &AtomicI64, now: UnixMs, offset: u64) {
    micros.store(now.0.saturating_mul(1000).saturating_add_unsigned(offset), Relaxed);
}

impl Queue {
    /// Reserves one microsecond for each of `count` commands. Returns `seed` with the first offset in its low 16 bits.
    pub(crate) fn reserve_microseconds(&self, now: UnixMs, seed: u64, count: usize) -> u64 {
        let first = offset(&self.microseconds.next, now);
        store(&self.microseconds.next, now, first + count as u64);
        seed & !0xffff | first
    }

    /// Returns the microsecond offset of a writing script. `seed` is the entry's seed plus the script's ordinal.
    pub(crate) fn microseconds_of_write(&self, now: UnixMs, seed: u64) -> u64 {
        store(&self.microseconds.latest, now, seed & 0xffff);
        seed & 0xffff
    }

    /// Returns the microsecond offset of a read-only script, which is no earlier than that of any write it sees.
    pub(crate) fn microseconds_of_read(&self, now: UnixMs) -> u64 {
        offset(&self.microseconds.latest, now)
    }
}
