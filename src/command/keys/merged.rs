//! SCAN over several engines.
//!
//! A key may move between engines during a scan (`storage::placement`), so the engines cannot be scanned one after
//! another. Instead, they are merged in order of *position*, a hash of the key that does not depend on the engine. A
//! key that exists during the whole scan is therefore returned even if it moves.
//!
//! The disk engines iterate in position order. The hash engine is only ordered by slot, so each step collects and sorts
//! a whole slot. In a slot with very many keys, a step therefore returns more keys than requested, or else the scan
//! would take quadratic time.

use std::ops::Range;

use super::slot_walk::step_start;
use crate::command::context::ReadContext;
use crate::storage::placement::{Position, position, slot_at};
use crate::storage::{Engine, EngineKind, Kind, StorageResult};

/// A step visits about 1/`GATHERED_SHARE` of the keys that it had to collect, or more.
const GATHERED_SHARE: usize = 16;

struct CollectedKey {
    position: Position,
    key: Vec<u8>,
    kind: Kind,
}

/// Visits at least `count` keys in a range of positions, if there are that many. Returns the position to resume from,
/// or `None` at the end of the range.
pub(super) fn step(
    ctx: &ReadContext<'_>,
    span: Range<Position>,
    count: usize,
    visit: &mut dyn FnMut(&[u8], Kind),
) -> StorageResult<Option<Position>> {
    let (mut met, mut until, mut wanted) = (Vec::new(), None, count.max(1));
    // The hash engine comes first: the number of keys that it collects sets how many to request from the others.
    for (kind, engine) in ctx.store.engines_of(ctx.db) {
        let end = gather(ctx, kind, engine, &span, wanted, &mut met)?;
        wanted = wanted.max(met.len() / GATHERED_SHARE);
        until = [until, end].into_iter().flatten().min();
    }
    met.retain(|key| until.is_none_or(|until| key.position < until));
    met.sort_unstable_by(|a, b| (a.position, &a.key).cmp(&(b.position, &b.key)));
    let mut last = None;
    for (number, CollectedKey { position, key, kind }) in met.iter().enumerate() {
        let start = step_start(*position, ctx.level);
        if number >= wanted && last != Some(start) {
            return Ok(Some(start));
        }
        last = Some(start);
        visit(key, *kind);
    }
    Ok(until)
}

/// Collects at least `count` keys from one engine, if there are that many. Returns the position below which all of its
/// keys were collected, or `None` at the end of the range.
fn gather(
    ctx: &ReadContext<'_>,
    kind: EngineKind,
    engine: &dyn Engine,
    &Range { start: from, end }: &Range<Position>,
    count: usize,
    met: &mut Vec<CollectedKey>,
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
        // Stop only where a later step can resume: between slots in the hash engine, which is not in position order
        // within a slot, and otherwise between positions with a different `step_start`.
        let unit = if kind == EngineKind::Hash { position >> 32 << 32 } else { step_start(position, ctx.level) };
        if met.len() - before >= count && last != Some(unit) {
            until = Some(unit);
            return false;
        }
        if position >= from {
            last = Some(unit);
            met.push(CollectedKey { position, key: key.to_vec(), kind: value_kind });
        }
        true
    })?;
    Ok(until)
}
