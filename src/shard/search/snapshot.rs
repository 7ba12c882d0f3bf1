//! A snapshot of the store between two log entries, which queries read while writes continue.

use std::time::Instant;

use hashbrown::HashMap;
use parking_lot::Mutex;

use super::records::Image;
use crate::clock;
use crate::search::Definition;
use crate::storage::store::Store;
use crate::types::{SlotSet, UnixMs};

/// Memory limit for the before-images of one snapshot.
const IMAGES_MAX_BYTES: usize = 64 << 20;

#[derive(Default)]
struct Images {
    by_key: HashMap<Box<[u8]>, Image>,
    bytes: usize,
}

pub(super) struct Snapshot {
    pub(super) taken: Instant,
    pub(super) now: UnixMs,
    pub(super) stamp: u64,
    pub(super) owned: SlotSet,
    /// `None` once the snapshot is outdated.
    images: Mutex<Option<Images>>,
}

impl Snapshot {
    pub(super) fn of(store: &Store, now: UnixMs, stamp: u64) -> Self {
        Self {
            taken: clock::instant(),
            now,
            stamp,
            owned: store.owned().clone(),
            images: Some(Images::default()).into(),
        }
    }

    /// Saves the before-image of a document that is about to change.
    pub(super) fn preserve(&self, store: &Store, index: &Definition, key: &[u8]) {
        self.images.lock().take_if(|images| {
            if !images.by_key.contains_key(key) {
                let image = Image::of(store, index, key, self.now);
                images.bytes += key.len() + image.bytes();
                images.by_key.insert(key.into(), image);
            }
            images.bytes > IMAGES_MAX_BYTES
        });
    }

    pub(super) fn outdate(&self) {
        *self.images.lock() = None;
    }

    /// Returns a document's before-image, or `None` if it is unchanged in the store.
    pub(super) fn image(&self, key: &[u8]) -> Option<Image> {
        self.images.lock().as_ref().map_or(Some(Image::Lost), |images| images.by_key.get(key).cloned())
    }
}
