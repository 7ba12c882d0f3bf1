//! Seeded randomness.
//!
//! tokio randomises the order in which it wakes waiters and polls `select!` branches. It seeds this from std's
//! `RandomState`, which calls the weak symbol `getrandom`. This module overrides that symbol, so that on a simulation's
//! thread the bytes derive from the seed.
#![expect(unsafe_code, reason = "a symbol of the C library is defined here, with the C library's signature")]

use std::cell::Cell;

use crate::types::rng::Rng;

thread_local! {
    static STATE: Cell<Option<Rng>> = const { Cell::new(None) };
}

pub(super) fn seed(seed: u64) {
    STATE.set(Some(Rng::new(seed)));
}

/// Returns the next random number, or `None` if the thread is not seeded.
pub(super) fn draw() -> Option<u64> {
    let mut state = STATE.get()?;
    let drawn = state.next_u64();
    STATE.set(Some(state));
    Some(drawn)
}

/// `high` is exclusive.
pub(super) fn between(low: u64, high: u64) -> u64 {
    low + draw().expect("only simulations ask") % (high - low)
}

pub(super) fn one_in(odds: u64) -> bool {
    between(0, odds) == 0
}

/// Replaces the C library's `getrandom`.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    // SAFETY: the caller guarantees that `buffer` is valid for writes of `length` bytes.
    let buffer = unsafe { std::slice::from_raw_parts_mut(buffer, length) };
    match STATE.try_with(Cell::get) {
        Ok(Some(_)) => {
            for chunk in buffer.chunks_mut(8) {
                let drawn = draw().unwrap_or_default().to_le_bytes();
                chunk.copy_from_slice(&drawn[..chunk.len()]);
            }
        }
        _ => {
            let read =
                std::fs::File::open("/dev/urandom").and_then(|mut file| std::io::Read::read_exact(&mut file, buffer));
            if read.is_err() {
                return -1;
            }
        }
    }
    length as isize
}
