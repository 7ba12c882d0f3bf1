//! Commands that read strings.

use std::ops::Range;

use crate::command::context::ReadContext;
use crate::command::error::{CommandError, CommandResult, NOT_INTEGER};
use crate::command::text::{reply_found, reply_len, reply_range, reply_string};
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::resp::Reply;
use crate::storage::{StorageError, StorageResult};
use crate::types::number::parse_i64;

pub(super) fn get(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    Ok(reply_value(ctx, args[1], reply)?)
}

#[inline(always)]
fn reply_value(ctx: &ReadContext<'_>, key: &[u8], reply: &mut Reply<'_>) -> StorageResult<()> {
    if ctx.store.has_files() {
        return reply_from_files(ctx, key, reply);
    }
    match ctx.string(key)? {
        Some(value) => reply_string(&value, reply),
        None => reply.null(),
    }
    Ok(())
}

#[inline(never)]
fn reply_from_files(ctx: &ReadContext<'_>, key: &[u8], reply: &mut Reply<'_>) -> StorageResult<()> {
    reply_found(ctx.read_string(key)?.as_ref(), reply)
}

/// `MGET key [key ...]`. A key of another type yields nil.
pub(super) fn mget(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    reply.array(args.len() - 1);
    for keys in args[1..].chunks(LOOK_AHEAD_COMMANDS_MAX) {
        ctx.store.prefetch_all(ctx.db, keys.iter().copied());
        if reply.is_cut() {
            break;
        }
        for key in keys {
            match reply_value(ctx, key, reply) {
                Err(StorageError::WrongType) => reply.null(),
                result => result?,
            }
        }
    }
    Ok(())
}

pub(super) fn strlen(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    reply_len(ctx.read_string(args[1])?.map_or(0, |string| string.len()), reply);
    Ok(())
}

/// `GETRANGE key start end`, and `SUBSTR`, its older name.
pub(super) fn getrange(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (start, end) = (integer(args[2])?, integer(args[3])?);
    let string = ctx.read_string(args[1])?.unwrap_or_default();
    Ok(reply_range(&string, range(string.len(), start, end), reply)?)
}

fn integer(arg: &[u8]) -> Result<i64, CommandError> {
    parse_i64(arg).ok_or(NOT_INTEGER)
}

/// Converts the inclusive `start` and `end` to a byte range. Negative indexes count from the end.
fn range(len: usize, start: i64, end: i64) -> Range<usize> {
    if start < 0 && end < 0 && start > end {
        return 0..0;
    }
    let len = i64::try_from(len).expect("lengths in memory fit an i64");
    let from_start = |position: i64| if position < 0 { (len + position).max(0) } else { position };
    let start = from_start(start);
    let end = from_start(end).min(len - 1);
    if start > end {
        return 0..0;
    }
    let index = |position: i64| usize::try_from(position).expect("positions were made positive");
    index(start)..index(end) + 1
}

#[cfg(test)]
mod tests {
    use super::range;

    #[test]
    fn slices_follow_redis() {
        for (start, end, expected) in [
            (0, 3, "Hell"),
            (0, -1, "Hello"),
            (-3, -1, "llo"),
            (-1, -3, ""),
            (3, 1, ""),
            (5, 9, ""),
            (-100, 100, "Hello"),
            (0, -100, "H"),
            (i64::MIN, i64::MAX, "Hello"),
        ] {
            assert_eq!(&"Hello"[range(5, start, end)], expected, "{start} {end}");
        }
        assert_eq!(range(0, 0, -1), 0..0);
    }
}
