//! The `struct` library, which packs values as C structures. Default sizes and byte order are always those of x86-64.

use crate::script::vm::{Lua, Raise, Returned, Type};

const INTEGER_MAX_BYTES: usize = 32;

pub(super) fn open(lua: Lua<'_>) {
    lua.define(lua.push_table(0, 3), &[("pack", pack), ("unpack", unpack), ("size", size)]);
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A fixed number of bytes. With size 0, `pack` takes the whole string, and `unpack` uses the previous value
    /// as the size.
    Bytes,
    /// A NUL-terminated string.
    Terminated,
}

struct Field {
    kind: Kind,
    offset: usize,
    size: usize,
}

struct Format<'l> {
    lua: Lua<'l>,
    rest: &'l [u8],
    /// Ignore unknown letters and digits instead of failing.
    is_lenient: bool,
    is_big_endian: bool,
    alignment: usize,
}

impl<'l> Format<'l> {
    fn new(lua: Lua<'l>) -> Result<Self, Raise> {
        let rest = lua.bytes_argument(1)?;
        lua.charge(rest.len() * 8);
        Ok(Self { lua, rest: lua.c_string(rest), is_lenient: false, is_big_endian: false, alignment: 1 })
    }

    fn number(&mut self, default: usize) -> Result<usize, Raise> {
        let digits;
        (digits, self.rest) = self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        if digits.is_empty() {
            return Ok(default);
        }
        Ok(String::from_utf8_lossy(digits).parse::<i32>().or(Err("integral size overflow"))? as usize)
    }

    /// Parses the next field, and places it at the first aligned position at or after `offset`.
    fn next(&mut self, offset: usize) -> Result<Option<Field>, Raise> {
        while let Some(&letter) = self.rest.split_off_first() {
            let integer = if letter.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            let (kind, size) = match letter {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.number(4)? {
                    size @ ..=INTEGER_MAX_BYTES => (integer, size),
                    size => {
                        return Err(format!("integral size {size} is larger than limit of {INTEGER_MAX_BYTES}").into());
                    }
                },
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Bytes, self.number(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.set_option(letter)?;
                    continue;
                }
            };
            let alignment = if kind == Kind::Bytes { 1 } else { size.clamp(1, self.alignment) };
            return Ok(Some(Field { kind, offset: offset.next_multiple_of(alignment), size }));
        }
        Ok(None)
    }

    fn set_option(&mut self, letter: u8) -> Result<(), Raise> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => match self.number(8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                alignment => return Err(format!("alignment {alignment} is not a power of 2").into()),
            },
            _ if self.is_lenient && letter.is_ascii_alphanumeric() => {}
            _ => {
                let why = format!("invalid format option '{}'", char::from(letter));
                return Err(if self.lua.is_redis_8() { self.lua.bad_argument(1, &why) } else { why.into() });
            }
        }
        Ok(())
    }
}

fn pack(lua: Lua<'_>) -> Returned {
    let (mut format, mut out, mut at) = (Format::new(lua)?, Vec::new(), 1);
    if lua.is_redis_8() {
        // As in Redis, push a nil, so that errors call the first missing argument "nil" instead of "no value".
        lua.push_nil();
    }
    while let Some(Field { kind, offset, size }) = format.next(out.len())? {
        lua.check_size(offset);
        out.resize(offset, 0);
        at += i32::from(kind != Kind::Padding);
        match kind {
            Kind::Padding => out.push(0),
            Kind::Bytes | Kind::Terminated => {
                let text = lua.bytes_argument(at)?;
                let taken = if size == 0 { Some(text) } else { text.get(..size) };
                out.extend(
                    taken.ok_or_else(|| lua.bad_argument(at + i32::from(lua.is_redis_8()), "string too short"))?,
                );
                out.extend((kind == Kind::Terminated).then_some(0));
            }
            Kind::Signed | Kind::Unsigned | Kind::Float => {
                let number = lua.number_argument(at)?;
                let bits = match (kind, size) {
                    (Kind::Float, 4) => (number as f32).to_bits().into(),
                    (Kind::Float, _) => number.to_bits(),
                    _ => number as i128 as u64,
                };
                out.extend(bits.to_le_bytes());
                out.resize(offset + size, 0);
                if format.is_big_endian {
                    out[offset..].reverse();
                }
            }
        }
    }
    lua.return_bytes(&out)
}

fn unpack(lua: Lua<'_>) -> Returned {
    let (mut format, data) = (Format::new(lua)?, lua.bytes_argument(2)?);
    let mut position = usize::try_from(lua.optional_integer(3, 1)?.saturating_sub(1))
        .map_err(|_| lua.bad_argument(3, "offset must be 1 or greater"))?;
    let too_short = || lua.bad_argument(2, "data string too short");
    lua.truncate(2);
    while let Some(Field { kind, offset, mut size }) = format.next(position)? {
        lua.reserve(2)?;
        let rest = data.get(offset..).ok_or_else(too_short)?;
        if kind == Kind::Terminated {
            size = memchr::memchr(0, rest).ok_or("unfinished string in data")?;
        } else if kind == Kind::Bytes && size == 0 {
            let before =
                lua.number(-1).filter(|_| lua.type_of(-1) == Type::Number || (lua.is_redis_8() && lua.top() > 2));
            size = before.ok_or("format 'c0' needs a previous size")? as usize;
            lua.pop();
        }
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        let shift_in = |bits: u64, &byte: &u8| bits << 8 | u64::from(byte);
        let bits =
            || if format.is_big_endian { bytes.iter().fold(0, shift_in) } else { bytes.iter().rfold(0, shift_in) };
        match kind {
            Kind::Padding => {}
            Kind::Bytes | Kind::Terminated => lua.push_bytes(bytes),
            Kind::Float if size == 4 => lua.push_number(f32::from_bits(bits() as u32).into()),
            Kind::Float => lua.push_number(f64::from_bits(bits())),
            Kind::Unsigned => lua.push_number(bits() as f64),
            Kind::Signed => {
                let unused = 64 - 8 * size.clamp(1, 8);
                lua.push_number(((bits() << unused).cast_signed() >> unused) as f64);
            }
        }
        position = offset + size + usize::from(kind == Kind::Terminated);
    }
    lua.push_number((position + 1) as f64);
    Ok(lua.top() - 2)
}

fn size(lua: Lua<'_>) -> Returned {
    let (mut format, mut total) = (Format { is_lenient: lua.is_redis_8(), ..Format::new(lua)? }, 0);
    while let Some(Field { kind, offset, size }) = format.next(total)? {
        if size == 0 && matches!(kind, Kind::Bytes | Kind::Terminated) {
            let why = match kind {
                _ if !lua.is_redis_8() => "options 'c0' - 's' have undefined sizes",
                Kind::Bytes => "option 'c0' has no fixed size",
                _ => "option 's' has no fixed size",
            };
            return Err(lua.bad_argument(1, why));
        }
        total = offset + size;
    }
    lua.return_number(total as f64)
}
