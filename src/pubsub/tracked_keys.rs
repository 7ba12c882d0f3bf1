//! The table of keys that tracking clients have read. As in Redis, it does not distinguish databases.

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashTable};
use smallvec::SmallVec;

use super::tracker::TrackerId;
use crate::types::rng::Rng;

/// A client that has read a key.
#[derive(Clone, Copy)]
pub(super) struct KeyReader {
    pub(super) tracker: TrackerId,
    /// The number of writes that the client had started before its first read of the key; 0 if a script read it.
    pub(super) writes: u64,
}

/// A key with its readers, sorted by tracker ID.
pub(super) struct TrackedKey {
    pub(super) key: SmallVec<[u8; 24]>,
    pub(super) readers: SmallVec<[KeyReader; 1]>,
}

#[derive(Default)]
pub(super) struct TrackedKeys {
    table: HashTable<TrackedKey>,
    hasher: DefaultHashBuilder,
    readers: usize,
    key_bytes: usize,
    /// The number of random choices so far, used as the seed of the next.
    draws: u64,
}

impl TrackedKeys {
    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    pub(super) fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    pub(super) fn readers(&self) -> usize {
        self.readers
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.table.find(self.hasher.hash_one(key), |other| *other.key == *key).is_some()
    }

    /// Adds a reader. Before a list of readers is reallocated, readers for which `is_on` is false are removed from it.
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

    pub(super) fn remove_any(&mut self) -> Option<TrackedKey> {
        if self.table.is_empty() {
            return None;
        }
        // Shrink first, because in a sparse table it would take many random picks to hit an occupied bucket.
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
