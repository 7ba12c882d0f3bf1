//! Errors of archive operations.

use std::io;

use super::time::utc;
use crate::types::UnixMs;

/// An error of an archive operation. No message contains a credential.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArchiveError {
    /// The URL or the access settings are invalid.
    #[error("{0}")]
    Configuration(String),
    /// There is neither an `id` object nor a chain.
    #[error("there is no backup archive at {0}")]
    NoArchive(String),
    /// The storage is unreachable or has rejected a request, or this process may not write to the archive now.
    #[error("cannot {action} {object}: {cause}")]
    Storage { action: &'static str, object: String, cause: String },
    #[error("{0} is missing from the archive")]
    Missing(String),
    /// An object is corrupt, or contradicts another.
    #[error("{object} is damaged: {reason}")]
    Damaged { object: String, reason: String },
    #[error("{object} was written by kvorum {build} and {reason}")]
    TooNew { object: String, build: String, reason: String },
    /// The key that encrypted an object was not given. The string names the object and the key ID.
    #[error(
        "{0} is encrypted with a key that was not given; see --encryption-key-file, or backup-encryption-key-file on a \
         server. If the current key is lost, give the server a new backup-url"
    )]
    NoKey(String),
    /// No restorable mark matches the request, or the requested time is ambiguous.
    #[error("{0}")]
    NoMark(String),
    /// The caller passed an object that violates the format.
    #[error("cannot archive {0}")]
    Invalid(&'static str),
    /// The local source or destination of an image failed.
    #[error("cannot copy the image {object}: {source}")]
    Local { object: String, source: io::Error },
}

impl ArchiveError {
    /// Returns whether an object is missing or corrupt, so that a retry cannot help.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Damaged { .. })
    }

    pub(super) fn not_restorable(time: UnixMs, reason: impl std::fmt::Display) -> Self {
        Self::NoMark(format!("the mark of {} cannot be restored: {reason}", utc(time)))
    }
}

pub(super) type Result<T, E = ArchiveError> = std::result::Result<T, E>;
