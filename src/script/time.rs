//! The microseconds of a script's TIME.
//!
//! Commands run at whole milliseconds. But scripts use TIME as a unique, rising value, such as a member of a rate limiter's sorted
//! set. So the scripts of one millisecond are numbered.

use parking_lot::Mutex;

use crate::types::UnixMs;

/// The first microsecond that no script has had.
#[derive(Default)]
pub struct Microseconds(Mutex<i64>);

impl Microseconds {
    /// Reserves consecutive microseconds, and returns how far the first is after `now`. It starts over if the time was set back.
    pub fn reserve(&self, now: UnixMs, count: usize) -> u16 {
        let (mut next, start) = (self.0.lock(), now.0.saturating_mul(1000));
        let offset = u16::try_from(next.saturating_sub(start)).unwrap_or(0);
        *next = start.saturating_add(i64::from(offset) + count as i64);
        offset
    }
}
