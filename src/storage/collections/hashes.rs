//! The read view of a hash.

use std::borrow::Cow;

use crate::storage::field_expiry::ExpiringField;
use crate::storage::hash::HashFields;
use crate::storage::rows::RowHash;
use crate::storage::value::{ScanCursor, VisitField};
use crate::storage::{Object, StorageResult};
use crate::types::UnixMs;
use crate::types::rng::Rng;

type VisitExpiringField<'v> = dyn FnMut(&[u8], &[u8], Option<UnixMs>) -> bool + 'v;

pub enum HashRead<'a> {
    Native(HashFields<'a>),
    Rows(RowHash<'a>),
}

impl<'a> HashRead<'a> {
    /// Returns the number of fields, including expired fields that have not been removed yet.
    pub fn len(&self) -> u64 {
        match self {
            Self::Native(hash) => hash.len(),
            Self::Rows(hash) => hash.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether all fields have expired, without iterating over them.
    pub(crate) fn is_expired(&self) -> StorageResult<bool> {
        match self {
            Self::Native(hash) => Ok(hash.is_expired()),
            Self::Rows(hash) => hash.is_expired(),
        }
    }

    pub(crate) fn live_len(&self) -> StorageResult<u64> {
        match self {
            Self::Native(hash) => Ok(hash.live_len()),
            Self::Rows(hash) => hash.live_len(),
        }
    }

    /// Returns `None` if the field does not exist, and `Some(None)` if it has no expiry.
    pub fn field_expiry(&self, field: &[u8]) -> StorageResult<Option<Option<UnixMs>>> {
        match self {
            Self::Native(hash) => Ok(hash.field_expiry(field)),
            Self::Rows(hash) => hash.field_expiry(field),
        }
    }

    pub(crate) fn has_expiries(&self) -> bool {
        match self {
            Self::Native(hash) => hash.has_expiries(),
            Self::Rows(hash) => hash.has_expiries(),
        }
    }

    pub(crate) fn has_due_fields(&self) -> bool {
        match self {
            Self::Native(hash) => hash.has_due_fields(),
            Self::Rows(hash) => hash.has_due_fields(),
        }
    }

    /// Copies the hash into an `Object`. Returns `None` if all its fields have expired.
    pub(in crate::storage) fn object(&self) -> StorageResult<Option<Object>> {
        let mut fields = Vec::with_capacity(usize::try_from(self.len()).unwrap_or(0));
        self.for_each(&mut |field, value| {
            fields.push((field.to_vec(), value.to_vec()));
            true
        })?;
        if fields.is_empty() {
            return Ok(None);
        }
        if !self.has_expiries() {
            return Ok(Some(Object::Hash(fields)));
        }
        let mut expiring = Vec::with_capacity(fields.len());
        for (field, value) in fields {
            let expires_at = self.field_expiry(&field)?.flatten();
            expiring.push(ExpiringField { field, value, expires_at });
        }
        if expiring.iter().any(|field| field.expires_at.is_some()) {
            return Ok(Some(Object::ExpiringHash(expiring)));
        }
        Ok(Some(Object::Hash(expiring.into_iter().map(|field| (field.field, field.value)).collect())))
    }

    /// Like [`for_each`](Self::for_each), but also passes each field's expiry.
    pub(in crate::storage) fn for_each_with_expiry(&self, visit: &mut VisitExpiringField<'_>) -> StorageResult<()> {
        let mut expiry = Ok(None);
        self.for_each(&mut |field, value| {
            if self.has_expiries() {
                expiry = self.field_expiry(field);
            }
            expiry.as_ref().is_ok_and(|expiry| visit(field, value, expiry.flatten()))
        })?;
        expiry.map(drop)
    }

    pub fn get(&self, field: &[u8]) -> StorageResult<Option<Cow<'a, [u8]>>> {
        match self {
            Self::Native(hash) => Ok(hash.get(field).map(Cow::Borrowed)),
            Self::Rows(hash) => hash.get(field),
        }
    }

    /// Visits the unexpired fields, in an order that is the same on all replicas.
    pub fn for_each(&self, visit: &mut VisitField<'_>) -> StorageResult<()> {
        match self {
            Self::Native(hash) => {
                hash.for_each(visit);
                Ok(())
            }
            Self::Rows(hash) => hash.for_each(visit),
        }
    }

    /// One step of `HSCAN`, with the guarantees of [`crate::storage::Engine::scan`]. A listpack is returned whole.
    pub fn scan(&self, cursor: ScanCursor, count: usize, visit: &mut VisitField<'_>) -> StorageResult<ScanCursor> {
        match self {
            Self::Native(hash) => Ok(hash.scan(cursor, count, visit)),
            Self::Rows(hash) => hash.scan(cursor, count, visit),
        }
    }

    /// Visits one random unexpired field, if there is any. The choice is as uniform as the engine allows.
    pub fn random(&self, rng: &mut Rng, visit: &mut VisitField<'_>) -> StorageResult<()> {
        match self {
            Self::Native(hash) => {
                hash.random(rng, visit);
                Ok(())
            }
            Self::Rows(hash) => hash.random(rng, visit),
        }
    }
}
