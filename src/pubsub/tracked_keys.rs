//! The table of keys that clients have read. As in Redis, it does not tell databases apart.

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashTable};
use smallvec::SmallVec;

use super::tracker::TrackerId;
use crate::types::rng::Rng;

/// A client that has read a key.
#[derive(Clone, Copy)]
pub(super) struct KeyReader {
    pub(super) tracker: TrackerId,
    /// The writes that it had begun before its first read.
    pub(super) writes: u64,
}

/// A key with its readers, in the order of their ids.
pub(super) struct TrackedKey {
    pub(super) key: SmallVec<[u8; 24]>,
    pub(super) readers: SmallVec<[KeyReader; 1]>,
}

/// Keys with their readers.
#[derive(Default)]
pub(super) struct TrackedKeys {
    table: HashTable<TrackedKey>,
    hasher: DefaultHashBuilder,
    readers: usize,
    key_bytes: usize,
    /// Counts the random choices, and is the seed of the next.
    draws: u64,
}

impl TrackedKeys {
    /// Number of keys.
    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    /// Bytes of all keys.
    pub(super) fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// Number of pairs of a key and a reader.
    pub(super) fn readers(&self) -> usize {
        self.readers
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.table.find(self.hasher.hash_one(key), |other| *other.key == *key).is_some()
    }

    /// Adds a reader. Before a list of readers grows, it loses those for which `is_on` is false.
    pub(super) fn insert(&mut self, key: &[u8], reader: KeyReader, is_on: impl Fn(TrackerId) -> bool) {
        let hash = |key: &[u8]| self.hasher.hash_one(key);
        let entry = self.table.entry(hash(key), |other| *other.key == *key, |other| hash(&other.key));
        let new = || {
            self.key_bytes += key.len();
            TrackedKey { key: SmallVec::from_slice(key), readers: SmallVec::new() }
        };
        let readers = &mut entry.or_insert_with(new).into_mut().readers;
        if let Ok(at) = readers.binary_search_by_key(&reader.tracker, |other| other.tracker) {
            readers[at].writes = readers[at].writes.min(reader.writes);
            return;
        }
        self.readers -= readers.len();
        if readers.len() == readers.capacity() {
            readers.retain(|other| is_on(other.tracker));
        }
        let at = readers.partition_point(|other| other.tracker < reader.tracker);
        readers.insert(at, reader);
        self.readers += readers.len();
    }

    /// Removes the readers of a key for which `stays` is false.
    pub(super) fn retain(&mut self, key: &[u8], mut stays: impl FnMut(KeyReader) -> bool) {
        let Ok(mut entry) = self.table.find_entry(self.hasher.hash_one(key), |other| *other.key == *key) else {
            return;
        };
        let readers = &mut entry.get_mut().readers;
        self.readers -= readers.len();
        readers.retain(|reader| stays(*reader));
        self.readers += readers.len();
        if readers.is_empty() {
            self.key_bytes -= key.len();
            entry.remove();
        }
    }

    /// Removes a key that is chosen at random.
    pub(super) fn remove_any(&mut self) -> Option<TrackedKey> {
        if self.table.is_empty() {
            return None;
        }
        // A sparse table would take many draws.
        self.table.shrink_to(4 * self.table.len(), |other| self.hasher.hash_one(&*other.key));
        loop {
            self.draws += 1;
            let bucket = Rng::new(self.draws).below(self.table.num_buckets() as u64);
            if let Ok(entry) = self.table.get_bucket_entry(bucket as usize) {
                let (removed, _) = entry.remove();
                self.readers -= removed.readers.len();
                self.key_bytes -= removed.key.len();
                return Some(removed);
            }
        }
    }
}
