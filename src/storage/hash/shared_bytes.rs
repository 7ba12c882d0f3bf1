//! A run of bytes that snapshots can share: a long string, or a node of a stream.

use std::ops::Deref;
use std::sync::Arc;

use super::dense::allocated_bytes;

/// Bytes that sharing takes: the counts of the `Arc`, and the vector.
const SHARING_BYTES: usize = 48;

/// Bytes. A clone copies them unless they are shared.
#[derive(Clone)]
pub(super) enum SharedBytes {
    /// They cost what a vector costs.
    Own(Vec<u8>),
    /// A change copies them first if a snapshot has them.
    Shared(Arc<Vec<u8>>),
}

impl SharedBytes {
    /// Lets clones share the bytes, if they are at least so many.
    pub(super) fn share_from(&mut self, min_bytes: usize) {
        if let Self::Own(bytes) = self
            && bytes.len() >= min_bytes
        {
            *self = Self::Shared(Arc::new(std::mem::take(bytes)));
        }
    }

    /// The bytes, to change them. A copy that this makes has no room to spare.
    #[inline]
    pub(super) fn make_mut(&mut self) -> &mut Vec<u8> {
        match self {
            Self::Own(bytes) => bytes,
            Self::Shared(bytes) => Arc::make_mut(bytes),
        }
    }

    /// The bytes, to change them. Clones no longer share them.
    #[inline]
    pub(super) fn make_own(&mut self) -> &mut Vec<u8> {
        if let Self::Shared(bytes) = self {
            *self = Self::Own(std::mem::take(Arc::make_mut(bytes)));
        }
        self.make_mut()
    }

    /// Bytes of memory that they take.
    #[inline]
    pub(super) fn memory(&self) -> usize {
        match self {
            Self::Own(bytes) => allocated_bytes(bytes.capacity()),
            Self::Shared(bytes) => allocated_bytes(bytes.capacity()) + SHARING_BYTES,
        }
    }
}

impl Deref for SharedBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Own(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}
