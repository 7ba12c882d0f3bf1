//! Commands that return the type, length, member names, size or RESP form of JSON values.

use super::access::{Query, Target, is_legacy, reply_count};
use super::errors::{EXPECTED_OBJECT, EXPECTED_STRING, NO_ARRAY, NO_KEY, NO_OBJECT, NO_PATH};
use crate::command::context::ReadContext;
use crate::command::error::CommandResult;
use crate::level::Level;
use crate::resp::{Protocol, Reply};
use crate::types::json::Value;
use crate::types::json::limits::{LimitError, REPLY_MAX_BYTES, Work};

/// An upper bound on the RESP overhead of a string.
const FRAMING_BYTES: usize = 16;

const LENGTH: Query =
    Query { no_key: Some(NO_KEY), legacy_no_key: None, legacy_no_match: Some(NO_PATH), legacy_wrong_type: None };

/// `JSON.TYPE key [path]`
pub(super) fn type_of(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let start = reply.len();
    if reply.protocol() == Protocol::Resp3 {
        reply.array(1);
    }
    let name = |value: &Value| Ok(Some(value.type_name()));
    let result = Query::NIL.run(ctx, Target::of(args), reply, name, |reply, name| reply.bulk(name.as_bytes()));
    result.inspect_err(|_| reply.truncate(start))
}

/// `JSON.STRLEN key [path]`
pub(super) fn strlen(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let len = |value: &Value| Ok(if let Value::String(text) = value { Some(text.len()) } else { None });
    Query { legacy_wrong_type: Some(EXPECTED_STRING), ..LENGTH }.run(ctx, Target::of(args), reply, len, reply_count)
}

/// `JSON.ARRLEN key [path]`
pub(super) fn arrlen(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let len = |value: &Value| Ok(if let Value::Array(array) = value { Some(array.len()) } else { None });
    Query { legacy_wrong_type: Some(NO_ARRAY), ..LENGTH }.run(ctx, Target::of(args), reply, len, reply_count)
}

/// `JSON.OBJLEN key [path]`
pub(super) fn objlen(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let len = |value: &Value| Ok(if let Value::Object(object) = value { Some(object.len()) } else { None });
    let query = Query { no_key: Some(NO_OBJECT), legacy_wrong_type: Some(EXPECTED_OBJECT), ..Query::NIL };
    query.run(ctx, Target::of(args), reply, len, reply_count)
}

/// `JSON.OBJKEYS key [path]`
pub(super) fn objkeys(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let mut room_bytes = REPLY_MAX_BYTES;
    let object = |value: &Value| {
        let Value::Object(object) = value else { return Ok(None) };
        let bytes = object.iter().map(|(name, _)| name.len() + FRAMING_BYTES).sum();
        room_bytes = room_bytes.checked_sub(bytes).ok_or(LimitError::Reply)?;
        Ok(Some(object.clone()))
    };
    let query = Query { no_key: Some(NO_KEY), legacy_wrong_type: Some(NO_OBJECT), ..Query::NIL };
    query.run(ctx, Target::of(args), reply, object, |reply, object| {
        reply.array(object.len());
        object.iter().for_each(|(name, _)| reply.bulk(name.as_bytes()));
    })
}

/// `JSON.RESP key [path]`
pub(super) fn resp(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let mut room_bytes = REPLY_MAX_BYTES;
    let measured = |value: &Value| {
        room_bytes = room_bytes.checked_sub(value.size_bytes()).ok_or(LimitError::Reply)?;
        Ok(Some(value.clone()))
    };
    let query = Query { legacy_no_match: Some(NO_PATH), ..Query::NIL };
    query.run(ctx, Target::of(args), reply, measured, |reply, value| reply_value(reply, &value))
}

pub(super) fn reply_value(reply: &mut Reply<'_>, value: &Value) {
    match value {
        _ if reply.check_limit() => {}
        Value::Null => reply.null(),
        Value::Bool(value) => reply.simple(if *value { "true" } else { "false" }),
        Value::Int(number) => reply.integer(*number),
        Value::UInt(number) => reply.double(*number as f64),
        Value::Float(number) => reply.double(*number),
        Value::String(text) => reply.bulk(text.as_bytes()),
        Value::Array(array) => {
            reply.array(1 + array.len());
            reply.simple("[");
            array.iter().for_each(|element| reply_value(reply, &element));
        }
        Value::Object(object) => {
            reply.array(1 + 2 * object.len());
            reply.simple("{");
            for (name, value) in object.iter() {
                reply.bulk(name.as_bytes());
                reply_value(reply, value);
            }
        }
    }
}

/// `JSON.DEBUG MEMORY key [path]` and `JSON.DEBUG HELP`
pub(super) fn debug(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    if args[1].eq_ignore_ascii_case(b"HELP") {
        // Unlike other HELP replies, this one has one bulk string per subcommand.
        reply.array(2);
        reply.bulk(b"MEMORY <key> [path] - estimates the memory of values");
        reply.bulk(b"HELP                - describes the subcommands");
        return Ok(());
    }
    let target = Target::of(&args[1..]);
    if ctx.meta(target.key)?.is_none() {
        if is_legacy(target.path) {
            reply.integer(0)
        } else {
            reply.array(0)
        }
        return Ok(());
    }
    let mut work = Work::default();
    let size = |value: &Value| {
        let bytes = value.size_bytes();
        work.charge(bytes)?;
        Ok(Some(if ctx.level >= Level::PACKED_ARRAYS { value.packed_bytes() } else { bytes }))
    };
    Query { legacy_no_match: Some(NO_PATH), ..Query::NIL }.run(ctx, target, reply, size, reply_count)
}
