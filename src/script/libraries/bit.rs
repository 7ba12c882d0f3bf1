//! The `bit` library: bitwise operations on signed 32-bit integers.

use crate::script::vm::{Lua, Raise, Returned};

pub(super) fn open(lua: Lua<'_>) {
    lua.define(
        lua.push_table(0, 12),
        &[
            ("tobit", |lua| lua.return_number(bits(lua, 1)?)),
            ("bnot", |lua| lua.return_number(!bits(lua, 1)?)),
            ("bswap", |lua| lua.return_number(bits(lua, 1)?.swap_bytes())),
            ("band", |lua| fold(lua, |all, one| all & one)),
            ("bor", |lua| fold(lua, |all, one| all | one)),
            ("bxor", |lua| fold(lua, |all, one| all ^ one)),
            ("lshift", |lua| shift(lua, i32::wrapping_shl)),
            ("rshift", |lua| shift(lua, |value, by| value.cast_unsigned().wrapping_shr(by).cast_signed())),
            ("arshift", |lua| shift(lua, i32::wrapping_shr)),
            ("rol", |lua| shift(lua, i32::rotate_left)),
            ("ror", |lua| shift(lua, i32::rotate_right)),
            ("tohex", tohex),
        ],
    );
}

fn bits(lua: Lua<'_>, at: i32) -> Result<i32, Raise> {
    /// 2^52 + 2^51. Adding it to a number below 2^51 leaves the rounded number in the low bits of the significand.
    const BIAS: f64 = 6_755_399_441_055_744.0;
    let number = lua.number_argument(at)?;
    let is_biased = lua.is_redis_8() && !number.is_nan();
    Ok(if is_biased { (number + BIAS).to_bits() as i32 } else { number.round_ties_even() as i64 as i32 })
}

fn fold(lua: Lua<'_>, operation: fn(i32, i32) -> i32) -> Returned {
    lua.return_number((2..=lua.top()).try_fold(bits(lua, 1)?, |all, at| bits(lua, at).map(|one| operation(all, one)))?)
}

fn shift(lua: Lua<'_>, operation: fn(i32, u32) -> i32) -> Returned {
    lua.return_number(operation(bits(lua, 1)?, bits(lua, 2)?.cast_unsigned()))
}

fn tohex(lua: Lua<'_>) -> Returned {
    let (value, digits) = (bits(lua, 1)?, if lua.top() > 1 { bits(lua, 2)? } else { 8 });
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    lua.return_bytes(&text.as_bytes()[8 - digits.unsigned_abs().min(8) as usize..])
}
