//! Cursors of a SCAN over several shards.
//!
//! The walk goes through the slots in order, so a cursor names a slot and a place in it. The place is a position (`merged`),
//! which belongs to the key alone. Where the hash engine has all keys it is that engine's own, which costs less. A migration
//! keeps both: the target loads a slot in the source's order, and then redoes the same changes.
//!
//! A shard that cannot use a cursor's kind of place restarts the slot.
//!
//! Lua's `tostring` keeps 14 digits, so from level 6 on clients get *short* cursors, which are below 2^46. They use numbers
//! that the hash engine reaches only with 2^30 keys in one slot. Nodes send each other the long form.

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

/// The position behind all keys.
pub(super) const END: Position = 1 << ENGINE_CURSOR_BITS;
const SLOT_POSITIONS: Position = END / SLOT_COUNT as Position;
/// What the upper bits of a cursor say where the lower ones are a cursor of the hash engine, in a walk by slots.
const IN_HASH_ENGINE: u64 = POSITIONS + 1;
/// A short cursor is this plus half of an even position.
const SHORT_POSITIONS: u64 = END / 2;
/// Or it is this plus a cursor of the hash engine.
const SHORT_HASH: u64 = END / 4;

/// The positions that a step visits together have the same start, at which a walk can resume.
pub fn step_start(position: Position, level: Level) -> Position {
    if level >= Level::SCAN_CURSORS { position & !1 } else { position }
}

/// The point at which a walk goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// At a position.
    Position(Position),
    /// At a cursor of the hash engine.
    Hash(ScanCursor),
}

impl Place {
    /// The beginning of a slot.
    pub fn before(slot: Slot) -> Self {
        Self::Position(beginning_of(slot))
    }

    /// The place that a cursor names, unless it is of another kind of walk.
    pub fn of(cursor: u64) -> Option<Self> {
        match cursor >> ENGINE_CURSOR_BITS {
            POSITIONS => Some(Self::Position(cursor % END)),
            IN_HASH_ENGINE => Some(Self::Hash(ScanCursor(cursor % END))),
            0 if cursor >= SHORT_POSITIONS => Some(Self::Position((cursor - SHORT_POSITIONS) * 2)),
            0 if cursor >= SHORT_HASH => Some(Self::Hash(ScanCursor(cursor - SHORT_HASH))),
            _ => None,
        }
    }

    /// Its long cursor, which is never 0.
    pub fn cursor(self) -> u64 {
        match self {
            Self::Position(position) => POSITIONS << ENGINE_CURSOR_BITS | position,
            Self::Hash(cursor) => IN_HASH_ENGINE << ENGINE_CURSOR_BITS | cursor.0,
        }
    }

    /// Its cursor for a client: the short one, if it has one at that level.
    pub fn client_cursor(self, level: Level) -> u64 {
        match self {
            _ if level < Level::SCAN_CURSORS => self.cursor(),
            Self::Position(position) if position.is_multiple_of(2) => SHORT_POSITIONS + position / 2,
            Self::Hash(ScanCursor(cursor)) if cursor < SHORT_HASH => SHORT_HASH + cursor,
            _ => self.cursor(),
        }
    }

    /// Its slot.
    pub fn slot(self) -> Slot {
        match self {
            Self::Position(position) => slot_at(position),
            Self::Hash(cursor) => EngineKind::Hash.slot_of_cursor(cursor),
        }
    }

    /// The first place from this one on that is in one of the slots.
    pub fn within(self, slots: &SlotSet) -> Option<Self> {
        let slot = (self.slot().0..SLOT_COUNT).map(Slot).find(|&slot| slots.contains(slot))?;
        Some(if slot == self.slot() { self } else { Self::before(slot) })
    }
}

fn beginning_of(slot: Slot) -> Position {
    Position::from(slot.0) * SLOT_POSITIONS
}

/// Visits the keys of a scope from a cursor on, about `count` of them. Returns the place to resume from, if the scope has more.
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

/// A client's request for a step.
#[derive(Debug, PartialEq, Eq)]
pub struct Step {
    /// The place at which it begins; `None` for what is no cursor.
    pub from: Option<Place>,
    /// About how many keys it visits.
    pub count: usize,
    /// It is the first step, and its pattern has a prefix. An engine that is ordered by key may answer the whole walk in one step.
    pub may_use_prefix: bool,
}

impl Step {
    /// Reads the arguments of SCAN. A cursor of one engine, from a time when slots could not migrate, restarts the scan.
    ///
    /// # Errors
    /// Those that a shard would answer.
    pub fn parse(args: &[&[u8]]) -> Result<Self, CommandError> {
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
    fn a_cursor_of_one_engine_begins_anew_and_what_is_no_cursor_ends() {
        assert_eq!([0, 7 << 14 | 5000, END + 9].map(from), [Some(Place::Position(0)); 3]);
        assert_eq!([5 * END, u64::MAX].map(from), [None; 2]);
    }
}
