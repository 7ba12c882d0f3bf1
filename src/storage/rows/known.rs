//! The attributes in a key's row, without the value.

use super::field_times::FieldTimes;
use super::format::Meta;
use crate::storage::sets::SetEncoding;
use crate::storage::{Expiry, Kind, StorageError, StorageResult};
use crate::types::UnixMs;

/// The attributes of an existing key, which may have expired.
#[derive(Clone, Copy, Debug)]
pub(super) struct Known {
    pub(super) kind: Kind,
    pub(super) expires_at: Option<UnixMs>,
    /// The collection has left its compact encoding.
    pub(super) big: bool,
    /// Meaningful only for a set.
    pub(super) set_encoding: SetEncoding,
    pub(super) times: Option<FieldTimes>,
    /// The version and element count of a collection.
    pub(super) collection: Option<(u64, u64)>,
}

impl Known {
    pub(super) fn of(meta: &Meta<'_>) -> StorageResult<Self> {
        let collection = if meta.shape.is_collection() { Some(meta.collection()?) } else { None };
        Ok(Self {
            kind: meta.shape.kind(),
            expires_at: meta.expires_at,
            big: meta.big,
            set_encoding: meta.set_encoding(),
            times: FieldTimes::of(meta)?,
            collection,
        })
    }

    /// Returns the attributes of a string that is stored in the row of its key.
    pub(super) fn of_string(expires_at: Option<UnixMs>) -> Self {
        let set_encoding = SetEncoding::Listpack;
        Self { kind: Kind::String, expires_at, big: false, set_encoding, times: None, collection: None }
    }

    pub(super) fn is_live(&self, now: UnixMs) -> bool {
        is_live(self.expires_at, now)
    }

    /// Returns `WrongType` if the key holds another kind of value.
    pub(super) fn expect_kind(self, kind: Kind) -> StorageResult<Self> {
        if self.kind == kind { Ok(self) } else { Err(StorageError::WrongType) }
    }
}

pub(super) fn is_live(expires_at: Option<UnixMs>, now: UnixMs) -> bool {
    expires_at.is_none_or(|at| now <= at)
}

/// Returns a key's expiry after a write.
pub(super) fn expires_at(old: Option<Known>, expiry: Expiry, now: UnixMs) -> Option<UnixMs> {
    match expiry {
        Expiry::Clear => None,
        Expiry::Keep => old.filter(|known| known.is_live(now)).and_then(|known| known.expires_at),
        Expiry::At(at) => Some(at),
    }
}
