//! APPEND and SETRANGE.

use crate::command::context::WriteContext;
use crate::command::error::{CommandError, CommandResult, NOT_INTEGER};
use crate::command::events::EventClass;
use crate::command::text::reply_len;
use crate::resp::Reply;
use crate::storage::Expiry;
use crate::types::number::parse_i64;

/// `APPEND key value`
pub(super) fn append(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (key, value) = (args[1], args[2]);
    let Some(old_len) = ctx.read_string(key)?.map(|old| old.len()) else {
        ctx.set_string(key, value, Expiry::Clear)?;
        ctx.notify(EventClass::String, "append", key);
        reply_len(value.len(), reply);
        return Ok(());
    };
    let new_len = old_len + value.len();
    ctx.check_string_length(new_len as u64)?;
    ctx.write_string(key, &[(old_len, value)])?;
    ctx.changed(1, EventClass::String, "append", key);
    reply_len(new_len, reply);
    Ok(())
}

/// `SETRANGE key offset value`. Any gap is padded with zero bytes.
pub(super) fn setrange(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const OFFSET: CommandError = CommandError::Static("ERR offset is out of range");
    let (key, value) = (args[1], args[3]);
    let offset = parse_i64(args[2]).ok_or(NOT_INTEGER)?;
    let offset = u64::try_from(offset).map_err(|_negative| OFFSET)?;
    let old_len = ctx.read_string(key)?.map_or(0, |old| old.len());
    if value.is_empty() {
        reply_len(old_len, reply);
        return Ok(());
    }
    ctx.check_string_length(offset.saturating_add(value.len() as u64))?;
    let start = usize::try_from(offset).expect("strings in memory are shorter than the address space");
    ctx.write_string(key, &[(start, value)])?;
    ctx.changed(1, EventClass::String, "setrange", key);
    reply_len(old_len.max(start + value.len()), reply);
    Ok(())
}
