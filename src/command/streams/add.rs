//! XADD, XTRIM, XDEL and XSETID.

use super::args::{AddOptions, edit, id_time, reply_id, strict_id};
use super::claimable::reindex_pending_after;
use super::idempotence::InitialLimits;
use super::references::{self, Trimmed};
use crate::command::context::WriteContext;
use crate::command::cursor::Cursor;
use crate::command::effects::{request, word};
use crate::command::error::arity_error;
use crate::command::error::{CommandError, CommandResult, NO_SUCH_KEY, SYNTAX};
use crate::command::events::EventClass;
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::streams::weight::NODE_MAX_BYTES;
use crate::storage::streams::{IdRange, Message, ProducerTable};
use crate::types::StreamId;
use crate::types::stream_id::NewId;

/// `XADD key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [IDMPAUTO pid|IDMP pid iid] [MAXLEN|MINID [=|~] threshold
/// [LIMIT count]] *|id field value [field value ...]`
pub(super) fn xadd(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const ZERO: CommandError = CommandError::Static("ERR The ID specified in XADD must be greater than 0-0");
    const EXHAUSTED: CommandError =
        CommandError::Static("ERR The stream has exhausted the last possible ID, unable to add more items");
    const TOO_SMALL: CommandError =
        CommandError::Static("ERR The ID specified in XADD is equal or smaller than the target stream top item");
    const TOO_LARGE: CommandError = CommandError::Static("ERR Elements are too large to be stored");
    let options = AddOptions::parse(args, true, ctx.level)?;
    let fields = args.get(options.fields_at..).unwrap_or_default();
    let (Some(new), false) = (options.id, fields.is_empty() || !fields.len().is_multiple_of(2)) else {
        return Err(arity_error("xadd"));
    };
    if new == NewId::Exact(StreamId::MIN) {
        return Err(ZERO);
    }
    let is_too_large = fields.iter().map(|part| part.len() as u64).sum::<u64>() > NODE_MAX_BYTES;
    // Entry IDs are times on the wall clock.
    let (now, level) = (ctx.wall(), ctx.level);
    let limit = options.trim.and_then(|trim| trim.limit(ctx.store.encoding()));
    let references = options.references.unwrap_or_default();
    let message = options.origin.map(|origin| (origin.producer, origin.key(fields)));
    let is_known_duplicate = options.is_replicated && new == NewId::Auto;
    let initial_limits = InitialLimits::of(ctx, args[1])?;
    let outcome = edit(ctx, args[1], !options.no_stream && !is_known_duplicate, |stream| {
        if let Some((producer, key)) = message.as_ref().filter(|_| new == NewId::Auto) {
            let table = ProducerTable::of(&*stream)?;
            let earlier = table.find(&*stream, producer, key, now)?;
            if earlier.is_some() || is_known_duplicate {
                table.count_duplicate(stream);
                return Ok(((earlier, None), true));
            }
        }
        let last = stream.head().last;
        if last == StreamId::MAX {
            return Err(EXHAUSTED);
        }
        let id = new.resolve(last, id_time(now)).ok_or(TOO_SMALL)?;
        if is_too_large {
            return Err(TOO_LARGE);
        }
        initial_limits.store(stream)?;
        if level >= Level::REDIS_8 {
            stream.reopen_last_node()?;
        }
        stream.append(id, fields)?;
        if let Some((producer, key)) = &message {
            ProducerTable::of(&*stream)?.record(stream, producer, &Message { key: key.clone(), id }, now)?;
        }
        let trimmed = match &options.trim {
            Some(trim) => references::trim(stream, trim, limit, references, level)?,
            None => Trimmed::default(),
        };
        Ok(((Some(id), Some(trimmed)), true))
    })?;
    let Some((Some(id), added)) = outcome else {
        reply.null();
        return Ok(());
    };
    if let Some(trimmed) = added {
        ctx.effect(|| request(&[&[args[0], args[1], &word(id)], fields].concat()));
        if let Some((producer, key)) = &message {
            // A Redis replica whose clock is behind could reject XADD with IDMP as a duplicate, so use XIDMPRECORD.
            ctx.effect(|| request(&[b"XIDMPRECORD", args[1], producer, key, &word(id)]));
        }
        ctx.changed(1, EventClass::Stream, "xadd", args[1]);
        if trimmed.removed > 0 {
            ctx.effect(|| trimmed.effect(args[1], references));
            ctx.notify(EventClass::Stream, "xtrim", args[1]);
        }
    }
    reply_id(id, reply);
    Ok(())
}

/// `XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]`
pub(super) fn xtrim(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let level = ctx.level;
    let options = AddOptions::parse(args, false, level)?;
    let (trim, references) = (options.trim.ok_or(SYNTAX)?, options.references.unwrap_or_default());
    let limit = trim.limit(ctx.store.encoding());
    let trimmed = edit(ctx, args[1], false, |stream| {
        let trimmed = references::trim(stream, &trim, limit, references, level)?;
        Ok((trimmed, trimmed.removed > 0))
    })?;
    let trimmed = trimmed.unwrap_or_default();
    if trimmed.removed > 0 {
        ctx.effect(|| trimmed.effect(args[1], references));
    }
    reply_count(ctx, trimmed.removed, "xtrim", args[1], reply);
    Ok(())
}

/// `XDEL key id [id ...]`
pub(super) fn xdel(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let removed = edit(ctx, args[1], false, |stream| {
        let ids: Vec<StreamId> = args[2..].iter().map(|id| strict_id(id, 0)).collect::<Result<_, _>>()?;
        let mut removed = 0;
        for id in ids {
            removed += u64::from(stream.remove(id)?);
        }
        Ok((removed, removed > 0))
    })?;
    reply_count(ctx, removed.unwrap_or(0), "xdel", args[1], reply);
    Ok(())
}

/// Replies with `count`, and records that many changes and their keyspace event.
pub(super) fn reply_count(
    ctx: &mut WriteContext<'_>,
    count: u64,
    event: &'static str,
    key: &[u8],
    reply: &mut Reply<'_>,
) {
    ctx.changed(count, EventClass::Stream, event, key);
    reply.integer(i64::try_from(count).unwrap_or(i64::MAX));
}

/// `XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]`
pub(super) fn xsetid(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const BEFORE_DELETED: CommandError =
        CommandError::Static("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id");
    const BEFORE_GAP: CommandError =
        CommandError::Static("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id");
    const BEFORE_TOP: CommandError =
        CommandError::Static("ERR The ID specified in XSETID is smaller than the target stream top item");
    const FEWER: CommandError =
        CommandError::Static("ERR The entries_added specified in XSETID is smaller than the target stream length");
    let last = strict_id(args[2], 0)?;
    let (mut added, mut max_deleted) = (None, StreamId::MIN);
    let mut cursor = Cursor::new(args, 3);
    while cursor.remaining() > 0 {
        if cursor.remaining() < 2 {
            return Err(SYNTAX);
        } else if cursor.accept("ENTRIESADDED") {
            let number = cursor.integer()?;
            let number = u64::try_from(number)
                .map_err(|_negative| CommandError::Static("ERR entries_added must be positive"))?;
            added = Some(number);
        } else if cursor.accept("MAXDELETEDID") {
            max_deleted = strict_id(cursor.required()?, 0)?;
            if last < max_deleted {
                return Err(BEFORE_DELETED);
            }
        } else {
            return Err(SYNTAX);
        }
    }
    let is_redis_8 = ctx.level >= Level::REDIS_8;
    let set = edit(ctx, args[1], false, |stream| {
        let head = stream.head();
        if is_redis_8 && last < head.max_deleted {
            return Err(BEFORE_GAP);
        }
        if head.len > 0 {
            let mut top = StreamId::MIN;
            stream.entries(IdRange::ALL, true, &mut |id, _| {
                top = id;
                false
            })?;
            if last < top {
                return Err(BEFORE_TOP);
            }
            if added.is_some_and(|added| added < head.len) {
                return Err(FEWER);
            }
        }
        let max_deleted = if max_deleted.is_zero() { head.max_deleted } else { max_deleted };
        if is_redis_8 {
            reindex_pending_after(stream, last)?;
        }
        stream.set_counters(last, added.unwrap_or(head.added), max_deleted)?;
        Ok(((), true))
    })?;
    set.ok_or(NO_SUCH_KEY)?;
    ctx.changed(1, EventClass::Stream, "xsetid", args[1]);
    reply.ok();
    Ok(())
}
