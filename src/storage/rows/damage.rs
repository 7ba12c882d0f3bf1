//! Records that an engine's files are corrupt, whichever read detected it.

use std::sync::{Arc, OnceLock};

use crate::storage::{StorageError, StorageResult};

/// The first corruption found in an engine's files. Clones share it, so pinned and frozen readers report here too.
#[derive(Clone, Default)]
pub(super) struct DamageReport(Arc<OnceLock<String>>);

impl DamageReport {
    pub(super) fn note(&self, error: &StorageError) {
        self.0.get_or_init(|| error.to_string());
    }

    /// Returns `result` unchanged, and records it if it is a RocksDB error that indicates damage.
    #[inline]
    pub(super) fn watch<T>(&self, result: StorageResult<T>) -> StorageResult<T> {
        result.inspect_err(|error| {
            if matches!(error, StorageError::Lsm(_)) && error.is_damage() {
                self.note(error);
            }
        })
    }

    pub(super) fn first(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }
}
