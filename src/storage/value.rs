//! Small types shared by the engine interface and its implementations.

use std::borrow::Cow;

use super::StorageResult;
pub use super::kind::Kind;
use crate::types::UnixMs;

/// The attributes of a key that are available without reading its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyMeta {
    pub kind: Kind,
    pub expires_at: Option<UnixMs>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    Clear,
    Keep,
    At(UnixMs),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StringValue<'a> {
    Bytes(Cow<'a, [u8]>),
    /// An integer-encoded string. Its value is the decimal form.
    Int(i64),
}

impl<'a> StringValue<'a> {
    pub fn into_bytes(self) -> Cow<'a, [u8]> {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Int(number) => Cow::Owned(number.to_string().into_bytes()),
        }
    }
}

/// The position at which a `SCAN` resumes. Returned cursors are below 2^53, so clients can hold them in a double.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanCursor(pub u64);

impl ScanCursor {
    /// The cursor that starts a scan, and that is returned when the scan is complete.
    pub const START: Self = Self(0);
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineUsage {
    /// Memory used by the engine's data structures and caches, as far as the engine tracks it.
    pub(crate) memory_bytes: u64,
    pub(crate) disk_bytes: u64,
    /// An estimate of how much larger the files would be without compression.
    pub(crate) compression_saved_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SlotUsage {
    pub(crate) keys: u64,
    /// An estimate, covering both memory and disk.
    pub(crate) bytes: u64,
}

impl std::iter::Sum for SlotUsage {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self { keys: sum.keys + one.keys, bytes: sum.bytes + one.bytes })
    }
}

/// Called with a field and its value; returns whether to continue.
pub(crate) type VisitField<'v> = dyn FnMut(&[u8], &[u8]) -> bool + 'v;

/// Slow work on an engine's files, such as a sync (see [`super::Engine::prepare_sync`]) or a compaction.
pub(crate) type SyncJob = Box<dyn FnOnce() -> StorageResult<()> + Send>;
