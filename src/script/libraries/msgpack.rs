//! The `cmsgpack` library.

use rmp::{Marker, decode, encode};

use super::json::shape;
use crate::script::vm::{Lua, Raise, Returned, Type};

/// As in Redis, a table that is nested deeper than this is packed as nil.
const PACK_DEPTH_MAX: usize = 16;
const UNPACK_DEPTH_MAX: usize = 500;
const MISSING: &str = "Missing bytes in input.";

pub(super) fn open(lua: Lua<'_>) {
    let library = lua.push_table(0, 4);
    lua.define(
        library,
        &[
            ("pack", pack),
            ("unpack", |lua| Ok(unpack(lua, i64::MAX, 0)? - 1)),
            ("unpack_one", |lua| unpack(lua, 1, lua.optional_integer(2, 0)?)),
            ("unpack_limit", |lua| unpack(lua, lua.number_argument(2)? as i64, lua.optional_integer(3, 0)?)),
        ],
    );
    if lua.is_redis_8() {
        super::add_name(lua, library, "cmsgpack", "lua-cmsgpack 0.4.0");
    }
}

fn pack(lua: Lua<'_>) -> Returned {
    if lua.top() == 0 {
        return Err(lua.bad_argument(0, "MessagePack pack needs input."));
    }
    let mut out = Vec::new();
    (1..=lua.top()).try_for_each(|at| write(lua, at, 0, &mut out))?;
    lua.return_bytes(&out)
}

fn written<T, E>(result: Result<T, E>) {
    assert!(result.is_ok(), "a vector takes all bytes");
}

fn write(lua: Lua<'_>, at: i32, depth: usize, out: &mut Vec<u8>) -> Result<(), Raise> {
    lua.charge(8);
    lua.check_size(out.len());
    match lua.type_of(at) {
        Type::Boolean => written(encode::write_bool(out, lua.is_true(at))),
        Type::Number => match lua.number_argument(at)? {
            number if number as i64 as f64 == number && number < i64::MAX as f64 => {
                written(encode::write_sint(out, number as i64));
            }
            number if f64::from(number as f32) == number => written(encode::write_f32(out, number as f32)),
            number => written(encode::write_f64(out, number)),
        },
        Type::String => lua.with_bytes(at, |text| {
            written(encode::write_str_len(out, text.len() as u32));
            out.extend(text);
        }),
        Type::Table if depth < PACK_DEPTH_MAX => {
            lua.reserve(4)?;
            let (count, highest) = shape(lua, at)?;
            if highest != Some(count) {
                written(encode::write_map_len(out, count as u32));
                return lua.each_pair(at, |key, value| {
                    write(lua, key, depth + 1, out)?;
                    write(lua, value, depth + 1, out)
                });
            }
            written(encode::write_array_len(out, count as u32));
            for index in 1..=count {
                lua.element(at, index);
                write(lua, lua.top(), depth + 1, out)?;
                lua.pop();
            }
        }
        _ => written(encode::write_nil(out)),
    }
    Ok(())
}

/// Returns to Lua the offset of the remaining input, or -1 at its end, followed by up to `limit` values.
fn unpack(lua: Lua<'_>, limit: i64, offset: i64) -> Returned {
    lua.pinning(1, |pinned| {
        push_values(lua, pinned.bytes(1).ok_or_else(|| lua.expected(1, "string"))?, limit, offset)
    })?;
    lua.replace(1);
    // If both the limit and the offset are 0, Redis returns all values and omits the offset.
    Ok(lua.top() - i32::from(lua.is_redis_8() && limit == 0 && offset == 0))
}

/// Pushes the values for [`unpack`], and then the offset.
fn push_values(lua: Lua<'_>, all: &[u8], limit: i64, offset: i64) -> Result<(), Raise> {
    if limit < 0 || offset < 0 {
        // Redis's message shows the input length instead of the limit.
        let limit = if lua.is_redis_8() { all.len() as i64 } else { limit };
        return Err(format!("Invalid request to unpack with offset of {offset} and limit of {limit}.").into());
    }
    if lua.is_redis_8() && limit == 0 && offset == 0 {
        return push_values(lua, all, i64::MAX, 0);
    }
    let beyond = || format!("Start offset {offset} greater than input length {}.", all.len());
    let mut rest = all.get(offset as usize..).ok_or_else(beyond)?;
    lua.truncate(1);
    while !rest.is_empty() && i64::from(lua.top()) <= limit {
        read(lua, &mut rest, 0)?;
    }
    lua.push_number(if rest.is_empty() { -1.0 } else { (all.len() - rest.len()) as f64 });
    Ok(())
}

fn read(lua: Lua<'_>, rest: &mut &[u8], depth: usize) -> Result<(), Raise> {
    lua.charge(8);
    lua.reserve(3)?;
    match Marker::from_u8(*rest.first().ok_or(MISSING)?) {
        _ if depth > UNPACK_DEPTH_MAX => return Err("stack overflow".into()),
        Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
            let table = lua.push_table(0, 0);
            for index in 1..=decode::read_array_len(rest).or(Err(MISSING))? {
                read(lua, rest, depth + 1)?;
                lua.set_element(table, index as usize);
            }
        }
        Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
            let table = lua.push_table(0, 0);
            for _ in 0..decode::read_map_len(rest).or(Err(MISSING))? {
                read(lua, rest, depth + 1)?;
                read(lua, rest, depth + 1)?;
                lua.set(table)?;
            }
        }
        marker => read_scalar(lua, marker, rest)?,
    }
    Ok(())
}

fn read_scalar(lua: Lua<'_>, marker: Marker, rest: &mut &[u8]) -> Result<(), &'static str> {
    use Marker::{F32, F64, FixNeg, FixPos, I8, I16, I32, I64, U8, U16, U32, U64};
    match marker {
        Marker::Null => decode::read_nil(rest).map(|()| lua.push_nil()).or(Err(MISSING))?,
        Marker::True | Marker::False => lua.push_bool(decode::read_bool(rest).or(Err(MISSING))?),
        F32 => lua.push_number(decode::read_f32(rest).or(Err(MISSING))?.into()),
        F64 => lua.push_number(decode::read_f64(rest).or(Err(MISSING))?),
        U64 if lua.is_redis_8() => lua.push_number(decode::read_u64(rest).or(Err(MISSING))?.cast_signed() as f64),
        FixPos(_) | FixNeg(_) | U8 | U16 | U32 | U64 | I8 | I16 | I32 | I64 => {
            lua.push_number(decode::read_int(rest).or(Err(MISSING))?);
        }
        Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
            let length = decode::read_str_len(rest).or(Err(MISSING))?;
            lua.push_bytes(rest.split_off(..length as usize).ok_or(MISSING)?);
        }
        _ => return Err("Bad data format in input."),
    }
    Ok(())
}
