//! Detects hashes whose fields have all expired but have not been swept yet.

use super::Store;
use crate::storage::{Address, StorageError, StorageResult};
use crate::types::{Db, UnixMs};

impl Store {
    /// Returns false only if no visible hash in the database has an expired field. Reads no rows.
    #[inline]
    pub(crate) fn may_have_due_fields(&self, db: Db, now: UnixMs) -> bool {
        self.hash.has_due_fields(db, now)
            || self.lsm.as_ref().is_some_and(|engine| engine.may_have_due_fields(db, now))
            || self.btree.as_ref().is_some_and(|engine| engine.may_have_due_fields(db, now))
    }

    /// Returns whether a key is a hash whose fields have all expired.
    pub(crate) fn is_expired_hash(&self, at: Address<'_>, now: UnixMs) -> StorageResult<bool> {
        match self.engine(at.db, at.key).hash(at, now) {
            Ok(Some(hash)) => hash.is_expired(),
            Ok(None) | Err(StorageError::WrongType) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
