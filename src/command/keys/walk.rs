//! Finding keys: by pattern, incrementally, or at random.
//!
//! A cursor of SCAN has 46 bits of its own, and says in two more what they are: a cursor of one of the engines, by its
//! number in [`EngineKind::ALL`], or a position (`merged`), by which all engines are walked where a database has keys in
//! several. A cursor of 0 begins and ends. One of an engine that does not have all keys of the database any more restarts the scan.
//! A step that names its slots has the cursors of `slot_walk`, which also has the short form of a position.

use super::merged;
use super::slot_walk::{self, END, Place};
use crate::command::context::ReadContext;
use crate::command::error::CommandResult;
use crate::command::scan::{Options, parse_cursor};
use crate::level::Level;
use crate::resp::{Reply, ReplyBuffer};
use crate::storage::{Engine, EngineKind, ScanCursor, StorageResult};
use crate::types::glob;

/// Bits of a cursor that belong to the engine.
pub(super) const ENGINE_CURSOR_BITS: u32 = 46;
/// What the bits above say where those below are a position: the number behind those of the engines.
pub(super) const POSITIONS: u64 = EngineKind::ALL.len() as u64;
/// With a pattern that begins with literal bytes, an engine that is ordered by key is first asked for the
/// keys that begin with them. If there are at most this many, they are the answer, whatever the size of
/// the database; or at most as many as the client asks for, if that is more.
const PREFIX_MAX_KEYS: usize = 1000;

/// `KEYS pattern`
pub(super) fn keys(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let pattern = args[1];
    let prefix = glob::literal_prefix(pattern);
    let wanted = glob::Pattern::new(pattern, false);
    let mut found = Found::new(reply);
    for (_, engine) in ctx.store.engines_of(ctx.db) {
        engine.for_each_key(ctx.db, &prefix, ctx.now, &mut |key, _kind| {
            if wanted.matches(key) && ctx.is_in_scope(key) {
                found.push(key);
            }
            true
        })?;
    }
    let Found { mut keys, count, .. } = found;
    reply.array(count);
    reply.append(&mut keys);
    Ok(())
}

/// Keys as a reply whose header comes later, when their number is known.
struct Found {
    keys: ReplyBuffer,
    count: usize,
    protocol: crate::resp::Protocol,
}

impl Found {
    fn new(reply: &Reply<'_>) -> Self {
        Self { keys: ReplyBuffer::beside(reply), count: 0, protocol: reply.protocol() }
    }

    fn push(&mut self, key: &[u8]) {
        self.keys.reply(self.protocol).bulk(key);
        self.count += 1;
    }
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub(super) fn scan(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let ScanCursor(cursor) = parse_cursor(args[1], ctx.level)?;
    let options = Options::of_scan(args, ctx.level)?;
    let is_short = ctx.level >= Level::SCAN_CURSORS;
    let cursor = Place::of(cursor).filter(|_| is_short).map_or(cursor, Place::cursor);
    let walk = cursor >> ENGINE_CURSOR_BITS;
    let inner = cursor & ((1 << ENGINE_CURSOR_BITS) - 1);
    let mut found = Found::new(reply);
    let mut engines = ctx.store.engines_of(ctx.db);
    // The cursors of a disk engine have no short form, so only a walk that began with them goes on with them.
    let has_own_cursors = |kind| !is_short || kind == EngineKind::Hash || walk == index(kind) as u64;
    let next = match (engines.next(), engines.next()) {
        (Some((kind, engine)), None) if walk != POSITIONS && ctx.scope.is_none() && has_own_cursors(kind) => {
            let inner = if walk == index(kind) as u64 { inner } else { 0 };
            match step(ctx, engine, ScanCursor(inner), &options, &mut found)? {
                ScanCursor::START => ScanCursor::START,
                next => joined(kind, next),
            }
        }
        _ if walk < POSITIONS && all_by_prefix(ctx, &options, &mut found)? => ScanCursor::START,
        _ if let Some(scope) = ctx.scope => {
            let next = slot_walk::step(ctx, scope, (cursor, options.count), &mut |key, kind| {
                if options.passes(key, kind) {
                    found.push(key);
                }
            })?;
            ScanCursor(next.map_or(0, Place::cursor))
        }
        _ => {
            let from = if walk == POSITIONS { inner } else { 0 };
            let next = merged::step(ctx, from..END, options.count, &mut |key, kind| {
                if options.passes(key, kind) {
                    found.push(key);
                }
            })?;
            next.map_or(ScanCursor::START, |next| ScanCursor(Place::Position(next).client_cursor(ctx.level)))
        }
    };
    reply.array(2);
    reply.bulk_display(next.0);
    reply.array(found.count);
    reply.append(&mut found.keys);
    Ok(())
}

fn index(kind: EngineKind) -> usize {
    EngineKind::ALL.into_iter().position(|other| other == kind).expect("the list has all engines")
}

fn joined(kind: EngineKind, inner: ScanCursor) -> ScanCursor {
    assert!(inner.0 >> ENGINE_CURSOR_BITS == 0, "an engine's cursor is below 2^{ENGINE_CURSOR_BITS}");
    ScanCursor((index(kind) as u64) << ENGINE_CURSOR_BITS | inner.0)
}

/// One step in one engine.
fn step(
    ctx: &ReadContext<'_>,
    engine: &dyn Engine,
    cursor: ScanCursor,
    options: &Options<'_>,
    found: &mut Found,
) -> StorageResult<ScanCursor> {
    if cursor == ScanCursor::START && by_prefix(ctx, engine, options, found)? {
        return Ok(ScanCursor::START);
    }
    engine.scan(ctx.db, cursor, options.count, ctx.now, &mut |key, kind| {
        if options.passes(key, kind) {
            found.push(key);
        }
        true
    })
}

/// Answers a whole walk over several engines in one step, if [`by_prefix`] does for each that may have keys with the
/// pattern's prefix. Otherwise adds nothing.
fn all_by_prefix(ctx: &ReadContext<'_>, options: &Options<'_>, found: &mut Found) -> StorageResult<bool> {
    let prefix = options.prefix.clone();
    let (bytes, count) = (found.keys.len(), found.count);
    for kind in EngineKind::ALL.into_iter().filter(|&kind| ctx.store.placement().may_hold(ctx.db, &prefix, kind)) {
        let Some(engine) = ctx.store.engine_of_kind(kind) else { continue };
        if !by_prefix(ctx, engine, options, found)? {
            found.keys.truncate(bytes);
            found.count = count;
            return Ok(false);
        }
    }
    Ok(true)
}

/// Answers the whole walk over an ordered engine in one step, if a pattern's literal prefix leaves few keys.
/// Otherwise adds nothing.
fn by_prefix(
    ctx: &ReadContext<'_>,
    engine: &dyn Engine,
    options: &Options<'_>,
    found: &mut Found,
) -> StorageResult<bool> {
    use std::ops::Bound::{Included, Unbounded};

    let prefix = options.prefix.clone();
    if prefix.is_empty() {
        return Ok(false);
    }
    let limit = options.count.max(PREFIX_MAX_KEYS);
    let (start_bytes, start_count) = (found.keys.len(), found.count);
    let (mut visited, mut complete) = (0, true);
    let ordered = engine.range(ctx.db, Included(&prefix), Unbounded, false, ctx.now, &mut |key, kind| {
        if !key.starts_with(&prefix) {
            return false;
        }
        visited += 1;
        complete = visited <= limit;
        if complete && options.passes(key, kind) && ctx.is_in_scope(key) {
            found.push(key);
        }
        complete
    })?;
    if ordered.is_none() || !complete {
        found.keys.truncate(start_bytes);
        found.count = start_count;
        return Ok(false);
    }
    Ok(true)
}

/// `RANDOMKEY`: an engine is chosen by its share of the keys, then one of its keys.
pub(super) fn randomkey(ctx: &ReadContext<'_>, _args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let engines: Vec<&dyn Engine> = ctx.store.engines_of(ctx.db).map(|(_, engine)| engine).collect();
    let total: u64 = engines.iter().map(|engine| engine.len(ctx.db)).sum();
    if total == 0 {
        ctx.found_nothing.set(true);
        reply.null();
        return Ok(());
    }
    let key = ctx.with_rng(|rng| {
        let mut chosen = rng.below(total);
        let first = engines.iter().position(|engine| {
            let len = engine.len(ctx.db);
            let here = chosen < len;
            chosen = chosen.saturating_sub(len);
            here
        });
        // If all keys of the chosen engine have expired, another may have some left.
        for engine in engines.iter().cycle().skip(first.unwrap_or(0)).take(engines.len()) {
            if let Some(key) = engine.random_key(ctx.db, ctx.now, rng)? {
                return Ok(Some(key));
            }
        }
        StorageResult::Ok(None)
    })?;
    ctx.found_nothing.set(key.is_none());
    match key {
        Some(key) => reply.bulk(&key),
        None => reply.null(),
    }
    Ok(())
}
