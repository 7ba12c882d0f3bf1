//! LPOP, RPOP and LMPOP.

use super::end_of;
use crate::command::context::WriteContext;
use crate::command::effects::{request, word};
use crate::command::error::{CommandError, CommandResult};
use crate::command::error::{NEGATIVE_COUNT, arity_error};
use crate::command::events::EventClass;
use crate::command::multi_pop::MultiPop;
use crate::resp::Reply;
use crate::storage::{ListEnd, StorageResult};
use crate::types::number::parse_i64;

/// `LPOP key [count]`
pub(super) fn lpop(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    pop_command(ctx, args, ListEnd::Head, "lpop", reply)
}

/// `RPOP key [count]`
pub(super) fn rpop(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    pop_command(ctx, args, ListEnd::Tail, "rpop", reply)
}

fn pop_command(
    ctx: &mut WriteContext<'_>,
    args: &[&[u8]],
    end: ListEnd,
    name: &str,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let count = match args {
        [_, _] => None,
        [_, _, count] => Some(parse_i64(count).and_then(|count| u64::try_from(count).ok()).ok_or(NEGATIVE_COUNT)?),
        _ => return Err(arity_error(name)),
    };
    match count {
        None => {
            if pop(ctx, args[1], end, 1, &mut |element| reply.bulk(element))? == 0 {
                reply.null();
            }
        }
        Some(count) => match list_len(ctx, args[1])? {
            None => reply.null_array(),
            Some(len) => pop_some(ctx, args[1], end, count.min(len), reply)?,
        },
    }
    Ok(())
}

pub(super) fn list_len(ctx: &WriteContext<'_>, key: &[u8]) -> StorageResult<Option<u64>> {
    Ok(ctx.list(key)?.map(|list| list.len()))
}

pub(super) fn pop_event(end: ListEnd) -> &'static str {
    if end == ListEnd::Head { "lpop" } else { "rpop" }
}

/// Pops up to `count` elements, passes each to `popped`, and counts the changes. Returns 0 for a missing list.
fn pop(
    ctx: &mut WriteContext<'_>,
    key: &[u8],
    end: ListEnd,
    count: u64,
    popped: &mut dyn FnMut(&[u8]),
) -> StorageResult<u64> {
    let (at, now) = (ctx.at(key), ctx.now);
    let taken = ctx.engine_mut(at).list_pop(at, end, count, now, popped)?;
    ctx.removed(taken, EventClass::List, pop_event(end), key);
    if taken > 0 {
        ctx.effect(|| request(&[pop_event(end).as_bytes(), key, &word(taken)]));
    }
    Ok(taken)
}

/// Pops `count` elements and replies with them. The list must have at least that many.
fn pop_some(
    ctx: &mut WriteContext<'_>,
    key: &[u8],
    end: ListEnd,
    count: u64,
    reply: &mut Reply<'_>,
) -> StorageResult<()> {
    reply.array(count as usize);
    if count > 0 {
        pop(ctx, key, end, count, &mut |element| reply.bulk(element))?;
    }
    Ok(())
}

/// `LMPOP numkeys key [key ...] LEFT|RIGHT [COUNT count]`
pub(in crate::command) fn lmpop(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let MultiPop { keys, end, count } = parse_lmpop(args, 1)?;
    if !multi_pop(ctx, keys, end, count, reply)? {
        ctx.found_nothing = true;
        reply.null_array();
    }
    Ok(())
}

pub(in crate::command) fn parse_lmpop<'a>(
    args: &'a [&'a [u8]],
    numkeys_at: usize,
) -> Result<MultiPop<'a, ListEnd>, CommandError> {
    MultiPop::parse(args, numkeys_at, end_of)
}

/// Pops from the first list that exists, and replies with its key and the elements. Returns false if none exists.
fn multi_pop(
    ctx: &mut WriteContext<'_>,
    keys: &[&[u8]],
    end: ListEnd,
    count: u64,
    reply: &mut Reply<'_>,
) -> StorageResult<bool> {
    for key in keys {
        if let Some(len) = list_len(ctx, key)? {
            reply.array(2);
            reply.bulk(key);
            pop_some(ctx, key, end, count.min(len), reply)?;
            ctx.only_changed = (keys.len() > 1).then(|| key.to_vec());
            return Ok(true);
        }
    }
    Ok(false)
}

/// Pops one element of a list that exists, and replies as BLPOP does.
pub(in crate::command) fn pop_with_key(
    ctx: &mut WriteContext<'_>,
    key: &[u8],
    end: ListEnd,
    reply: &mut Reply<'_>,
) -> CommandResult {
    reply.array(2);
    reply.bulk(key);
    pop(ctx, key, end, 1, &mut |element| reply.bulk(element))?;
    Ok(())
}
