//! Moves sets and hashes that have lost many elements to a new version, to shed their tombstones.
//!
//! In an LSM tree, a deleted row leaves a tombstone until compaction, and a scan has to skip it. A set used as a queue
//! would slow down with every member that it ever held. So the engine counts each collection's removed elements. Once
//! they far outnumber the remaining ones, those are copied to a new version. The old version becomes garbage, and a
//! range deletion removes it along with its tombstones.
//!
//! The counts are in memory only. After a restart, a collection keeps its version longer than on other replicas, but
//! clients cannot observe that.

use std::collections::BTreeMap;

use super::RowEngine;
use super::format::{Garbage, RowRange, element_prefix};
use super::known::Known;
use crate::storage::StorageResult;

/// Minimum number of removed elements before a collection is moved.
const REMOVED_MIN: u64 = 512;
/// Minimum ratio of removed to remaining elements, which amortises the move over the removals.
const REMOVED_PER_ELEMENT: u64 = 4;
/// A collection with more elements than this is not moved, because a scan soon finds a live element in it.
const MOVED_MAX_ELEMENTS: u64 = 4096;
/// A collection whose rows exceed this size is not moved.
const MOVED_MAX_BYTES: usize = 1 << 20;
/// At this many tracked collections, all counts are halved, and those that reach zero are dropped.
const COUNTED_MAX: usize = 1 << 14;

/// The number of elements removed from each collection, by version.
#[derive(Default)]
pub(super) struct RemovedElements(BTreeMap<u64, u64>);

impl RemovedElements {
    fn add(&mut self, version: u64, removed: u64) -> u64 {
        if self.0.len() >= COUNTED_MAX {
            self.0.retain(|_, count| {
                *count /= 2;
                *count > 0
            });
        }
        let count = self.0.entry(version).or_default();
        *count += removed;
        *count
    }
}

impl RowEngine {
    /// Call after removing `removed` elements from a set or hash, leaving `left`. If tombstones far outnumber the
    /// remaining elements, may copy those to a new row prefix (version). Returns the key's updated attributes.
    pub(super) fn note_removed(&mut self, known: Known, removed: usize, left: u64) -> StorageResult<Known> {
        let Some((version, _)) = known.collection.filter(|_| self.files.removes_ranges_cheaply()) else {
            return Ok(known);
        };
        if left == 0 {
            self.removed.0.remove(&version);
            return Ok(known);
        }
        let count = self.removed.add(version, removed as u64);
        if left > MOVED_MAX_ELEMENTS || count < REMOVED_MIN.max(left * REMOVED_PER_ELEMENT) {
            return Ok(known);
        }
        self.removed.0.remove(&version);
        let prefix = element_prefix(version);
        let mut elements = Vec::with_capacity(left as usize);
        let mut bytes = 0;
        self.reads().walk(&RowRange::with_prefix(prefix.clone()), &mut |row, value| {
            bytes += row.len() + value.len();
            elements.push((row[prefix.len()..].to_vec(), value.to_vec()));
            Ok(bytes <= MOVED_MAX_BYTES)
        })?;
        if bytes > MOVED_MAX_BYTES {
            return Ok(known);
        }
        let moved = self.new_version();
        for (element, value) in elements {
            self.overlay.put([element_prefix(moved), element].concat(), value);
        }
        self.note_garbage(Garbage::Collection(version), (count + left).to_be_bytes().to_vec());
        Ok(Known { collection: Some((moved, left)), ..known })
    }
}
