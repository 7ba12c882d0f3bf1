//! Cursors for SCAN across several shards.
//!
//! The scan visits the slots in order, so a cursor encodes a slot and an offset within it. The offset is a position
//! (see `merged`), which depends only on the key. If the hash engine holds all keys, the offset is that engine's own
//! cursor, which is cheaper. Both kinds survive a migration, because the target loads a slot in the source's order and
//! then replays the same changes.
//!
//! A shard that cannot use a cursor's kind of offset restarts at the beginning of the slot.
//!
//! Lua's `tostring` preserves only 14 digits, so from feature level 6 on, clients get *short* cursors, which are below
//! 2^46. They start at 2^44, which the hash engine's own cursors would reach only with 2^30 keys in one slot. Nodes
//! exchange the long form.

use super::merged;
use super::walk::{ENGINE_CURSOR_BITS, POSITIONS};
use crate::command::context::ReadContext;
use crate::command::error::CommandError;
use crate::command::scan::{Options, parse_cursor};
use crate::level::Level;
use crate::storage::placement::{Position, slot_at};
use crate::storage::{EngineKind, Kind, ScanCursor, StorageResult};
use crate::types::slot::slot_of;
use crate::types::{SLOT_COUNT, Slot, SlotSet};

/// The position after all keys.
pub(super) const END: Position = 1 << ENGINE_CURSOR_BITS;
const SLOT_POSITIONS: Position = END / SLOT_COUNT as Position;
/// The tag of a cursor whose payload is a hash engine cursor, in a scan across shards.
const IN_HASH_ENGINE: u64 = POSITIONS + 1;
/// The short form of an even position is this base plus half the position.
const SHORT_POSITIONS: u64 = END / 2;
/// The short form of a hash engine cursor is this base plus the cursor.
const SHORT_HASH: u64 = END / 4;

/// Rounds a position down to one that a client's cursor can encode. Keys with the same result belong to the same step.
pub(crate) fn step_start(position: Position, level: Level) -> Position {
    if level >= Level::SCAN_CURSORS { position & !1 } else { position }
}

/// The point at which a scan resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Position(Position),
    Hash(ScanCursor),
}

impl Place {
    pub(crate) fn before(slot: Slot) -> Self {
        Self::Position(beginning_of(slot))
    }

    /// Decodes a long or short cursor. Returns `None` if it belongs to another kind of scan.
    pub(crate) fn of(cursor: u64) -> Option<Self> {
        match cursor >> ENGINE_CURSOR_BITS {
            POSITIONS => Some(Self::Position(cursor % END)),
            IN_HASH_ENGINE => Some(Self::Hash(ScanCursor(cursor % END))),
            0 if cursor >= SHORT_POSITIONS => Some(Self::Position((cursor - SHORT_POSITIONS) * 2)),
            0 if cursor >= SHORT_HASH => Some(Self::Hash(ScanCursor(cursor - SHORT_HASH))),
            _ => None,
        }
    }

    /// Returns the long cursor, which is never 0.
    pub(crate) fn cursor(self) -> u64 {
        match self {
            Self::Position(position) => POSITIONS << ENGINE_CURSOR_BITS | position,
            Self::Hash(cursor) => IN_HASH_ENGINE << ENGINE_CURSOR_BITS | cursor.0,
        }
    }

    /// Returns the cursor to send to a client: the short form if there is one at this feature level.
    pub(crate) fn client_cursor(self, level: Level) -> u64 {
        match self {
            _ if level < Level::SCAN_CURSORS => self.cursor(),
            Self::Position(position) if position.is_multiple_of(2) => SHORT_POSITIONS + position / 2,
            Self::Hash(ScanCursor(cursor)) if cursor < SHORT_HASH => SHORT_HASH + cursor,
            _ => self.cursor(),
        }
    }

    pub(crate) fn slot(self) -> Slot {
        match self {
            Self::Position(position) => slot_at(position),
            Self::Hash(cursor) => EngineKind::Hash.slot_of_cursor(cursor),
        }
    }

    /// Returns the first place at or after this one that lies in `slots`.
    pub(crate) fn within(self, slots: &SlotSet) -> Option<Self> {
        let slot = (self.slot().0..SLOT_COUNT).map(Slot).find(|&slot| slots.contains(slot))?;
        Some(if slot == self.slot() { self } else { Self::before(slot) })
    }
}

fn beginning_of(slot: Slot) -> Position {
    Position::from(slot.0) * SLOT_POSITIONS
}

/// Visits about `count` keys in `scope` from the cursor on. Returns where to resume, or `None` at the scope's end.
pub(super) fn step(
    ctx: &ReadContext<'_>,
    scope: &SlotSet,
    (cursor, count): (u64, usize),
    visit: &mut dyn FnMut(&[u8], Kind),
) -> StorageResult<Option<Place>> {
    let from = Place::of(cursor).unwrap_or(Place::Position(0)).within(scope);
    let (Some(from), Some(last)) = (from, scope.iter().last()) else { return Ok(None) };
    let mut visit = |key: &[u8], kind| {
        let slot = slot_of(key);
        if scope.contains(slot) {
            visit(key, kind);
        }
        slot <= last
    };
    let mut engines = ctx.store.engines_of(ctx.db);
    let next = if let (Some((EngineKind::Hash, engine)), None) = (engines.next(), engines.next()) {
        let cursor = if let Place::Hash(cursor) = from { cursor } else { EngineKind::Hash.cursor_at(from.slot()) };
        let next = engine.scan(ctx.db, cursor, count, ctx.now, &mut visit)?;
        (next != ScanCursor::START).then_some(Place::Hash(next))
    } else {
        let start = if let Place::Position(position) = from { position } else { beginning_of(from.slot()) };
        let span = start..beginning_of(last) + SLOT_POSITIONS;
        merged::step(ctx, span, count, &mut |key, kind| _ = visit(key, kind))?.map(Place::Position)
    };
    Ok(next.and_then(|next| next.within(scope)))
}

/// A parsed SCAN request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// Where the step starts. `None` if the number is not a valid cursor, which ends the scan.
    pub(crate) from: Option<Place>,
    pub(crate) count: usize,
    /// This is the first step and the pattern has a literal prefix, so an ordered engine may finish in one step.
    pub(crate) may_use_prefix: bool,
}

impl Step {
    /// Parses the arguments of SCAN, with the same errors as a shard. For an engine's own cursor, or one from
    /// `prefix_walk`, `from` is the first position.
    pub(crate) fn parse(args: &[&[u8]]) -> Result<Self, CommandError> {
        let cursor = parse_cursor(args[1], Level::REDIS_8)?.0;
        let options = Options::of_scan(args, Level::REDIS_8)?;
        let from = Place::of(cursor).or((cursor >> ENGINE_CURSOR_BITS < POSITIONS).then_some(Place::Position(0)));
        Ok(Self { from, count: options.count, may_use_prefix: cursor == 0 && !options.prefix.is_empty() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(cursor: u64) -> Option<Place> {
        Step::parse(&[b"SCAN", cursor.to_string().as_bytes()]).unwrap().from
    }

    #[test]
    fn a_cursor_keeps_its_place() {
        for place in [Place::Position((5000 << 32) + 78), Place::Hash(ScanCursor(7 << 14 | 5000))] {
            assert_eq!((from(place.cursor()), place.slot()), (Some(place), Slot(5000)));
            assert_eq!(from(place.client_cursor(Level::SCAN_CURSORS)), Some(place));
        }
    }

    #[test]
    fn engine_cursors_restart_and_invalid_cursors_end_the_scan() {
        assert_eq!([0, 7 << 14 | 5000, END + 9].map(from), [Some(Place::Position(0)); 3]);
        assert_eq!([5 * END, u64::MAX].map(from), [None; 2]);
    }
}
