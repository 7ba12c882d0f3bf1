//! Number parsers that accept what the C library does.

use crate::types::number::{is_c_space, parse_f64, parse_u64};

/// Parses a scan cursor. An empty string means 0, and a negative number wraps around 2^64.
pub(in crate::command) fn parse_cursor(arg: &[u8]) -> Option<u64> {
    let (negative, digits) = match arg {
        [] => return Some(0),
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    parse_u64(digits).map(|number| if negative { number.wrapping_neg() } else { number })
}

/// Parses a weight of SORT like `strtod`: it ends at a NUL, leading whitespace is skipped, and an empty string is 0.
pub(in crate::command) fn parse_weight(text: &[u8]) -> Option<f64> {
    let text = text.split(|&byte| byte == 0).next().unwrap_or_default();
    if text.is_empty() {
        return Some(0.0);
    }
    parse_f64(&text[text.iter().take_while(|byte| is_c_space(**byte)).count()..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_are_those_of_strtod() {
        assert_eq!(parse_weight(b""), Some(0.0));
        assert_eq!(parse_weight(b" \t1.5"), Some(1.5));
        assert_eq!(parse_weight(b"0x10"), Some(16.0));
        assert_eq!(parse_weight(b"-inf"), Some(f64::NEG_INFINITY));
        assert_eq!(parse_weight(b"1\0more"), Some(1.0));
        for text in ["1 ", " ", "nan", "x", "1e400"] {
            assert_eq!(parse_weight(text.as_bytes()), None, "{text:?}");
        }
    }
}
