//! Cursors of a SCAN over shards whose slots can migrate.
//!
//! The walk goes through all keys in the order of their positions: slot, then hash. A position belongs to the key alone, so a
//! cursor means the same on every shard and in every engine. The hash engine's own cursor does not: source and target may
//! remove expired keys in different orders, which leaves the others in different places.

use std::ops::Range;

use super::walk::{ENGINE_CURSOR_BITS, POSITIONS};
use crate::command::error::CommandError;
use crate::command::scan::{Options, parse_cursor};
use crate::storage::placement::Position;
use crate::types::{SLOT_COUNT, Slot, SlotSet};

/// The position behind all keys.
pub const END: Position = beginning_of(Slot(SLOT_COUNT - 1)) + SLOT_POSITIONS;
const SLOT_POSITIONS: Position = 1 << 32;

/// The first position of a slot.
pub const fn beginning_of(slot: Slot) -> Position {
    slot.0 as Position * SLOT_POSITIONS
}

/// The positions from the first of some slots to the last.
pub fn span_of(slots: &SlotSet) -> Range<Position> {
    let (first, last) = (slots.iter().next(), slots.iter().last());
    first.map_or(0, beginning_of)..last.map_or(0, |slot| beginning_of(slot) + SLOT_POSITIONS)
}

/// The cursor that goes on at a position.
pub fn cursor_at(position: Position) -> u64 {
    if position < END { POSITIONS << ENGINE_CURSOR_BITS | position } else { 0 }
}

/// The position at which a shard's answer says to go on.
pub fn next_position(cursor: u64) -> Position {
    if cursor == 0 { END } else { cursor % END }
}

/// A client's request for a step.
#[derive(Debug, PartialEq, Eq)]
pub struct Step {
    /// The position at which it begins.
    pub from: Position,
    /// About how many keys it visits.
    pub count: usize,
    /// It is the first step, and its pattern has a prefix. An engine that is ordered by key may answer the whole walk at once.
    pub may_use_prefix: bool,
}

impl Step {
    /// Reads the arguments of SCAN. A cursor of one engine, from a time when slots could not migrate, begins anew.
    ///
    /// # Errors
    /// Those that a shard would answer.
    pub fn parse(args: &[&[u8]]) -> Result<Self, CommandError> {
        let cursor = parse_cursor(args[1])?.0;
        let options = Options::of_scan(args)?;
        let from = match cursor >> ENGINE_CURSOR_BITS {
            ..POSITIONS => 0,
            POSITIONS => cursor % END,
            _ => END,
        };
        Ok(Self { from, count: options.count, may_use_prefix: cursor == 0 && !options.prefix.is_empty() })
    }
}

const _: () = assert!(END == 1 << ENGINE_CURSOR_BITS);

#[cfg(test)]
mod tests {
    use super::*;

    fn from(cursor: u64) -> Position {
        Step::parse(&[b"SCAN", cursor.to_string().as_bytes()]).unwrap().from
    }

    #[test]
    fn a_cursor_keeps_its_position() {
        for position in [0, 1, beginning_of(Slot(5000)) + 78, END - 1] {
            assert_eq!((from(cursor_at(position)), next_position(cursor_at(position))), (position, position));
        }
        assert_eq!((cursor_at(END), next_position(0)), (0, END));
    }

    #[test]
    fn a_cursor_of_one_engine_begins_anew_and_what_is_no_cursor_ends() {
        assert_eq!([0, 7 << 14 | 5000, END + 9, 4 * END, u64::MAX].map(from), [0, 0, 0, END, END]);
    }
}
