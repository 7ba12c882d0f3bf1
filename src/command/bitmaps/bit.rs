//! SETBIT and GETBIT.

use super::bit_offset;
use crate::command::context::{ReadContext, WriteContext};
use crate::command::error::{CommandError, CommandResult};
use crate::command::events::EventClass;
use crate::resp::Reply;
use crate::types::bits;

/// `SETBIT key offset value`
pub(super) fn setbit(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const BIT: CommandError = CommandError::Static("ERR bit is not an integer or out of range");
    let offset = bit_offset(args[2], ctx.shared.bulk_max_bytes, None)?;
    let on = match args[3] {
        b"0" => false,
        b"1" => true,
        _ => return Err(BIT),
    };
    let (index, mut byte) = ((offset / 8) as usize, [0]);
    let string = ctx.read_string(args[1])?.unwrap_or_default();
    string.copy_to(index, &mut byte)?;
    let (before, reaches) = (bits::get(&byte, offset % 8), index < string.len());
    drop(string);
    if !reaches || before != on {
        let flipped = u8::from(before != on) << (7 - offset % 8);
        ctx.write_string(args[1], &[(index, &[byte[0] ^ flipped])])?;
        ctx.changed(1, EventClass::String, "setbit", args[1]);
    }
    reply.integer(i64::from(before));
    Ok(())
}

/// `GETBIT key offset`
pub(super) fn getbit(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let offset = bit_offset(args[2], ctx.shared.bulk_max_bytes, None)?;
    let mut byte = [0];
    ctx.read_string(args[1])?.unwrap_or_default().copy_to((offset / 8) as usize, &mut byte)?;
    reply.integer(i64::from(bits::get(&byte, offset % 8)));
    Ok(())
}
