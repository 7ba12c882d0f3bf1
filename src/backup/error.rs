//! Why an archive cannot be used.

use std::io;

use super::time::utc;
use crate::types::UnixMs;

/// Why an operation on an archive has failed. No text contains a credential.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The URL or the settings for access are wrong.
    #[error("{0}")]
    Configuration(String),
    /// There is no `id` object.
    #[error("there is no backup archive at {0}")]
    NoArchive(String),
    /// The storage is unreachable, or has refused a request.
    #[error("cannot {action} {object}: {cause}")]
    Storage {
        /// What was tried.
        action: &'static str,
        /// The object's URL.
        object: String,
        /// What the storage or the system said.
        cause: String,
    },
    /// An object that is needed does not exist.
    #[error("{0} is missing from the archive")]
    Missing(String),
    /// An object is not what was written, or contradicts another.
    #[error("{object} is damaged: {reason}")]
    Damaged {
        /// The object's URL.
        object: String,
        /// What is wrong.
        reason: String,
    },
    /// An object was written by a newer build.
    #[error("{object} was written by kvorum {build} and {reason}")]
    TooNew {
        /// The object's URL.
        object: String,
        /// The version that wrote it.
        build: String,
        /// What this build lacks.
        reason: String,
    },
    /// The key that encrypted an object was not given. The text names both.
    #[error(
        "{0} is encrypted with a key that was not given; see --encryption-key-file, or backup-encryption-key-file on a \
         server. If the current key is lost, give the server a new backup-url"
    )]
    NoKey(String),
    /// The archive has no restorable mark that fits the request.
    #[error("{0}")]
    NoMark(String),
    /// The caller's object breaks a rule of the format.
    #[error("cannot archive {0}")]
    Invalid(&'static str),
    /// The source or the destination of an image has failed.
    #[error("cannot copy the image {object}: {source}")]
    Local {
        /// The object's URL.
        object: String,
        /// The cause.
        source: io::Error,
    },
}

impl ArchiveError {
    /// Whether an object is missing or damaged, so that a retry cannot help.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Damaged { .. })
    }

    pub(super) fn not_restorable(time: UnixMs, reason: impl std::fmt::Display) -> Self {
        Self::NoMark(format!("the mark of {} cannot be restored: {reason}", utc(time)))
    }
}

pub(super) type Result<T, E = ArchiveError> = std::result::Result<T, E>;
