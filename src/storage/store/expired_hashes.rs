//! Hashes whose fields have all expired, and that no sweep has removed yet.

use super::Store;
use crate::storage::{Address, StorageError, StorageResult};
use crate::types::{Db, UnixMs};

impl Store {
    /// A quick test that is true if a field in a database has expired. It may also be true otherwise.
    #[inline]
    pub fn may_have_due_fields(&self, db: Db, now: UnixMs) -> bool {
        self.hash.has_due_fields(db, now)
            || self.lsm.iter().chain(&self.btree).any(|engine| engine.may_have_due_fields(db, now))
    }

    /// Whether a key is a hash without a live field.
    pub fn is_expired_hash(&self, at: Address<'_>, now: UnixMs) -> StorageResult<bool> {
        match self.engine(at.db, at.key).hash(at, now) {
            Ok(Some(hash)) => hash.is_expired(),
            Ok(None) | Err(StorageError::WrongType) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
