//! Values as commands see them.

use std::borrow::Cow;

use super::StorageResult;
pub use super::kind::Kind;
use crate::types::UnixMs;

/// What is known of a key without reading its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyMeta {
    /// Kind of its value.
    pub kind: Kind,
    /// When it expires.
    pub expires_at: Option<UnixMs>,
}

/// What a write does to the expiry a key had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The key has none afterwards.
    Clear,
    /// The key keeps what it has.
    Keep,
    /// The key expires then.
    At(UnixMs),
}

/// A string as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StringValue<'a> {
    /// Bytes.
    Bytes(Cow<'a, [u8]>),
    /// A number that is stored as such; its decimal form is the value.
    Int(i64),
}

impl<'a> StringValue<'a> {
    /// The bytes of the string.
    pub fn into_bytes(self) -> Cow<'a, [u8]> {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Int(number) => Cow::Owned(number.to_string().into_bytes()),
        }
    }
}

/// Where a `SCAN` goes on. Below 2^53 so that every client can hold it as a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanCursor(pub u64);

impl ScanCursor {
    /// Begins a walk, and ends one.
    pub const START: Self = Self(0);
}

/// Bytes an engine takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineUsage {
    /// Bytes of memory of its own data structures and caches, as far as it knows.
    pub memory_bytes: u64,
    /// Bytes of its files.
    pub disk_bytes: u64,
    /// About how much larger the files would be without compression.
    pub compression_saved_bytes: u64,
}

/// The keys of one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotUsage {
    /// Their number.
    pub keys: u64,
    /// About how many bytes they take, in memory or on disk.
    pub bytes: u64,
}

impl std::iter::Sum for SlotUsage {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self { keys: sum.keys + one.keys, bytes: sum.bytes + one.bytes })
    }
}

/// Called with a field and its value; returns whether to continue.
pub type VisitField<'v> = dyn FnMut(&[u8], &[u8]) -> bool + 'v;

/// The slow part of making an engine durable; see [`super::Engine::prepare_sync`].
pub type SyncJob = Box<dyn FnOnce() -> StorageResult<()> + Send>;
