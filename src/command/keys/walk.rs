//! KEYS, SCAN and RANDOMKEY.
//!
//! A SCAN cursor has a 46-bit payload and, above it, a tag. The tag is either an index into [`EngineKind::ALL`], if the
//! payload is that engine's cursor, or `POSITIONS`, if the payload is a position. Positions are used to scan a database
//! that spans several engines (see `merged`) and, from feature level 6 on, one that is in a single disk engine. Cursor
//! 0 starts and ends a scan. An engine's cursor restarts the scan if that engine no longer holds all keys of the
//! database.
//!
//! `slot_walk` defines the cursors of a scan that is restricted to certain slots, and the short form of a position.
//! `prefix_walk` defines those of a scan in key order.

use super::merged;
use super::prefix_walk::{self, BOUND, PrefixWalk};
use super::slot_walk::{self, END, Place};
use crate::command::context::ReadContext;
use crate::command::error::CommandResult;
use crate::command::scan::{Options, parse_cursor};
use crate::level::Level;
use crate::resp::{Reply, ReplyBuffer};
use crate::storage::{Engine, EngineKind, ScanCursor, StorageResult};
use crate::types::glob;

/// The width of a cursor's payload, in bits.
pub(super) const ENGINE_CURSOR_BITS: u32 = 46;
/// The tag of a cursor whose payload is a position. It follows the engines' tags.
pub(super) const POSITIONS: u64 = EngineKind::ALL.len() as u64;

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

/// Buffers the keys of a reply until their number, which the array header needs, is known.
pub(super) struct Found {
    keys: ReplyBuffer,
    count: usize,
    protocol: crate::resp::Protocol,
}

impl Found {
    fn new(reply: &Reply<'_>) -> Self {
        Self { keys: ReplyBuffer::beside(reply), count: 0, protocol: reply.protocol() }
    }

    pub(super) fn push(&mut self, key: &[u8]) {
        self.keys.reply(self.protocol).bulk(key);
        self.count += 1;
    }

    /// Returns the current size, for [`truncate`](Self::truncate).
    pub(super) fn mark(&self) -> (usize, usize) {
        (self.keys.len(), self.count)
    }

    pub(super) fn truncate(&mut self, (bytes, count): (usize, usize)) {
        self.keys.truncate(bytes);
        self.count = count;
    }
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub(super) fn scan(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    // A bound (see `prefix_walk`) is accepted only in the per-shard parts of a SCAN, which have a scope. Clients never
    // send or receive one.
    let is_part = ctx.scope.is_some();
    let bound = args[1].strip_prefix(BOUND).filter(|_| is_part);
    let cursor = if bound.is_some() { 0 } else { parse_cursor(args[1], ctx.level)?.0 };
    let options = Options::of_scan(args, ctx.level)?;
    let (ordered, mut found) = (PrefixWalk::new(ctx, &options), Found::new(reply));
    let has_key_cursors = ctx.level >= Level::PREFIX_WALKS && !options.prefix.is_empty();
    let is_key_cursor = has_key_cursors && prefix_walk::slot_of_cursor(cursor).is_some();
    let resumed = ordered.as_ref().filter(|_| is_key_cursor).map(|walk| walk.key_at(cursor)).transpose()?.flatten();
    let from = bound.or(resumed.as_deref());
    let next = match &ordered {
        _ if is_key_cursor && is_part => resumed.map_or(Next::Cursor(0), Next::Key),
        Some(walk) if from.is_some() || (cursor == 0 && has_key_cursors) => {
            let is_whole = from.is_none() && walk.try_scan_in_one_step(&mut found)?;
            let next = if is_whole { None } else { walk.step(from, &mut found)? };
            next.map_or(Next::Cursor(0), Next::Key)
        }
        _ => {
            let cursor = if is_key_cursor { 0 } else { cursor };
            Next::Cursor(step(ctx, cursor, (&options, ordered.as_ref()), &mut found)?.0)
        }
    };
    reply.array(2);
    match next {
        Next::Cursor(cursor) => reply.bulk_display(cursor),
        Next::Key(key) if is_part => reply.bulk(&[BOUND, &key].concat()),
        Next::Key(key) => reply.bulk_display(prefix_walk::cursor_at(&key)),
    }
    reply.array(found.count);
    reply.append(&mut found.keys);
    Ok(())
}

enum Next {
    Cursor(u64),
    Key(Vec<u8>),
}

/// Runs one step of a scan in position order or in a single engine's order.
fn step(
    ctx: &ReadContext<'_>,
    cursor: u64,
    (options, ordered): (&Options<'_>, Option<&PrefixWalk<'_>>),
    found: &mut Found,
) -> StorageResult<ScanCursor> {
    let is_short = ctx.level >= Level::SCAN_CURSORS;
    let cursor = Place::of(cursor).filter(|_| is_short).map_or(cursor, Place::cursor);
    let walk = cursor >> ENGINE_CURSOR_BITS;
    let inner = cursor & ((1 << ENGINE_CURSOR_BITS) - 1);
    let mut engines = ctx.store.engines_of(ctx.db);
    // A disk engine's cursors have no short form, so they are only used to continue a scan that started with them.
    let has_own_cursors = |kind| !is_short || kind == EngineKind::Hash || walk == index(kind) as u64;
    let own = match (engines.next(), engines.next()) {
        (Some((kind, engine)), None) if walk != POSITIONS && ctx.scope.is_none() && has_own_cursors(kind) => {
            Some((kind, engine, ScanCursor(if walk == index(kind) as u64 { inner } else { 0 })))
        }
        _ => None,
    };
    let begins = own.map_or(walk < POSITIONS, |(.., from)| from == ScanCursor::START);
    if let Some(ordered) = ordered.filter(|_| begins)
        && ordered.try_scan_in_one_step(found)?
    {
        return Ok(ScanCursor::START);
    }
    let mut visit = |key: &[u8], kind| {
        if options.passes(key, kind) {
            found.push(key);
        }
    };
    if let Some((kind, engine, from)) = own {
        let next = engine.scan(ctx.db, from, options.count, ctx.now, &mut |key, kind| {
            visit(key, kind);
            true
        })?;
        return Ok(if next == ScanCursor::START { next } else { joined(kind, next) });
    }
    if let Some(scope) = ctx.scope {
        let next = slot_walk::step(ctx, scope, (cursor, options.count), &mut visit)?;
        return Ok(ScanCursor(next.map_or(0, Place::cursor)));
    }
    let from = if walk == POSITIONS { inner } else { 0 };
    let next = merged::step(ctx, from..END, options.count, &mut visit)?;
    Ok(ScanCursor(next.map_or(0, |next| Place::Position(next).client_cursor(ctx.level))))
}

fn index(kind: EngineKind) -> usize {
    EngineKind::ALL.into_iter().position(|other| other == kind).expect("the list has all engines")
}

fn joined(kind: EngineKind, inner: ScanCursor) -> ScanCursor {
    assert!(inner.0 >> ENGINE_CURSOR_BITS == 0, "an engine's cursor is below 2^{ENGINE_CURSOR_BITS}");
    ScanCursor((index(kind) as u64) << ENGINE_CURSOR_BITS | inner.0)
}

/// `RANDOMKEY`. Picks an engine weighted by its number of keys, and then a random key in that engine.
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
