//! A copy of slots at their source: an image as of one entry, and the writes behind that entry.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::capture::{Capture, CopyEnded};
use super::steps::{CAPTURED, IMAGE};
use crate::shard::Shard;
use crate::storage::store::{SlotImage, Store};
use crate::storage::{StorageResult, digest};
use crate::types::{SlotSet, UnixMs};

/// A copy under way. A shard has one at most, which captures writes until it is dropped.
pub struct SlotCopy {
    shard: Arc<Shard>,
    /// `None` once it is read.
    image: Option<SlotImage>,
}

impl Shard {
    /// Begins a copy of slots; `None` if the shard does not own them, or has another copy. Waits for the store.
    ///
    /// # Errors
    /// When an engine's files cannot be written or read.
    pub fn begin_copy(self: &Arc<Self>, slots: &SlotSet) -> StorageResult<Option<SlotCopy>> {
        let mut store = self.store.write();
        let mut capture = self.slots.capture.lock();
        if capture.is_some() || !slots.is_subset(store.owned()) || self.out_of_service.load(Relaxed) {
            return Ok(None);
        }
        let image = Some(store.slot_image(slots)?);
        *capture = Some(Capture::new(slots.clone(), UnixMs(self.applied_now.load(Relaxed))));
        self.slots.is_copying.store(true, Relaxed);
        Ok(Some(SlotCopy { shard: Arc::clone(self), image }))
    }

    /// Whether this replica is copying slots. Another leader would have to begin again.
    pub fn is_copying(&self) -> bool {
        self.slots.is_copying.load(Relaxed)
    }

    /// The list of keyspaces by which keys are kept, encoded; `None` while it changes or is to change.
    pub fn settled_keyspaces(&self) -> Option<Vec<u8>> {
        let mut list = Vec::new();
        self.keyspaces().iter().next().filter(|_| self.keyspace_progress().is_none())?.encode(&mut list);
        Some(list)
    }

    /// The digest of the keys of slots that are live at a time, hidden or not. Reads all of them.
    ///
    /// # Errors
    /// When an engine cannot be read.
    pub fn digest_slots(&self, slots: &SlotSet, now: UnixMs) -> StorageResult<digest::Digest> {
        digest::digest_slots(&self.store.read(), slots, now)
    }
}

impl SlotCopy {
    /// The data of the next part of the image; `None` behind the last. May wait for a disk.
    ///
    /// # Errors
    /// When an engine cannot be read.
    pub fn next_of_image(&mut self) -> StorageResult<Option<Vec<u8>>> {
        let Some(image) = &mut self.image else { return Ok(None) };
        let chunk = image.next(&|read: &mut dyn FnMut(&Store)| read(&self.shard.store.read()))?;
        if chunk.is_none() {
            self.image = None;
        }
        Ok(chunk.map(|chunk| [&[IMAGE], &chunk[..]].concat()))
    }

    /// Tells whether the copy can still be completed.
    ///
    /// # Errors
    /// The reason why it cannot.
    pub fn check(&self) -> Result<(), CopyEnded> {
        self.with_capture(|capture| capture.check())
    }

    /// The data of the parts that were captured since the last call. They are to follow the whole image.
    ///
    /// # Errors
    /// When the copy has ended.
    pub fn take_captured(&self) -> Result<Vec<Vec<u8>>, CopyEnded> {
        let parts = self.with_capture(Capture::take)?;
        Ok(parts.into_iter().map(|part| [&[CAPTURED], &part[..]].concat()).collect())
    }

    /// The time at which this replica has given the slots. From then on nothing more is captured.
    pub fn given_at(&self) -> Option<UnixMs> {
        self.with_capture(|capture| capture.given_at())
    }

    fn with_capture<T>(&self, act: impl FnOnce(&mut Capture) -> T) -> T {
        self.shard.slots.with_capture(act).expect("the capture lives as long as its copy")
    }
}

impl Drop for SlotCopy {
    fn drop(&mut self) {
        let mut capture = self.shard.slots.capture.lock();
        *capture = None;
        self.shard.slots.is_copying.store(false, Relaxed);
    }
}
