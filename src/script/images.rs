//! A bounded cache of interpreter images, one per compiled script or library.

use std::collections::BTreeMap;

use super::source::{Source, SourceId};
use super::vm::{Edition, Image};
use crate::limits::IMAGES_MAX_BYTES;

type Key = (SourceId, Edition);

pub(super) struct Images {
    by_key: BTreeMap<Key, Image>,
    bytes: usize,
    max_bytes: usize,
}

impl Images {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { by_key: BTreeMap::new(), bytes: 0, max_bytes }
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Image> {
        self.by_key.get(key)
    }

    /// Adds an image, evicting others to make room. It is added even if it exceeds the limit by itself.
    pub(super) fn insert(&mut self, key: Key, image: Image) {
        self.remove(&key);
        // Keys are digests, so evicting the next key amounts to random eviction.
        while self.bytes + image.bytes() > self.max_bytes
            && let Some((&neighbour, _)) = self.by_key.range(key..).chain(&self.by_key).next()
        {
            self.remove(&neighbour);
        }
        self.bytes += image.bytes();
        self.by_key.insert(key, image);
    }

    /// Evicts the images of deleted or replaced libraries, but only above `IMAGES_MAX_BYTES`: a replay may call them.
    pub(super) fn evict_unloaded(&mut self) {
        if self.bytes > IMAGES_MAX_BYTES {
            self.by_key.retain(|(id, _), _| Source::find(id).is_some_and(|source| source.is_loaded()));
            self.bytes = self.by_key.values().map(Image::bytes).sum();
        }
    }

    fn remove(&mut self, key: &Key) {
        self.bytes -= self.by_key.remove(key).map_or(0, |old| old.bytes());
    }
}
