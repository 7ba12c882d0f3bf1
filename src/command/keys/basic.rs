//! DEL, UNLINK, EXISTS, TOUCH and TYPE.

use crate::command::context::{ReadContext, WriteContext};
use crate::command::error::CommandResult;
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::resp::Reply;

/// `DEL key [key ...]` and `UNLINK key [key ...]`
pub(super) fn del(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let mut removed = 0;
    for keys in args[1..].chunks(LOOK_AHEAD_COMMANDS_MAX) {
        if keys.len() > 1 {
            ctx.store.prefetch_all(ctx.db, keys.iter().copied());
        }
        for key in keys {
            removed += i64::from(ctx.remove(key)?);
        }
    }
    reply.integer(removed);
    Ok(())
}

/// `EXISTS key [key ...]`. A key that is named twice counts twice.
pub(super) fn exists(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let mut found = 0;
    for keys in args[1..].chunks(LOOK_AHEAD_COMMANDS_MAX) {
        if keys.len() > 1 {
            ctx.store.prefetch_all(ctx.db, keys.iter().copied());
        }
        for key in keys {
            found += i64::from(ctx.probe(key)?.is_some());
        }
    }
    reply.integer(found);
    Ok(())
}

pub(super) fn touch(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let mut found = 0;
    for key in &args[1..] {
        if ctx.probe(key)?.is_some() {
            // TOUCH updates the access time even under CLIENT NO-TOUCH.
            let at = ctx.at(key);
            ctx.engine(at).touch(at, ctx.now);
            found += 1;
        }
    }
    reply.integer(found);
    Ok(())
}

pub(super) fn type_of(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    reply.simple(ctx.probe(args[1])?.map_or("none", |meta| meta.kind.name()));
    Ok(())
}
