//! Private row engines that never flush their overlay: a *fork* has copies of chosen keys, a *view* sees all keys.
//!
//! A fork rewrites the row of each key that it includes, so it has its own databases, indexes and counters. The rows of
//! a collection keep their version. Rows in the overlay of the forked (*real*) engine are copied, and the others are
//! read from its files (`loans`).

use std::path::Path;

use super::format::{Meta, RowRange, element_prefix, node_prefix};
use super::known::Known;
use super::loans::{Borrowed, outdated};
use super::pinned::PinnedStore;
use super::{FlushLimits, RowEngine};
use crate::storage::{Address, StorageResult};

/// The first version that a fork allocates. No real engine reaches it.
const FIRST_VERSION: u64 = 1 << 63;
const NO_FLUSH: FlushLimits =
    FlushLimits { rows: usize::MAX, bytes: usize::MAX, backlog_bytes: usize::MAX, scales: false };

impl RowEngine {
    /// Returns an empty fork, into which `include` copies keys of this engine.
    pub(in crate::storage) fn fork(&self) -> Self {
        let borrowed = Borrowed::default();
        let files = Box::new(PinnedStore(borrowed.clone()));
        let empty = Self::open(files, Path::new(""), self.order, NO_FLUSH).expect("there are no files to read yet");
        Self { borrowed, next_version: FIRST_VERSION, encoding: self.encoding.clone(), ..empty }
    }

    /// Returns a private engine with the current state of all keys, usable without the store's lock. Unlike
    /// [`pin`](Self::pin), this writes nothing to the files.
    pub(in crate::storage) fn view(&self) -> StorageResult<Self> {
        let state = (self.state(), self.databases.copy());
        Ok(Self {
            overlay: self.overlay.copy(),
            heads: self.heads.copy_unwritten(),
            encoding: self.encoding.clone(),
            users: self.users.clone(),
            ..Self::with_state(self.files.pin()?, &self.directory, (self.order, NO_FLUSH), state)
        })
    }

    pub(super) fn is_fork(&self) -> bool {
        self.directory.as_os_str().is_empty()
    }

    pub(super) fn is_fork_or_view(&self) -> bool {
        self.flush.rows == NO_FLUSH.rows
    }

    /// Copies the key `from` of `real` to `at` in this fork, even if it has expired. Reads no elements from the files.
    /// Returns the bytes of elements copied from the overlay of `real`.
    pub(in crate::storage) fn include(
        &mut self,
        real: &Self,
        from: Address<'_>,
        at: Address<'_>,
    ) -> StorageResult<usize> {
        let Some(row) = real.read_key(&real.reads(), from, |meta| Ok(meta.encode()))? else { return Ok(0) };
        let meta = Meta::decode(&row)?;
        let known = Known::of(&meta)?;
        let mut versions: Vec<u64> = known.collection.iter().map(|(version, _)| *version).collect();
        versions.extend(known.times.iter().flat_map(|times| [times.expiries, times.times()]));
        // If the fork already has this version, the value was included under another key and renamed since. Fail,
        // because two keys must not share rows.
        if versions.iter().any(|&version| self.borrowed.has(version)) {
            return Err(outdated());
        }
        let bytes_before = self.overlay_bytes();
        for version in versions {
            self.borrowed.add(version, real.lender.lend(&real.files));
            self.heads.copy_from(&real.heads, version);
            for prefix in [element_prefix(version), node_prefix(version)] {
                self.overlay.copy_from(&real.overlay, &RowRange::with_prefix(prefix));
            }
        }
        let (old, copied_bytes) = (self.known(at)?, self.overlay_bytes().saturating_sub(bytes_before));
        self.replace(at, old, Some(&meta)).map(|()| copied_bytes)
    }

    pub(in crate::storage) fn overlay_bytes(&self) -> usize {
        self.overlay.bytes()
    }
}
