//! Counts of error replies, by their code.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::limits::{ERROR_CODE_MAX_BYTES, ERROR_CODES_MAX};

/// The error replies of the shards and the server, since the start or `CONFIG RESETSTAT`.
#[derive(Default)]
pub struct ErrorStats {
    total: AtomicU64,
    by_code: Mutex<BTreeMap<String, u64>>,
}

impl ErrorStats {
    /// Counts an error reply; `text` begins with its code.
    #[cold]
    pub fn count(&self, text: &str) {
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

    pub fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    pub fn by_code(&self) -> BTreeMap<String, u64> {
        self.by_code.lock().clone()
    }

    pub fn reset(&self) {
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
    fn the_number_of_codes_is_bounded() {
        let errors = ErrorStats::default();
        for number in 0..2 * ERROR_CODES_MAX {
            errors.count(&format!("CODE{number} text"));
        }
        assert_eq!(errors.by_code().len(), ERROR_CODES_MAX);
        assert_eq!(errors.total(), 2 * ERROR_CODES_MAX as u64);
    }
}
