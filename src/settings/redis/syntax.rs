//! Splits a Redis configuration file into lines and words.
//!
//! A line is a comment if it begins with `#`; elsewhere `#` is an ordinary character. Words are quoted as in an inline
//! request. The text need not be UTF-8. The fuzz target compiles this file by itself, so it must import nothing from
//! `settings`.

use crate::types::words::split_words;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    #[error("unbalanced quotes: a quote must be closed, and a space must follow the closing quote")]
    Quotes,
    /// Rejected, because Redis would silently drop the rest of the line.
    #[error("the line contains a NUL byte")]
    Nul,
}

/// Splits a file into lines with their line endings.
pub fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|&byte| byte == b'\n')
}

/// Splits a line into words. A comment has none.
pub fn words(line: &[u8]) -> Result<Vec<Vec<u8>>, SyntaxError> {
    if line.contains(&0) {
        return Err(SyntaxError::Nul);
    }
    let line = line.trim_ascii();
    if line.starts_with(b"#") {
        return Ok(Vec::new());
    }
    let (mut unescaped, mut places) = (Vec::new(), Vec::new());
    split_words(line, &mut unescaped, |start, end| places.push(start..end)).or(Err(SyntaxError::Quotes))?;
    Ok(places.into_iter().map(|place| unescaped[place].to_vec()).collect())
}

/// Quotes a word so that [`words`] reads it back unchanged, anywhere but at the start of a line.
pub fn quote(word: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\".contains(byte);
    let quotes = if !word.is_empty() && word.iter().all(is_plain) { "" } else { "\"" };
    format!("{quotes}{}{quotes}", word.escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_can_be_quoted() {
        for byte in 0..=u8::MAX {
            let expected = vec![b"name".to_vec(), vec![byte], vec![b'a', byte, b'1']];
            let line = format!("name {} {}\r\n", quote(&expected[1]), quote(&expected[2]));
            assert_eq!(words(line.as_bytes()), Ok(expected));
        }
    }
}
