//! SCAN in key order, where the B+ tree has all keys with the pattern's prefix. Such a walk costs only those keys.
//!
//! A cursor is too short for a key, so it is the position of the next key, and the slot index turns that back into the key. No
//! state is needed, so the cursor is valid on every replica and after a restart or a migration. If the key has been deleted
//! meanwhile, the walk restarts in the order of positions, which always ends.
//!
//! Across shards, the client's node first asks the owner of the cursor's slot for the key, and then all shards for a step from there.
//! Those requests and their replies have a *bound*, which is [`BOUND`] and the key, in the place of the cursor.

use std::ops::Bound::{Included, Unbounded};

use super::slot_walk::END;
use super::walk::Found;
use crate::command::context::ReadContext;
use crate::command::scan::Options;
use crate::storage::placement::{Position, position, slot_at};
use crate::storage::{Engine, EngineKind, StorageResult};
use crate::types::{Slot, UnixMs};

/// The first step is the whole walk if at most so many keys have the prefix, whatever the client's COUNT.
const FIRST_STEP_MAX_KEYS: usize = 1000;
/// Cursors have at most 14 digits, which leaves no room for the lowest bits of a position.
const DROPPED_BITS: u32 = 2;
pub(crate) const BOUND: &[u8] = b"[";

pub(crate) fn cursor_at(key: &[u8]) -> u64 {
    END + (position(key) >> DROPPED_BITS)
}

fn position_at(cursor: u64) -> Option<Position> {
    cursor.checked_sub(END).filter(|&rest| rest < END >> DROPPED_BITS).map(|rest| rest << DROPPED_BITS)
}

/// The slot of a cursor's key; `None` for the cursors of other walks.
pub(crate) fn slot_of_cursor(cursor: u64) -> Option<Slot> {
    position_at(cursor).map(slot_at)
}

pub(super) struct PrefixWalk<'a> {
    ctx: &'a ReadContext<'a>,
    engine: &'a dyn Engine,
    options: &'a Options<'a>,
}

impl<'a> PrefixWalk<'a> {
    /// `None` without a prefix, or if another engine may have keys with it.
    pub(super) fn new(ctx: &'a ReadContext<'a>, options: &'a Options<'a>) -> Option<Self> {
        let may_hold = |kind| ctx.store.placement().may_hold(ctx.db, &options.prefix, kind);
        if options.prefix.is_empty() || may_hold(EngineKind::Hash) || may_hold(EngineKind::Lsm) {
            return None;
        }
        Some(Self { ctx, engine: ctx.store.engine_of_kind(EngineKind::BTree)?, options })
    }

    /// The key with the prefix that has this cursor, expired or not; `None` unless there is exactly one.
    pub(super) fn key_at(&self, cursor: u64) -> StorageResult<Option<Vec<u8>>> {
        let Some(start) = position_at(cursor) else { return Ok(None) };
        let (from, mut keys) = (EngineKind::BTree.cursor_at_position(start), Vec::new());
        self.engine.scan(self.ctx.db, from, usize::MAX, UnixMs(i64::MIN), &mut |key, _| {
            let is_here = cursor_at(key) == cursor;
            keys.extend((is_here && key.starts_with(&self.options.prefix)).then(|| key.to_vec()));
            is_here
        })?;
        Ok(keys.pop().filter(|_| keys.is_empty()))
    }

    /// Takes a step from a key, or the first step. Returns the key at which the next one begins.
    pub(super) fn step(&self, from: Option<&[u8]>, found: &mut Found) -> StorageResult<Option<Vec<u8>>> {
        let Self { ctx, engine, options } = *self;
        let limit = if from.is_some() { options.count } else { options.count.max(FIRST_STEP_MAX_KEYS) };
        let (mut visited, mut stop, mut has_more) = (0, Ok(None), false);
        let start = Included(from.unwrap_or(&options.prefix));
        engine.range(ctx.db, start, Unbounded, false, ctx.now, &mut |key, kind| {
            if !key.starts_with(&options.prefix) {
                return false;
            }
            visited += 1;
            if visited > options.count && matches!(stop, Ok(None)) {
                // A key that shares its cursor with another cannot begin a step.
                stop = self.key_at(cursor_at(key)).map(|next| next.map(|next| (next, found.mark())));
            }
            has_more = visited > limit && !matches!(stop, Ok(None));
            if !has_more && options.passes(key, kind) && ctx.is_in_scope(key) {
                found.push(key);
            }
            !has_more
        })?;
        let Some((next, mark)) = stop?.filter(|_| has_more) else { return Ok(None) };
        found.truncate(mark);
        Ok(Some(next))
    }
}
