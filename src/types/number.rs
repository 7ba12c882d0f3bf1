//! Parses and formats numbers exactly as Redis does.
//!
//! Clients rely on which strings Redis accepts as numbers, so these parsers accept what the C library accepts,
//! except for what Redis additionally rejects.

mod float_text;
mod grisu;

use std::fmt;
use std::io::Write as _;

use crate::level::Level;
pub(super) use float_text::{Digits, FloatText, Rounded, round_binary, scan_float};

/// Parses an `i64` like Redis's `string2ll`: an optional `-`, then digits without a leading zero, and nothing else.
/// `-0` is rejected.
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [b'0'] => return (!negative).then_some(0),
        // An i64 has at most 19 digits, and any 19 digits fit a u64.
        [b'1'..=b'9', ..] if digits.len() <= 19 => {}
        _ => return None,
    }
    let magnitude = match digits.len() {
        4..=8 => parse_word(digits)?,
        _ => digits.iter().try_fold(0, |magnitude, byte| {
            let digit = byte.wrapping_sub(b'0');
            (digit <= 9).then(|| magnitude * 10 + u64::from(digit))
        })?,
    };
    if negative { 0i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
}

/// Parses four to eight decimal digits at once, because the exit of a loop over them would be mispredicted.
#[inline]
fn parse_word(digits: &[u8]) -> Option<u64> {
    const fn each(byte: u8) -> u64 {
        u64::from_le_bytes([byte; 8])
    }
    let [first, last] = [digits.first_chunk()?, digits.last_chunk()?].map(|&four| u64::from(u32::from_le_bytes(four)));
    // The two halves may overlap. Digits become their values, behind leading zeros.
    let unused_bits = 8 * (8 - digits.len());
    let word = (first << unused_bits | last << 32) ^ (each(b'0') << unused_bits);
    if (word | word.wrapping_add(each(6))) & each(0xf0) != 0 {
        return None;
    }
    let pairs = (word * 10 + (word >> 8)) & 0x00ff_00ff_00ff_00ff;
    let fours = (pairs * 100 + (pairs >> 16)) & 0x0000_ffff_0000_ffff;
    Some((fours & 0xffff) * 10_000 + (fours >> 32))
}

/// Parses a `u64` like Redis's `string2ull`, which falls back to `strtoull`: leading whitespace, a `+` and leading
/// zeros are allowed.
///
/// One quirk is not reproduced: `strtoull` parses `-05` as 2^64 - 5. Here a minus sign is accepted only for zero.
pub(crate) fn parse_u64(text: &[u8]) -> Option<u64> {
    let text = &text[text.iter().take_while(|byte| is_c_space(**byte)).count()..];
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() {
        return None;
    }
    let mut value = 0u64;
    for byte in digits {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value.checked_mul(10)?.checked_add(u64::from(digit))?;
    }
    (!negative || value == 0).then_some(value)
}

/// Parses a double like Redis's `getDoubleFromObject`: anything that `strtod` accepts (decimal, hexadecimal, and `inf`
/// or `infinity` in any case). Rejects surrounding whitespace, NaN, overflow, and underflow to zero.
pub fn parse_f64(text: &[u8]) -> Option<f64> {
    /// Every integer with up to this many digits is exactly representable as a double.
    const EXACT_DIGITS_MAX: usize = 15;
    let add_digit = |whole: u64, byte: &u8| byte.is_ascii_digit().then(|| whole * 10 + u64::from(byte - b'0'));
    if (1..=EXACT_DIGITS_MAX).contains(&text.len())
        && let Some(whole) = text.iter().try_fold(0, add_digit)
    {
        return Some(whole as f64);
    }
    match scan_float(text)? {
        FloatText::Infinity { negative: true } => Some(f64::NEG_INFINITY),
        FloatText::Infinity { negative: false } => Some(f64::INFINITY),
        FloatText::Decimal(digits) => {
            let value: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
            let lost = value.is_infinite() || (value == 0.0 && !digits.is_zero());
            (!lost).then_some(value)
        }
        FloatText::Hexadecimal(digits) => hexadecimal_f64(&digits),
    }
}

fn hexadecimal_f64(digits: &Digits<'_>) -> Option<f64> {
    let (significand, exponent, sticky) = digits.hexadecimal_parts();
    let magnitude = match round_binary(significand, exponent, sticky, 53, -1074, 971) {
        Rounded::Overflow => return None,
        Rounded::Finite { mantissa: 0, .. } if !digits.is_zero() => return None,
        Rounded::Finite { mantissa: 0, .. } => 0.0,
        Rounded::Finite { mantissa, exponent } => {
            // Bit 52 is the implicit leading bit. If it is clear, the number is subnormal and its biased exponent is 0.
            let biased = if mantissa >> 52 == 0 { 0 } else { (exponent + 1075).unsigned_abs().into() };
            f64::from_bits((biased << 52) | (mantissa & ((1 << 52) - 1)))
        }
    };
    Some(if digits.negative { -magnitude } else { magnitude })
}

/// `isspace` of the C locale.
pub(crate) fn is_c_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// A formatted double in a stack buffer.
#[derive(Clone, Copy)]
pub struct FloatString {
    bytes: [u8; FloatString::CAPACITY],
    length: usize,
}

impl FloatString {
    /// The longest output has 25 bytes: a sign, 17 digits and 7 zeros.
    const CAPACITY: usize = 32;

    fn new() -> Self {
        Self { bytes: [0; Self::CAPACITY], length: 0 }
    }

    fn push(&mut self, bytes: &[u8]) {
        self.bytes[self.length..self.length + bytes.len()].copy_from_slice(bytes);
        self.length += bytes.len();
    }

    fn push_zeros(&mut self, count: usize) {
        self.push(&b"00000000000000000"[..count]);
    }

    /// Writes digits in positional notation. `exponent` is the decimal exponent of the first digit.
    fn push_positional(&mut self, digits: &[u8], exponent: i32) {
        let Ok(zeros) = usize::try_from(exponent) else {
            self.push(b"0.");
            self.push_zeros(exponent.unsigned_abs() as usize - 1);
            return self.push(digits);
        };
        let (before, after) = digits.split_at(digits.len().min(zeros + 1));
        self.push(before);
        self.push_zeros(zeros + 1 - before.len());
        if !after.is_empty() {
            self.push(b".");
            self.push(after);
        }
    }

    /// Writes scientific notation. `exponent` is that of the first digit, zero-padded to `exponent_width` digits.
    fn push_scientific(&mut self, digits: &[u8], exponent: i32, exponent_width: usize) {
        self.push_positional(digits, 0);
        self.push(if exponent < 0 { b"e-" } else { b"e+" });
        let mut buffer = itoa::Buffer::new();
        let magnitude = buffer.format(exponent.unsigned_abs()).as_bytes();
        self.push_zeros(exponent_width.saturating_sub(magnitude.len()));
        self.push(magnitude);
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }

    pub(crate) fn as_str(&self) -> &str {
        std::str::from_utf8(self.as_bytes()).expect("a number is written in ASCII")
    }
}

impl AsRef<[u8]> for FloatString {
    fn as_ref(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl fmt::Display for FloatString {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.as_str())
    }
}

impl fmt::Debug for FloatString {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.as_str())
    }
}

/// Formats a double as Redis 8 does in replies, listpacks and script arguments: integers up to 2^62 in full, other
/// numbers with a short digit string that round-trips (Grisu2), and `inf`, `-inf` or `nan`.
pub fn format_f64(value: f64) -> FloatString {
    format_with(value, (1u64 << 62) as f64, push_shortest)
}

/// Formats a double like C's `%.17g`: 17 significant digits without trailing zeros, in scientific notation if the
/// exponent is below -4 or above 16.
pub(crate) fn format_f64_17_digits(value: f64) -> FloatString {
    format_with(value, (1u64 << 52) as f64, push_17_digits)
}

/// Formats a double as commands do at the given feature level.
pub(crate) fn format_f64_at(value: f64, level: Level) -> FloatString {
    if level >= Level::REDIS_8 { format_f64(value) } else { format_f64_17_digits(value) }
}

/// Formats zero, non-finite values, and integers up to `whole_max`. For other values, writes the sign and calls
/// `push_digits` with the magnitude.
fn format_with(value: f64, whole_max: f64, push_digits: fn(&mut FloatString, f64)) -> FloatString {
    let mut text = FloatString::new();
    if value.is_nan() {
        text.push(b"nan");
    } else if value.is_infinite() {
        text.push(if value > 0.0 { b"inf" } else { b"-inf" });
    } else if value == 0.0 {
        text.push(if value.is_sign_negative() { b"-0" } else { b"0" });
    } else if value.abs() <= whole_max && value as i64 as f64 == value {
        text.push(itoa::Buffer::new().format(value as i64).as_bytes());
    } else {
        if value < 0.0 {
            text.push(b"-");
        }
        push_digits(&mut text, value.abs());
    }
    text
}

fn push_shortest(text: &mut FloatString, value: f64) {
    let grisu::Decimal { significand, exponent: last } = grisu::decimal_of(value);
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(significand).as_bytes();
    // The decimal exponents of the first and the last digit.
    let first = last + digits.len() as i32 - 1;
    if (-6..=7).contains(&last) || (last < 0 && first.abs() < 4) {
        text.push_positional(digits, first);
    } else {
        text.push_scientific(digits, first, 1);
    }
}

fn push_17_digits(text: &mut FloatString, value: f64) {
    const WHY: &str = "17 digits and an exponent fit 32 bytes";
    let mut buffer = [0; 32];
    let mut rest = &mut buffer[..];
    write!(rest, "{value:.16e}").expect(WHY);
    let unused = rest.len();
    let written = std::str::from_utf8(&buffer[..32 - unused]).expect("a number is written in ASCII");
    let (mantissa, exponent) = written.split_once('e').expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent is a small integer");
    let mut digits = [0; 17];
    digits[0] = mantissa.as_bytes()[0];
    digits[1..].copy_from_slice(&mantissa.as_bytes()[2..]);
    let significant = digits.iter().rposition(|digit| *digit != b'0').expect("the number is not zero") + 1;
    if (-4..=16).contains(&exponent) {
        text.push_positional(&digits[..significant], exponent);
    } else {
        text.push_scientific(&digits[..significant], exponent, 2);
    }
}

#[cfg(test)]
mod tests;
