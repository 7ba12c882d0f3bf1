//! SCAN in key order, which visits only the keys with the pattern's prefix. It is used if no engine but the B+ tree can
//! hold such keys. The order is descending, because new keys are often named by time or sequence number, so an
//! ascending scan might never catch up.
//!
//! A cursor is too short to hold a key, so it holds the next key's position (see `merged`), which the slot index maps
//! back to the key. No server state is needed, so the cursor is valid on every replica and after a restart or a
//! migration. If that key has been deleted in the meantime, the scan restarts in position order, which always
//! terminates.
//!
//! Across shards, the client's node first asks the owner of the cursor's slot for the key, and then asks all shards for
//! a step from that key. The key is sent in place of the cursor, in requests and replies, as a *bound*: [`BOUND`]
//! followed by the key.

use std::ops::Bound::{Excluded, Included, Unbounded};

use super::slot_walk::END;
use super::walk::Found;
use crate::command::context::ReadContext;
use crate::command::scan::Options;
use crate::storage::placement::{Position, position, slot_at};
use crate::storage::{Engine, EngineKind, Kind, StorageResult, VisitKey};
use crate::types::{Slot, UnixMs};

/// If at most this many keys have the prefix, the first step returns them all, regardless of COUNT.
const WHOLE_MAX_KEYS: usize = 1000;
/// Cursors have at most 14 digits, which leaves no room for the lowest bits of a position.
const DROPPED_BITS: u32 = 2;
pub(crate) const BOUND: &[u8] = b"[";

pub(crate) fn cursor_at(key: &[u8]) -> u64 {
    END + (position(key) >> DROPPED_BITS)
}

fn position_at(cursor: u64) -> Option<Position> {
    cursor.checked_sub(END).filter(|&rest| rest < END >> DROPPED_BITS).map(|rest| rest << DROPPED_BITS)
}

/// Returns the slot of a cursor's key, or `None` if the cursor is not from a prefix scan.
pub(crate) fn slot_of_cursor(cursor: u64) -> Option<Slot> {
    position_at(cursor).map(slot_at)
}

pub(super) struct PrefixWalk<'a> {
    ctx: &'a ReadContext<'a>,
    engine: &'a dyn Engine,
    options: &'a Options<'a>,
}

impl<'a> PrefixWalk<'a> {
    /// Returns `None` if the pattern has no prefix, or if another engine may hold keys with that prefix.
    pub(super) fn new(ctx: &'a ReadContext<'a>, options: &'a Options<'a>) -> Option<Self> {
        let may_hold = |kind| ctx.store.placement().may_hold(ctx.db, &options.prefix, kind);
        if options.prefix.is_empty() || may_hold(EngineKind::Hash) || may_hold(EngineKind::Lsm) {
            return None;
        }
        Some(Self { ctx, engine: ctx.store.engine_of_kind(EngineKind::BTree)?, options })
    }

    /// Returns the key that has the prefix and whose cursor is `cursor`, even if it has expired. Returns `None` unless
    /// there is exactly one such key.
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

    /// If few keys have the prefix, adds all matching keys in ascending order and returns true. Otherwise adds nothing
    /// and returns false.
    pub(super) fn try_scan_in_one_step(&self, found: &mut Found) -> StorageResult<bool> {
        let (limit, mut visited, empty) = (self.options.count.max(WHOLE_MAX_KEYS), 0, found.mark());
        self.walk(None, false, &mut |key, kind| {
            visited += 1;
            self.add(key, kind, found);
            visited <= limit
        })?;
        if visited > limit {
            found.truncate(empty);
        }
        Ok(visited <= limit)
    }

    /// Scans one step downwards from `from`, or from the greatest key. Returns the next step's first key.
    pub(super) fn step(&self, from: Option<&[u8]>, found: &mut Found) -> StorageResult<Option<Vec<u8>>> {
        let (mut visited, mut next) = (0, Ok(None));
        self.walk(from, true, &mut |key, kind| {
            visited += 1;
            if visited > self.options.count {
                // End the step here, unless another key has the same cursor: the scan could not resume from it.
                next = self.key_at(cursor_at(key));
            }
            let continues = matches!(next, Ok(None));
            if continues {
                self.add(key, kind, found);
            }
            continues
        })?;
        next
    }

    fn add(&self, key: &[u8], kind: Kind, found: &mut Found) {
        if self.options.passes(key, kind) && self.ctx.is_in_scope(key) {
            found.push(key);
        }
    }

    /// Visits the keys with the prefix, up to and including `last`.
    fn walk(&self, last: Option<&[u8]>, reverse: bool, visit: &mut VisitKey<'_>) -> StorageResult<()> {
        let prefix = &self.options.prefix[..];
        let behind =
            prefix.iter().rposition(|&byte| byte != 0xff).map(|at| [&prefix[..at], &[prefix[at] + 1]].concat());
        let end = last.map_or(behind.as_deref().map_or(Unbounded, Excluded), Included);
        self.engine.range(self.ctx.db, Included(prefix), end, reverse, self.ctx.now, visit).map(drop)
    }
}
