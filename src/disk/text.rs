//! Reads the text files that people write, such as configurations, keys and certificates.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Maximum size of a file that holds a password or keys.
const SECRET_MAX_BYTES: usize = 64 << 10;

/// Drops the UTF-8 byte order mark that some editors put at the start of a file.
pub(crate) fn without_byte_order_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

/// Reads a file or a pipe to its end, without a byte order mark. Like Redis's files, the text need not be UTF-8.
pub(crate) fn read(source: impl Read, max_bytes: usize) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    source.take((max_bytes as u64).saturating_add(1)).read_to_end(&mut text)?;
    if text.len() > max_bytes {
        return Err(io::Error::other(format!("it is larger than the limit of {} KiB", max_bytes >> 10)));
    }
    Ok(without_byte_order_mark(&text).to_vec())
}

pub(crate) fn read_file(path: &Path, max_bytes: usize) -> io::Result<Vec<u8>> {
    read(File::open(path)?, max_bytes)
}

/// Reads a file that holds a password or keys, in UTF-8.
pub(crate) fn read_secret(path: &Path) -> io::Result<String> {
    io::read_to_string(&read_file(path, SECRET_MAX_BYTES)?[..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leading_mark_is_dropped() {
        assert_eq!(read("\u{feff}a\u{feff}\r\n".as_bytes(), 9).unwrap(), "a\u{feff}\r\n".as_bytes());
        assert_eq!(read(&b"\xff\xfea"[..], usize::MAX).unwrap(), b"\xff\xfea");
    }

    #[test]
    fn an_endless_source_is_refused() {
        assert_eq!(read(io::repeat(b'a'), 2048).unwrap_err().to_string(), "it is larger than the limit of 2 KiB");
    }
}
