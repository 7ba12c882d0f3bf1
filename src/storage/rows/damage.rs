//! Records that an engine's files are corrupt, whichever read detected it.

use std::sync::{Arc, OnceLock};

use crate::storage::{StorageError, StorageResult};

/// The `what` of a [`StorageError::Corrupt`] about a file of the value log.
pub(super) const VALUE_FILE: &str = "value file";

/// The first corruption found in an engine's files. Clones share it, so pinned and frozen readers report here too.
#[derive(Clone, Default)]
pub(super) struct DamageReport(Arc<OnceLock<String>>);

impl DamageReport {
    pub(super) fn note(&self, error: &StorageError) {
        self.0.get_or_init(|| error.to_string());
    }

    /// Returns `result` unchanged, and records it if it indicates damage to a file of an LSM engine.
    #[inline]
    pub(super) fn watch<T>(&self, result: StorageResult<T>) -> StorageResult<T> {
        result.inspect_err(|error| {
            if matches!(error, StorageError::Lsm(_) | StorageError::Corrupt { what: VALUE_FILE, .. })
                && error.is_damage()
            {
                self.note(error);
            }
        })
    }

    pub(super) fn first(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }
}
