//! The microseconds of a script's TIME.
//!
//! Commands run at whole milliseconds. But scripts use TIME as a unique, rising value, such as a member of a rate limiter's sorted
//! set. So the writing scripts of one millisecond are numbered. The low 16 bits of a seed carry the first number.

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use super::Queue;
use crate::types::UnixMs;

#[derive(Default)]
pub(super) struct Microseconds {
    /// The first that is not reserved. Only the proposer uses it.
    next: AtomicI64,
    /// That of the last script that may have written.
    latest: AtomicI64,
}

/// 0 if `now` is later, or was set back.
fn offset(micros: &AtomicI64, now: UnixMs) -> u64 {
    u16::try_from(micros.load(Relaxed).saturating_sub(now.0.saturating_mul(1000))).map_or(0, u64::from)
}

fn store(micros: &AtomicI64, now: UnixMs, offset: u64) {
    micros.store(now.0.saturating_mul(1000).saturating_add_unsigned(offset), Relaxed);
}

impl Queue {
    /// Reserves a microsecond for each of some commands, and returns their seed.
    pub(crate) fn reserve_microseconds(&self, now: UnixMs, seed: u64, count: usize) -> u64 {
        let first = offset(&self.microseconds.next, now);
        store(&self.microseconds.next, now, first + count as u64);
        seed & !0xffff | first
    }

    /// The microseconds of the script whose seed is that one plus its position.
    pub(crate) fn microseconds_of_write(&self, now: UnixMs, seed: u64) -> u64 {
        store(&self.microseconds.latest, now, seed & 0xffff);
        seed & 0xffff
    }

    /// Those of a script that only reads. It is not earlier than a write that it sees.
    pub(crate) fn microseconds_of_read(&self, now: UnixMs) -> u64 {
        offset(&self.microseconds.latest, now)
    }
}
