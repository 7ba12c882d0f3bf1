//! What can go wrong in the store.

use std::io;

use crate::codec::DecodeError;
use crate::types::is_damage;

/// Result of a storage operation.
pub type StorageResult<T> = Result<T, StorageError>;

/// An error of the store.
///
/// [`WrongType`](Self::WrongType) is deterministic: every replica has it at the same log entry, and
/// the client is told. All others are this machine's own, and stop the shard.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The key holds a value of another kind than the operation is for.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// RocksDB answered an error.
    #[error("LSM engine: {0}")]
    Lsm(#[from] rocksdb::Error),
    /// LMDB answered an error.
    #[error("B+ tree engine: {0}")]
    BTree(#[from] heed::Error),
    /// A file operation failed.
    #[error("storage I/O: {0}")]
    Io(#[from] io::Error),
    /// Stored bytes do not have the form they should have.
    #[error("corrupt {what}: {detail}")]
    Corrupt {
        /// Which structure is damaged.
        what: &'static str,
        /// What was found.
        detail: String,
    },
    /// A newer version of this program wrote what this one cannot read.
    #[error("this version of kvorum cannot read a {what}: {detail}; use the newer version that wrote it")]
    TooNew {
        /// What it is.
        what: &'static str,
        /// What is unknown in it.
        detail: String,
    },
}

impl From<DecodeError> for StorageError {
    fn from(DecodeError { what, reason, offset }: DecodeError) -> Self {
        Self::Corrupt { what, detail: format!("{reason}, before byte {offset}") }
    }
}

impl StorageError {
    /// Whether every replica meets the same error at the same log entry.
    pub fn is_deterministic(&self) -> bool {
        match self {
            Self::WrongType => true,
            Self::Lsm(_) | Self::BTree(_) | Self::Io(_) | Self::Corrupt { .. } | Self::TooNew { .. } => false,
        }
    }

    /// Whether the store's own files are damaged or gone, so that another try is of no use. No memory, no room, no file
    /// descriptors and files that are still open are none of that.
    pub fn is_damage(&self) -> bool {
        use heed::MdbError;
        match self {
            Self::Corrupt { .. } => true,
            Self::Io(error) => is_damage(error),
            // LMDB reads mapped memory: what it says of a file is about writing, a disk that is nearly full among others.
            Self::BTree(heed::Error::Io(error)) => error.kind() == io::ErrorKind::NotFound,
            // Panic is LMDB's answer to everything once the disk was full at the wrong moment, and the file is sound. So is
            // one of another version.
            Self::BTree(heed::Error::Mdb(error)) => {
                matches!(error, MdbError::PageNotFound | MdbError::Corrupted | MdbError::Invalid)
            }
            Self::BTree(heed::Error::Encoding(_) | heed::Error::Decoding(_)) => true,
            // RocksDB passes on in words that a file is missing.
            Self::Lsm(error) => {
                matches!(error.kind(), rocksdb::ErrorKind::Corruption | rocksdb::ErrorKind::NotFound)
                    || error.as_ref().contains("No such file or directory")
                    || error.as_ref().contains("Input/output error")
            }
            Self::BTree(heed::Error::EnvAlreadyOpened) | Self::WrongType | Self::TooNew { .. } => false,
        }
    }

    /// Whether it ends when disk space is freed.
    pub fn is_storage_full(&self) -> bool {
        let full =
            |error: &io::Error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        match self {
            Self::Io(error) | Self::BTree(heed::Error::Io(error)) => full(error),
            // RocksDB tells what the system said in words only.
            Self::Lsm(error) => {
                let text = error.as_ref();
                text.contains("No space left on device") || text.contains("Disk quota exceeded")
            }
            Self::BTree(_) | Self::WrongType | Self::Corrupt { .. } | Self::TooNew { .. } => false,
        }
    }
}
