//! INCR, DECR and their variants.

use crate::command::context::WriteContext;
use crate::command::error::{CommandError, CommandResult, NOT_FLOAT, NOT_INTEGER};
use crate::command::events::EventClass;
use crate::resp::Reply;
use crate::storage::{Address, Expiry};
use crate::types::decimal::{LongDouble, TEXT_MAX_BYTES};
use crate::types::number::parse_i64;

pub(in crate::command) const OVERFLOW: CommandError = CommandError::Static("ERR increment or decrement would overflow");
pub(in crate::command) const NOT_FINITE: CommandError =
    CommandError::Static("ERR increment would produce NaN or Infinity");

pub(super) fn incr(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    add(ctx, args[1], 1, reply)
}

pub(super) fn decr(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    add(ctx, args[1], -1, reply)
}

/// `INCRBY key increment`
pub(super) fn incrby(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let increment = parse_i64(args[2]).ok_or(NOT_INTEGER)?;
    add(ctx, args[1], increment, reply)
}

/// `DECRBY key decrement`
pub(super) fn decrby(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const NO_OPPOSITE: CommandError = CommandError::Static("ERR decrement would overflow");
    let decrement = parse_i64(args[2]).ok_or(NOT_INTEGER)?;
    add(ctx, args[1], decrement.checked_neg().ok_or(NO_OPPOSITE)?, reply)
}

fn add(ctx: &mut WriteContext<'_>, key: &[u8], increment: i64, reply: &mut Reply<'_>) -> CommandResult {
    let (at, now) = (ctx.at(key), ctx.now);
    let new = match ctx.engine_mut(at).increment(at, increment, now) {
        Some(new) => new,
        None => read_and_add(ctx, at, increment)?,
    };
    ctx.changed(1, EventClass::String, "incrby", key);
    reply.integer(new);
    Ok(())
}

/// Parses the string at a key, if there is one. Reads only the start of a string that is too long to be a number.
pub(super) fn stored_number<T>(
    ctx: &WriteContext<'_>,
    key: &[u8],
    parse: fn(&[u8]) -> Option<T>,
    invalid: CommandError,
) -> Result<Option<T>, CommandError> {
    let Some(string) = ctx.read_string(key)? else { return Ok(None) };
    parse(&string.head(TEXT_MAX_BYTES)?).map(Some).ok_or(invalid)
}

fn read_and_add(ctx: &mut WriteContext<'_>, at: Address<'_>, increment: i64) -> Result<i64, CommandError> {
    let now = ctx.now;
    let old = stored_number(ctx, at.key, parse_i64, NOT_INTEGER)?.unwrap_or(0);
    let new = old.checked_add(increment).ok_or(OVERFLOW)?;
    ctx.engine_mut(at).set_string(at, itoa::Buffer::new().format(new).as_bytes(), Expiry::Keep, now)?;
    Ok(new)
}

/// `INCRBYFLOAT key increment`
pub(super) fn incrbyfloat(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let old = stored_number(ctx, args[1], LongDouble::parse, NOT_FLOAT)?.unwrap_or(LongDouble::ZERO);
    let increment = LongDouble::parse(args[2]).ok_or(NOT_FLOAT)?;
    let new = old + increment;
    if !new.is_finite() {
        return Err(NOT_FINITE);
    }
    let text = new.to_human_string();
    // Redis stores the result as text even if it is an integer.
    let (at, now) = (ctx.at(args[1]), ctx.now);
    ctx.engine_mut(at).set_text(at, text.as_bytes(), Expiry::Keep, now)?;
    ctx.changed(1, EventClass::String, "incrbyfloat", args[1]);
    reply.bulk(text.as_bytes());
    Ok(())
}
