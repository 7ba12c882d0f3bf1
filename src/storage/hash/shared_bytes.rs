//! A byte buffer that snapshots can share: a long string or a stream node.

use std::ops::Deref;

use super::allocation::allocated_bytes;
use super::sharing::{Frozen, Live};
use crate::types::compaction::Compaction;

/// Overhead of sharing: the reference counts and the `Vec` header.
const SHARING_BYTES: usize = 48;

pub(super) enum SharedBytes {
    /// Not shared, so it has no overhead.
    Own(Vec<u8>),
    /// Copy-on-write: a write copies the bytes first if they are shared.
    Shared(Live<Vec<u8>>),
    /// A snapshot's read-only reference.
    Frozen(Frozen<Vec<u8>>),
}

impl SharedBytes {
    /// Returns a point-in-time view. Copies the bytes unless they are `Shared`.
    pub(super) fn freeze(&self) -> Self {
        Self::Frozen(match self {
            Self::Shared(bytes) => bytes.freeze(),
            _ => Frozen::alone(self.to_vec()),
        })
    }

    /// Converts `Own` to `Shared` if the length is at least `min_bytes`.
    pub(super) fn share_from(&mut self, min_bytes: usize) {
        if let Self::Own(bytes) = self
            && bytes.len() >= min_bytes
        {
            *self = Self::Shared(Live::new(std::mem::take(bytes)));
        }
    }

    /// Returns the bytes for writing, after copying them if they are shared. A copy has no spare capacity.
    #[inline]
    pub(super) fn make_mut(&mut self) -> &mut Vec<u8> {
        match self {
            Self::Own(bytes) => bytes,
            Self::Shared(bytes) => bytes.make_mut(),
            Self::Frozen(_) => unreachable!("a snapshot only reads"),
        }
    }

    /// Converts `Shared` to `Own` and returns the bytes for writing.
    #[inline]
    pub(super) fn make_own(&mut self) -> &mut Vec<u8> {
        if let Self::Shared(bytes) = self {
            *self = Self::Own(std::mem::take(bytes.make_mut()));
        }
        self.make_mut()
    }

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
    /// Preserves the spare capacity of `Own` bytes, so that the clone reports the same [`memory`](Self::memory).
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
