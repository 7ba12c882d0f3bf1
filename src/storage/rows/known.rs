//! The facts that a key's row holds besides its value.

use super::field_times::FieldTimes;
use super::format::Meta;
use crate::storage::sets::SetEncoding;
use crate::storage::{Expiry, Kind, StorageError, StorageResult};
use crate::types::UnixMs;

/// What is known of a key that is there, expired or not.
#[derive(Clone, Copy, Debug)]
pub(super) struct Known {
    pub(super) kind: Kind,
    pub(super) expires_at: Option<UnixMs>,
    /// A hash that left the compact encoding.
    pub(super) big: bool,
    /// How a set is kept.
    pub(super) set_encoding: SetEncoding,
    /// The expiries of a hash's fields.
    pub(super) times: Option<FieldTimes>,
    /// Version and length of a collection.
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

    /// Whether reads see the key.
    pub(super) fn is_live(&self, now: UnixMs) -> bool {
        is_live(self.expires_at, now)
    }

    /// Fails when the key holds another kind of value.
    pub(super) fn expect_kind(self, kind: Kind) -> StorageResult<Self> {
        if self.kind == kind { Ok(self) } else { Err(StorageError::WrongType) }
    }
}

/// Whether reads see a key with this expiry.
pub(super) fn is_live(expires_at: Option<UnixMs>, now: UnixMs) -> bool {
    expires_at.is_none_or(|at| now <= at)
}

/// The expiry of a key that is written.
pub(super) fn expires_at(old: Option<Known>, expiry: Expiry, now: UnixMs) -> Option<UnixMs> {
    match expiry {
        Expiry::Clear => None,
        Expiry::Keep => old.filter(|known| known.is_live(now)).and_then(|known| known.expires_at),
        Expiry::At(at) => Some(at),
    }
}
