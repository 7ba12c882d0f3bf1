//! Remembers whether each script has stayed within the slots of its declared keys.
//!
//! This history determines whether a call goes straight to the transaction driver, and which later commands of a
//! pipeline must wait for the call. The table is per process and has a fixed size, so one script may evict another,
//! which then counts as new.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::invocation::Invocation;
use crate::types::slot::hashed_part;

const TABLE_ENTRIES: usize = 1 << 14;
/// A table entry has `STAYS`, `LEAVES` or `VARIES` in its lowest two bits. The other bits hold the [`HabitKey`].
const STAYS: u64 = 1;
const LEAVES: u64 = 2;
/// The last call stayed in its slots, but an earlier one did not.
const VARIES: u64 = 3;
const STATE: u64 = STAYS | LEAVES;

static TABLE: [AtomicU64; TABLE_ENTRIES] = [const { AtomicU64::new(0) }; TABLE_ENTRIES];

/// Predicts whether a call will stay within the slots of its declared keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Habit {
    /// There is no history, or the last call stayed in its slots but an earlier one did not.
    New,
    /// All recorded calls have stayed in their slots, or this call is not undoable.
    Stays,
    /// The last call left its slots, or this call declares no keys but may access some.
    Leaves,
}

impl Habit {
    /// Returns the prediction for an undoable call with these declared keys.
    pub(crate) fn of_call(invocation: &Invocation<'_>, keys: &[&[u8]]) -> Self {
        HabitKey::new(invocation, keys).habit()
    }
}

/// Identifies a script or function in the table. Calls whose first key has a hash tag are tracked separately.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HabitKey(u64);

impl HabitKey {
    pub(crate) fn new(invocation: &Invocation<'_>, keys: &[&[u8]]) -> Self {
        const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
        let has_tag = keys.first().is_some_and(|key| hashed_part(key).len() < key.len());
        let digest = u64::from_le_bytes(std::array::from_fn(|at| invocation.source[at]));
        let variant = ((invocation.function as u64) << 1) | u64::from(has_tag);
        Self((digest ^ variant.wrapping_mul(SPREAD)) & !STATE)
    }

    fn place(self) -> &'static AtomicU64 {
        &TABLE[(self.0 >> (u64::BITS - TABLE_ENTRIES.ilog2())) as usize]
    }

    fn habit(self) -> Habit {
        match self.place().load(Relaxed) ^ self.0 {
            STAYS => Habit::Stays,
            LEAVES => Habit::Leaves,
            _ => Habit::New,
        }
    }

    /// Records whether a call left its slots.
    pub(crate) fn note(self, has_left: bool) {
        let known = self.place().load(Relaxed) ^ self.0;
        let state = match known {
            _ if has_left => LEAVES,
            LEAVES | VARIES => VARIES,
            _ => STAYS,
        };
        // Skip a redundant store, which would invalidate the cache line on other cores.
        if state != known {
            self.place().store(self.0 | state, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_with_a_hash_tag_have_a_habit_of_their_own() {
        let invocation = Invocation { is_undoable: true, source: [7; 32], ..Invocation::default() };
        let habit = |key: &[u8]| Habit::of_call(&invocation, &[key]);
        assert_eq!(habit(b"a"), Habit::New);
        HabitKey::new(&invocation, &[b"b"]).note(false);
        assert_eq!(habit(b"a"), Habit::Stays);
        HabitKey::new(&invocation, &[b"b"]).note(true);
        assert_eq!((habit(b"a"), habit(b"{a}b")), (Habit::Leaves, Habit::New));
        HabitKey::new(&invocation, &[b"b"]).note(false);
        assert_eq!(habit(b"a"), Habit::New);
    }
}
