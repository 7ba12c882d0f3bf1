//! Counts of error replies, by their code.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::types::number::parse_i64;

use crate::limits::{ERROR_CODE_MAX_BYTES, ERROR_CODES_MAX};

/// The error replies to this node's clients, since the start or `CONFIG RESETSTAT`, and the errors that scripts catch.
///
/// The dispatcher counts its own errors as it writes them. All other replies are scanned when they reach the
/// connection, so it makes no difference which node has produced an error, or how often a request was retried.
#[derive(Default)]
pub(crate) struct ErrorStats {
    total: AtomicU64,
    by_code: Mutex<BTreeMap<String, u64>>,
}

impl ErrorStats {
    /// Counts an error reply; `text` begins with its code.
    #[cold]
    pub(crate) fn count(&self, text: &str) {
        self.total.fetch_add(1, Ordering::Relaxed);
        let text = &text[..text.floor_char_boundary(ERROR_CODE_MAX_BYTES)];
        let code = text.split([' ', '\r', '\n']).next().unwrap_or("ERR");
        let mut by_code = self.by_code.lock();
        if let Some(count) = by_code.get_mut(code) {
            *count += 1;
        } else if by_code.len() < ERROR_CODES_MAX || code == "OOM" {
            // An alert depends on OOM, so the codes that scripts invent must not crowd it out.
            by_code.insert(code.to_owned(), 1);
        }
    }

    /// Counts the errors in RESP-encoded replies, including nested ones. A chunk may end anywhere in a bulk string, but
    /// not within a line.
    #[inline]
    pub(crate) fn count_in<'a>(&self, chunks: impl IntoIterator<Item = &'a [u8]>) {
        const OK: &[u8] = b"+OK\r\n";
        let mut at = 0;
        for chunk in chunks {
            while let Some(rest @ [kind, ..]) = chunk.get(at..) {
                if rest.starts_with(OK) {
                    at += OK.len();
                    continue;
                }
                let line = &rest[1..rest.iter().position(|&byte| byte == b'\r').unwrap_or(rest.len()).max(1)];
                at += line.len() + 3;
                match kind {
                    b'-' => self.count(&String::from_utf8_lossy(line)),
                    b'$' | b'=' => at += parse_i64(line).and_then(|it| usize::try_from(it).ok()).map_or(0, |it| it + 2),
                    _ => {}
                }
            }
            at -= chunk.len();
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    pub(crate) fn by_code(&self) -> BTreeMap<String, u64> {
        self.by_code.lock().clone()
    }

    pub(crate) fn reset(&self) {
        self.total.store(0, Ordering::Relaxed);
        self.by_code.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_counted_by_code() {
        let errors = ErrorStats::default();
        errors.count("ERR one");
        errors.count("ERR two");
        errors.count("WRONGTYPE");
        assert_eq!(errors.total(), 3);
        let by_code: Vec<_> = errors.by_code().into_iter().collect();
        assert_eq!(by_code, [("ERR".to_owned(), 2), ("WRONGTYPE".to_owned(), 1)]);
        errors.reset();
        assert!(errors.total() == 0 && errors.by_code().is_empty());
    }

    #[test]
    fn nested_errors_are_found_and_values_that_look_like_errors_are_not() {
        let errors = ErrorStats::default();
        let chunks: [&[u8]; 4] =
            [b"$-1\r\n*3\r\n-OOM a\r\n:-1\r\n$10\r\n-A\r\n", b"", b"-B\r\n-C", b"\r\n+OK\r\n-ERR\r\n"];
        errors.count_in(chunks);
        assert_eq!(Vec::from_iter(errors.by_code()), [("ERR".to_owned(), 1), ("OOM".to_owned(), 1)]);
    }

    #[test]
    fn the_number_of_codes_is_bounded() {
        let errors = ErrorStats::default();
        for number in 0..2 * ERROR_CODES_MAX {
            errors.count(&format!("CODE{number} text"));
        }
        assert_eq!(errors.by_code().len(), ERROR_CODES_MAX);
        assert_eq!(errors.total(), 2 * ERROR_CODES_MAX as u64);
    }
}
