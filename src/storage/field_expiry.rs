//! The engine interface for the expiry of hash fields.
//!
//! A field expires like a key: reads treat it as absent once `now > expires_at`, and the sweep removes it identically
//! on every replica. Removing the last field removes the key. Until the sweep, [`HashRead::len`](super::HashRead::len)
//! still counts an expired field.

use super::{Address, StorageResult};
use crate::types::{Db, UnixMs};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiringField {
    pub field: Vec<u8>,
    pub value: Vec<u8>,
    pub expires_at: Option<UnixMs>,
}

/// Called with the database, key and name of each expired field that is removed.
pub type FieldRemoved<'r> = dyn FnMut(Db, &[u8], &[u8]) + 'r;

pub trait FieldExpiryEngine {
    /// Like [`hash_set`](super::Engine::hash_set), but existing fields keep their expiries.
    fn hash_update(&mut self, at: Address<'_>, pairs: &[(&[u8], &[u8])], now: UnixMs) -> StorageResult<usize>;
    /// Sets or clears the expiry of a field. Returns whether the field exists.
    fn set_field_expiry(
        &mut self,
        at: Address<'_>,
        field: &[u8],
        expires_at: Option<UnixMs>,
        now: UnixMs,
    ) -> StorageResult<bool>;
    /// Creates or replaces a key with a hash. If `fields` is empty, removes the key.
    fn put_expiring_hash(
        &mut self,
        at: Address<'_>,
        fields: &[ExpiringField],
        expires_at: Option<UnixMs>,
    ) -> StorageResult<()>;
    /// Returns the earliest field expiry outside hidden slots.
    fn next_field_expiry(&self) -> Option<UnixMs>;
    /// Removes up to `limit` fields whose expiry is before `now`, and passes each to `removed`. Processes one hash at a
    /// time, starting with the hash that has the earliest field expiry. Returns how many fields were removed. The
    /// result is deterministic.
    fn expire_fields_due(&mut self, now: UnixMs, limit: usize, removed: &mut FieldRemoved<'_>) -> StorageResult<usize>;
}

#[cfg(test)]
mod tests;
