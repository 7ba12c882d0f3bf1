//! The manifest that lists the append-only files of Redis 7 and later.
//!
//! ```text
//! file appendonly.aof.2.base.rdb seq 2 type b          the base, at most one
//! file appendonly.aof.1.incr.aof seq 1 type h          history, already included in the base
//! file appendonly.aof.2.incr.aof seq 2 type i          later writes, in sequence order
//! ```

use crate::disk::text::without_byte_order_mark;
use crate::types::number::parse_i64;

pub(crate) const MAX_BYTES: usize = 1 << 20;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    #[error("the manifest is larger than 1 MiB")]
    TooLarge,
    #[error("the manifest is empty")]
    Empty,
    #[error("line {0} of the manifest is invalid: {1}")]
    Line(usize, &'static str),
}

/// Returns the names of the files to replay, in order.
pub fn parse(text: &[u8]) -> Result<Vec<Vec<u8>>, ManifestError> {
    if text.len() > MAX_BYTES {
        return Err(ManifestError::TooLarge);
    }
    let text = without_byte_order_mark(text);
    if text.trim_ascii().is_empty() {
        return Err(ManifestError::Empty);
    }
    let (mut base, mut later, mut last_number) = (None, Vec::new(), 0);
    for (line, line_number) in text.split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii).zip(1..) {
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let invalid = |reason| ManifestError::Line(line_number, reason);
        let words = words(line).ok_or(invalid("unbalanced quotes"))?;
        let (pairs, rest) = words.as_chunks::<2>();
        let value = |key: &[u8]| pairs.iter().rfind(|[name, _]| name.eq_ignore_ascii_case(key)).map(|[_, it]| &it[..]);
        let number = value(b"seq").and_then(parse_i64);
        let (Some(name), Some(number), Some(kind), []) = (value(b"file"), number, value(b"type"), rest) else {
            return Err(invalid("expected 'file NAME seq NUMBER type LETTER'"));
        };
        if name.contains(&b'/') || matches!(name, b"" | b"." | b"..") {
            return Err(invalid("the file must be a name, not a path"));
        }
        match kind {
            b"b" if base.is_some() => return Err(invalid("a second base file")),
            b"b" => base = Some(name.to_vec()),
            b"i" if number <= last_number => return Err(invalid("the sequence numbers do not increase")),
            b"i" => {
                later.push(name.to_vec());
                last_number = number;
            }
            b"h" => {}
            _ => return Err(invalid("the type is not b, i or h")),
        }
    }
    Ok(base.into_iter().chain(later).collect())
}

/// Splits a line into words, or returns `None` for invalid quoting. Redis writes a name with unusual bytes in double
/// quotes, with C escapes.
fn words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut words, mut bytes) = (Vec::new(), line.iter().copied());
    while let Some(first) = bytes.find(|byte| !byte.is_ascii_whitespace()) {
        if first != b'"' {
            words.push([first].into_iter().chain(bytes.by_ref().take_while(|it| !it.is_ascii_whitespace())).collect());
            continue;
        }
        let mut word = Vec::new();
        loop {
            word.push(match bytes.next()? {
                b'"' => break,
                b'\\' => match bytes.next()? {
                    b'a' => 7,
                    b'b' => 8,
                    b't' => b'\t',
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b'x' => u8::from_str_radix(str::from_utf8(&[bytes.next()?, bytes.next()?]).ok()?, 16).ok()?,
                    other => other,
                },
                other => other,
            });
        }
        words.push(word);
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_comes_first_and_history_is_left_out() {
        let text = b"# note\r\nfile old seq 1 type h\r\nFILE \"a \\xc3\\xa4\\\"\" seq 2 type i startoffset 0\r\ntype b seq 2 file b";
        assert_eq!(parse(text), Ok(vec![b"b".to_vec(), "a ä\"".into()]));
    }

    #[test]
    fn an_invalid_line_is_named() {
        for line in [
            "file b seq 2",
            "file b seq 2 type i more",
            "file ../b seq 2 type i",
            "file b seq 1 type i",
            "file b seq 2 type x",
            "file \"b seq 2 type i",
        ] {
            let parsed = parse(format!("file a seq 1 type i\n{line}\n").as_bytes());
            assert!(matches!(parsed, Err(ManifestError::Line(2, _))), "{line}");
        }
        assert_eq!(parse(b"\n"), Err(ManifestError::Empty));
        assert_eq!(parse(&vec![b'#'; MAX_BYTES + 1]), Err(ManifestError::TooLarge));
    }
}
