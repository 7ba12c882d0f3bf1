//! Storage errors.

use std::io;

use crate::codec::DecodeError;
use crate::disk;
use crate::types::is_damage;

/// The text of `EDQUOT`.
pub(super) const QUOTA_EXCEEDED: &str = "Disk quota exceeded";

pub type StorageResult<T> = Result<T, StorageError>;

/// An error of the store.
///
/// [`WrongType`](Self::WrongType) is deterministic: every replica gets it at the same log entry, and it is returned to
/// the client. All other errors are local to this node, and generally stop the shard.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    #[error("LSM engine: {0}")]
    Lsm(#[from] rocksdb::Error),
    #[error("B+ tree engine: {0}")]
    BTree(#[from] heed::Error),
    #[error("storage I/O: {0}")]
    Io(#[from] io::Error),
    #[error("corrupt {what}: {detail}")]
    Corrupt { what: &'static str, detail: String },
    #[error("this version of kvorum cannot read a {what}: {detail}; use the newer version that wrote it")]
    TooNew { what: &'static str, detail: String },
}

impl From<DecodeError> for StorageError {
    fn from(DecodeError { what, reason, offset }: DecodeError) -> Self {
        Self::Corrupt { what, detail: format!("{reason}, before byte {offset}") }
    }
}

impl StorageError {
    /// Returns whether every replica gets the same error at the same log entry.
    pub(crate) fn is_deterministic(&self) -> bool {
        match self {
            Self::WrongType => true,
            Self::Lsm(_) | Self::BTree(_) | Self::Io(_) | Self::Corrupt { .. } | Self::TooNew { .. } => false,
        }
    }

    /// Returns whether the store's files are corrupt or missing, so that a retry cannot help. False for a lack of
    /// memory, disk space or file descriptors, and for files that are already open.
    pub(crate) fn is_damage(&self) -> bool {
        use heed::MdbError;
        match self {
            Self::Corrupt { .. } => true,
            Self::Io(error) => is_damage(error),
            // LMDB reads through a memory map, so its other I/O errors come from writes, as on a nearly full disk.
            Self::BTree(heed::Error::Io(error)) => error.kind() == io::ErrorKind::NotFound,
            // `Panic` is not damage: if the disk fills up at the wrong moment, LMDB returns it for every later call,
            // although the file is intact. A file with another format version is intact too.
            Self::BTree(heed::Error::Mdb(error)) => {
                matches!(error, MdbError::PageNotFound | MdbError::Corrupted | MdbError::Invalid)
            }
            Self::BTree(heed::Error::Encoding(_) | heed::Error::Decoding(_)) => true,
            // RocksDB reports the OS error only in the message text.
            Self::Lsm(error) => {
                matches!(error.kind(), rocksdb::ErrorKind::Corruption | rocksdb::ErrorKind::NotFound)
                    || error.as_ref().contains("No such file or directory")
                    || error.as_ref().contains("Input/output error")
            }
            Self::BTree(heed::Error::EnvAlreadyOpened) | Self::WrongType | Self::TooNew { .. } => false,
        }
    }

    /// Returns whether freeing disk space would resolve the error.
    pub(crate) fn is_storage_full(&self) -> bool {
        match self {
            Self::Io(error) | Self::BTree(heed::Error::Io(error)) => disk::is_full(error.kind()),
            // RocksDB reports the OS error only in the message text.
            Self::Lsm(error) => {
                let text = error.as_ref();
                text.contains("No space left on device") || text.contains(QUOTA_EXCEEDED)
            }
            Self::BTree(_) | Self::WrongType | Self::Corrupt { .. } | Self::TooNew { .. } => false,
        }
    }
}
