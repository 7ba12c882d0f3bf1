//! A run of bytes that snapshots can share: a long string, or a node of a stream.

use std::ops::Deref;

use super::allocation::allocated_bytes;
use super::sharing::{Frozen, Live};
use crate::types::compaction::Compaction;

/// Bytes that sharing takes: the counts, and the vector.
const SHARING_BYTES: usize = 48;

/// Bytes.
pub(super) enum SharedBytes {
    /// They cost what a vector costs.
    Own(Vec<u8>),
    /// A change copies them first if a snapshot has them.
    Shared(Live<Vec<u8>>),
    /// A snapshot's. They do not change.
    Frozen(Frozen<Vec<u8>>),
}

impl SharedBytes {
    /// The bytes as they are now. They are copied unless they are shared.
    pub(super) fn freeze(&self) -> Self {
        Self::Frozen(match self {
            Self::Shared(bytes) => bytes.freeze(),
            _ => Frozen::alone(self.to_vec()),
        })
    }

    /// Lets snapshots share the bytes, if they are at least so many.
    pub(super) fn share_from(&mut self, min_bytes: usize) {
        if let Self::Own(bytes) = self
            && bytes.len() >= min_bytes
        {
            *self = Self::Shared(Live::new(std::mem::take(bytes)));
        }
    }

    /// The bytes, to change them. A copy that this makes has no room to spare.
    #[inline]
    pub(super) fn make_mut(&mut self) -> &mut Vec<u8> {
        match self {
            Self::Own(bytes) => bytes,
            Self::Shared(bytes) => bytes.make_mut(),
            Self::Frozen(_) => unreachable!("a snapshot only reads"),
        }
    }

    /// The bytes, to change them. Snapshots no longer share them.
    #[inline]
    pub(super) fn make_own(&mut self) -> &mut Vec<u8> {
        if let Self::Shared(bytes) = self {
            *self = Self::Own(std::mem::take(bytes.make_mut()));
        }
        self.make_mut()
    }

    /// Bytes of memory that they take.
    #[inline]
    pub(super) fn memory(&self) -> usize {
        match self {
            Self::Own(bytes) => allocated_bytes(bytes.capacity()),
            Self::Shared(bytes) => allocated_bytes(bytes.capacity()) + SHARING_BYTES,
            Self::Frozen(bytes) => allocated_bytes(bytes.capacity()) + SHARING_BYTES,
        }
    }

    pub(super) fn compact(&mut self, compaction: &mut Compaction) {
        match self {
            Self::Own(bytes) => compaction.vec(bytes),
            Self::Shared(bytes) => bytes.compact(compaction).into_iter().for_each(|bytes| compaction.vec(bytes)),
            Self::Frozen(_) => {}
        }
    }
}

impl Clone for SharedBytes {
    /// A copy keeps the room to spare, so that it has the same [`memory`](Self::memory).
    fn clone(&self) -> Self {
        match self {
            Self::Own(bytes) => {
                let mut copy = Vec::with_capacity(bytes.capacity());
                copy.extend_from_slice(bytes);
                Self::Own(copy)
            }
            Self::Shared(bytes) => Self::Shared(Live::clone(bytes)),
            Self::Frozen(_) => self.freeze(),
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
            Self::Frozen(bytes) => bytes,
        }
    }
}
