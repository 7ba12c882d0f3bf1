//! The `JSON.ARR*` commands that edit or search arrays.

use super::access::{Edit, Query, Target, is_legacy, reply_count};
use super::errors::{EXPECTED_ARRAY, NO_ARRAY, NO_PATH, invalid_operand, wrong_arity};
use crate::command::context::{ReadContext, WriteContext};
use crate::command::error::{CommandError, CommandResult};
use crate::resp::Reply;
use crate::types::json::limits::{REPLY_MAX_BYTES, Work, check_size};
use crate::types::json::{Node, Style, Value, parse};
use crate::types::number::parse_i64;

fn edit(event: &'static str, growth_bytes: usize) -> Edit {
    Edit { event, accepts: |value| matches!(value, Value::Array(_)), growth_bytes }
}

fn len_of(node: &Node<'_>) -> usize {
    if let Value::Array(array) = node.value() { array.len() } else { 0 }
}

fn index(arg: &[u8]) -> Result<i64, CommandError> {
    parse_i64(arg).ok_or(CommandError::Static("Couldn't parse as integer"))
}

/// Resolves a negative index, which counts from the end. The result may be out of bounds.
fn from_start(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}

/// Resolves an index and clamps it to the array's bounds. Returns 0 for an empty array.
fn nearest(index: i64, len: usize) -> usize {
    from_start(index, len).min(len as i64 - 1).max(0) as usize
}

/// Parses JSON values, and returns them with their total size in bytes.
fn new_elements(texts: &[&[u8]]) -> Result<(Vec<Value>, usize), CommandError> {
    let (mut values, mut size_bytes) = (Vec::with_capacity(texts.len()), 0);
    for text in texts {
        let value = parse(text)?;
        size_bytes += value.size_bytes();
        check_size(size_bytes)?;
        values.push(value);
    }
    Ok((values, size_bytes))
}

/// `JSON.ARRAPPEND key path value [value ...]`
pub(super) fn arrappend(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (values, size_bytes) = new_elements(&args[3..])?;
    let edited = edit("json.arrappend", size_bytes).run(ctx, Target::of(args), |node| {
        let len = len_of(node);
        node.splice(len..len, &values)?;
        Ok(Some(len + values.len()))
    })?;
    edited.reply(reply, NO_ARRAY, reply_count)
}

/// `JSON.ARRINSERT key path index value [value ...]`
pub(super) fn arrinsert(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let index = index(args[3])?;
    let (values, size_bytes) = new_elements(&args[4..])?;
    let edited = edit("json.arrinsert", size_bytes).run(ctx, Target::of(args), |node| {
        let len = len_of(node);
        let position = usize::try_from(from_start(index, len)).ok().filter(|&position| position <= len);
        let position = position.ok_or(CommandError::Static("ERR index out of bounds"))?;
        node.splice(position..position, &values)?;
        Ok(Some(len + values.len()))
    })?;
    edited.reply(reply, NO_ARRAY, reply_count)
}

/// `JSON.ARRPOP key [path [index]]`
pub(super) fn arrpop(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let target = Target::of(args);
    // Redis ignores an index that is not an integer.
    let index = args.get(3).and_then(|arg| parse_i64(arg)).unwrap_or(-1);
    // With a legacy path, an empty array counts as edited and yields nil.
    let result_if_empty = is_legacy(target.path).then_some(None);
    let mut room_bytes = REPLY_MAX_BYTES;
    let edited = edit("json.arrpop", 0).run(ctx, target, |node| {
        let position = nearest(index, len_of(node));
        let Some(element) = node.value().child(position) else { return Ok(result_if_empty.clone()) };
        let text = Style::default().print(&element, room_bytes)?.into_boxed_slice();
        room_bytes -= text.len();
        node.splice(position..position + 1, &[])?;
        Ok(Some(Some(text)))
    })?;
    edited.reply(reply, NO_ARRAY, |reply, text| match text {
        Some(text) => reply.bulk(&text),
        None => reply.null(),
    })
}

/// `JSON.ARRTRIM key path start stop`
pub(super) fn arrtrim(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (start, stop) = (index(args[3])?, index(args[4])?);
    let edited = edit("json.arrtrim", 0).run(ctx, Target::of(args), |node| {
        let len = len_of(node);
        let end = len.min(nearest(stop, len) + 1);
        let start = from_start(start, len).clamp(0, end as i64) as usize;
        node.trim(start..end)?;
        Ok(Some(end - start))
    })?;
    edited.reply(reply, NO_ARRAY, reply_count)
}

/// `JSON.ARRINDEX key path value [start [stop]]`
pub(super) fn arrindex(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let bound = |at: usize| args.get(at).map_or(Ok(0), |arg| index(arg));
    let (start, stop) = (bound(4)?, bound(5)?);
    if args.len() > 6 {
        return Err(wrong_arity(args));
    }
    let wanted = parse(args[3]).map_err(|error| invalid_operand(&error))?;
    let mut work = Work::default();
    let search = |value: &Value| {
        let Value::Array(array) = value else { return Ok(None) };
        let len = array.len();
        let end = if stop == 0 { len } else { from_start(stop, len).clamp(0, len as i64) as usize };
        for position in nearest(start, len)..end {
            let Some(element) = array.get(position) else { break };
            work.charge(element.size_bytes())?;
            if *element == wanted {
                return Ok(Some(position as i64));
            }
        }
        Ok(Some(-1))
    };
    let query = Query {
        no_key: Some(NO_PATH),
        legacy_no_key: Some(NO_PATH),
        legacy_no_match: Some(NO_PATH),
        legacy_wrong_type: Some(EXPECTED_ARRAY),
    };
    query.run(ctx, Target::of(args), reply, search, |reply, position| reply.integer(position))
}
