//! LPUSH, RPUSH, LPUSHX and RPUSHX.

use crate::command::context::WriteContext;
use crate::command::error::CommandResult;
use crate::command::events::EventClass;
use crate::resp::Reply;
use crate::storage::{ListEnd, StorageResult};

/// `LPUSH key element [element ...]`
pub(super) fn lpush(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    push_and_reply(ctx, args, ListEnd::Head, reply)
}

/// `RPUSH key element [element ...]`
pub(super) fn rpush(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    push_and_reply(ctx, args, ListEnd::Tail, reply)
}

/// `LPUSHX key element [element ...]`
pub(super) fn lpushx(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    push_if_exists(ctx, args, ListEnd::Head, reply)
}

/// `RPUSHX key element [element ...]`
pub(super) fn rpushx(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    push_if_exists(ctx, args, ListEnd::Tail, reply)
}

pub(super) fn push_event(end: ListEnd) -> &'static str {
    if end == ListEnd::Head { "lpush" } else { "rpush" }
}

/// Pushes elements in order, creating the list if needed, and counts the changes. Returns the new length.
fn push(ctx: &mut WriteContext<'_>, key: &[u8], end: ListEnd, elements: &[&[u8]]) -> StorageResult<u64> {
    let (at, now) = (ctx.at(key), ctx.now);
    let len = ctx.engine_mut(at).list_push(at, end, elements, now)?;
    ctx.changed(elements.len() as u64, EventClass::List, push_event(end), key);
    Ok(len)
}

fn push_and_reply(ctx: &mut WriteContext<'_>, args: &[&[u8]], end: ListEnd, reply: &mut Reply<'_>) -> CommandResult {
    let len = push(ctx, args[1], end, &args[2..])?;
    reply.integer(len.cast_signed());
    Ok(())
}

fn push_if_exists(ctx: &mut WriteContext<'_>, args: &[&[u8]], end: ListEnd, reply: &mut Reply<'_>) -> CommandResult {
    if ctx.list(args[1])?.is_none() {
        reply.integer(0);
        return Ok(());
    }
    push_and_reply(ctx, args, end, reply)
}
