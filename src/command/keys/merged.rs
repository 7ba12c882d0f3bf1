//! SCAN over several engines.
//!
//! A key may leave one engine for another while a client walks (`storage::placement`), so engines are not walked one
//! after the other. All are walked together in the order of positions, which belong to keys and not to engines: a key that
//! is there during the whole walk is met, wherever it is meanwhile.
//!
//! Row engines are in that order. The hash engine is ordered by slots only, so a slot is gathered and sorted for each step in it. In
//! a slot with very many keys a step therefore answers more than it was asked for, or the walk would take the square of
//! their number.

use std::ops::Range;

use super::slot_walk::step_start;
use crate::command::context::ReadContext;
use crate::storage::placement::{Position, position, slot_at};
use crate::storage::{Engine, EngineKind, Kind, StorageResult};

/// A step answers this part of the keys that it had to gather, at least.
const GATHERED_SHARE: usize = 16;

/// A key at its position.
struct Met {
    position: Position,
    key: Vec<u8>,
    kind: Kind,
}

/// Visits at least `count` keys of a span of positions, where there are as many; returns the position to resume from, if
/// there is more.
pub(super) fn step(
    ctx: &ReadContext<'_>,
    span: Range<Position>,
    count: usize,
    visit: &mut dyn FnMut(&[u8], Kind),
) -> StorageResult<Option<Position>> {
    let (mut met, mut until, mut wanted) = (Vec::new(), None, count.max(1));
    // The hash engine is the first: what it had to gather says how much the others are asked for.
    for (kind, engine) in ctx.store.engines_of(ctx.db) {
        let end = gather(ctx, kind, engine, &span, wanted, &mut met)?;
        wanted = wanted.max(met.len() / GATHERED_SHARE);
        until = [until, end].into_iter().flatten().min();
    }
    met.retain(|key| until.is_none_or(|until| key.position < until));
    met.sort_unstable_by(|a, b| (a.position, &a.key).cmp(&(b.position, &b.key)));
    let mut last = None;
    for (number, Met { position, key, kind }) in met.iter().enumerate() {
        let start = step_start(*position, ctx.level);
        if number >= wanted && last != Some(start) {
            return Ok(Some(start));
        }
        last = Some(start);
        visit(key, *kind);
    }
    Ok(until)
}

/// Gathers at least `count` keys of an engine; returns the position up to which it has all, if there is more.
fn gather(
    ctx: &ReadContext<'_>,
    kind: EngineKind,
    engine: &dyn Engine,
    &Range { start: from, end }: &Range<Position>,
    count: usize,
    met: &mut Vec<Met>,
) -> StorageResult<Option<Position>> {
    let (before, mut last, mut until) = (met.len(), None, None);
    let begin = match kind {
        EngineKind::Hash => kind.cursor_at(slot_at(from)),
        EngineKind::Lsm | EngineKind::BTree => kind.cursor_at_position(from),
    };
    engine.scan(ctx.db, begin, usize::MAX, ctx.now, &mut |key, value_kind| {
        let position = position(key);
        if position >= end {
            return false;
        }
        // Within this the engine's order is not that of positions.
        let unit = if kind == EngineKind::Hash { position >> 32 << 32 } else { step_start(position, ctx.level) };
        if met.len() - before >= count && last != Some(unit) {
            until = Some(unit);
            return false;
        }
        if position >= from {
            last = Some(unit);
            met.push(Met { position, key: key.to_vec(), kind: value_kind });
        }
        true
    })?;
    Ok(until)
}
