//! Collections that lose elements all the time.
//!
//! In an LSM tree a removed row leaves a tombstone until it is compacted, and a scan of elements steps over the tombstones
//! between them: a set that serves as a queue would get slower with every member it ever had. So it is counted how many
//! elements each collection has lost. When they are many more than are left, these move to a new version, and the old one is
//! garbage, tombstones and all, which goes as a range.
//!
//! The counts are in memory only. After a restart a collection keeps its version longer than on other replicas, which nobody sees.

use std::collections::BTreeMap;

use super::RowEngine;
use super::format::{Garbage, RowRange, element_prefix};
use super::known::Known;
use crate::storage::StorageResult;

/// Fewest removed elements for which a collection moves.
const REMOVED_MIN: u64 = 512;
/// How many times as many elements must have been removed as are left: a removal pays for a part of a move.
const REMOVED_PER_ELEMENT: u64 = 4;
/// Most elements that are moved; with more, a walk soon meets one.
const MOVED_MAX_ELEMENTS: u64 = 4096;
/// Most bytes that are moved.
const MOVED_MAX_BYTES: usize = 1 << 20;
/// Most collections that are counted.
const COUNTED_MAX: usize = 1 << 14;

/// How many elements were removed of collections that are still there, by version.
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
    /// Must be called when elements of a set or hash were removed and `left` stay. Returns what is known of it afterwards: it may have
    /// another version.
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
