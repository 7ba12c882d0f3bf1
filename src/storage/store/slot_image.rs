//! Slot images: a snapshot of the keys of some slots, in chunks that another store loads.
//!
//! ```text
//! chunk := body | engine: u8 | version: u8 | XXH3-64 of all preceding bytes: u64
//! ```
//!
//! `engine` is an index into [`EngineKind::ALL`]. The body is a snapshot chunk for the hash engine (`hash/chunk.rs`),
//! and rows for the others (`rows/image.rs`). Element rows are loaded without being parsed, so only the checksum
//! detects corruption in them.

use std::collections::VecDeque;

use twox_hash::XxHash3_64;

use super::Store;
use crate::limits::DATABASES_MAX;
use crate::storage::hash::{HashSnapshot, SlotCursor};
use crate::storage::rows::RowImage;
use crate::storage::{Address, EngineKind, StorageError, StorageResult};
use crate::types::SlotSet;

const VERSION: u8 = 1;
const WHAT: &str = "chunk of slots";

/// Calls its argument with the store, under the read lock.
pub(crate) type WithStore<'a> = dyn Fn(&mut dyn FnMut(&Store)) + 'a;

/// A snapshot of the keys of some slots, including hidden and expired ones. It may be dropped before it is fully read.
pub struct SlotImage {
    /// The hash engine's snapshot and where to resume in it. `None` once it has been serialised.
    hash: Option<(HashSnapshot, SlotCursor)>,
    /// Finished chunks of the hash engine.
    ready: Box<dyn Iterator<Item = Vec<u8>> + Send>,
    rows: VecDeque<(EngineKind, RowImage)>,
}

impl SlotImage {
    /// Returns whether the image keeps a B+ tree from reusing pages.
    pub(crate) fn pins_pages(&self) -> bool {
        self.rows.iter().any(|(kind, _)| *kind == EngineKind::BTree)
    }

    /// Returns the next chunk, or `None` after the last. Slow, so do not call it on a thread that serves requests.
    /// `with_store` must give access to the store that the image was taken from, and is used only for short steps.
    pub fn next(&mut self, with_store: &WithStore<'_>) -> StorageResult<Option<Vec<u8>>> {
        loop {
            if let Some(body) = self.ready.next() {
                return Ok(Some(seal(body, EngineKind::Hash)));
            }
            let Some((snapshot, cursor)) = self.hash.take() else { break };
            let mut next = Some(cursor);
            with_store(&mut |store| next = snapshot.serialise_slot(&store.hash, cursor));
            match next {
                Some(cursor) => {
                    self.ready = Box::new(snapshot.drain());
                    self.hash = Some((snapshot, cursor));
                }
                None => self.ready = Box::new(snapshot.finish()),
            }
        }
        while let Some((kind, image)) = self.rows.front_mut() {
            if let Some(body) = image.next()? {
                return Ok(Some(seal(body, *kind)));
            }
            self.rows.pop_front();
        }
        Ok(None)
    }
}

/// Appends the trailer that turns a body into a chunk.
pub(super) fn seal(mut body: Vec<u8>, engine: EngineKind) -> Vec<u8> {
    body.reserve_exact(2 + size_of::<u64>());
    body.extend_from_slice(&[engine as u8, VERSION]);
    let checksum = XxHash3_64::oneshot(&body);
    body.extend_from_slice(&checksum.to_le_bytes());
    body
}

/// Verifies a chunk, and returns its body and engine.
pub(super) fn unseal(chunk: &[u8]) -> StorageResult<(&[u8], EngineKind)> {
    let corrupt = |detail: String| StorageError::Corrupt { what: WHAT, detail };
    let checked = chunk.split_last_chunk().filter(|(rest, sum)| XxHash3_64::oneshot(rest) == u64::from_le_bytes(**sum));
    let Some((body, &[engine, version])) = checked.and_then(|(rest, _)| rest.split_last_chunk()) else {
        return Err(corrupt("the checksum does not match".to_owned()));
    };
    if version != VERSION {
        return Err(StorageError::TooNew { what: WHAT, detail: format!("version {version}") });
    }
    let kind = EngineKind::ALL.get(usize::from(engine)).ok_or_else(|| corrupt(format!("engine {engine}")))?;
    Ok((body, *kind))
}

impl Store {
    /// Takes an image of some slots without copying any data. Must be called between log entries.
    pub fn slot_image(&mut self, slots: &SlotSet) -> StorageResult<SlotImage> {
        let mut rows = VecDeque::new();
        for (kind, engine) in [(EngineKind::Lsm, &mut self.lsm), (EngineKind::BTree, &mut self.btree)] {
            if let Some(engine) = engine {
                rows.extend(engine.slot_image(slots)?.map(|image| (kind, image)));
            }
        }
        let hash = Some((self.hash.begin_snapshot_of(slots), SlotCursor::default()));
        Ok(SlotImage { hash, ready: Box::new(std::iter::empty()), rows })
    }

    /// Loads a chunk of an image of `slots`, within a log entry. Chunks must be loaded in order, and until the last one
    /// only [`Self::clear_slots`] may touch the slots. Skips an engine whose files already include the entry.
    ///
    /// # Errors
    /// `Corrupt` if the chunk is damaged, or has a key that already exists, is in another slot, or belongs in another
    /// engine here. The chunk's earlier keys stay loaded. `TooNew` for an unknown version. I/O can also fail.
    pub fn load_slots(&mut self, slots: &SlotSet, chunk: &[u8]) -> StorageResult<()> {
        let (body, kind) = unseal(chunk)?;
        if self.is_ahead(kind) {
            self.note_slots(slots);
            return Ok(());
        }
        self.is_changing = true;
        let (placement, is_observed, keys) =
            (&self.placement, self.observer.get().is_some(), std::cell::RefCell::new(Vec::new()));
        let admits = |at: Address<'_>| {
            keys.borrow_mut().extend((is_observed && at.db.0 == 0).then(|| at.key.to_vec()));
            slots.contains(at.slot) && at.db.0 < DATABASES_MAX && placement.engine_for(at.db, at.key) == kind
        };
        let missing = || StorageError::Corrupt { what: WHAT, detail: format!("no keyspace has the engine {kind}") };
        match kind {
            EngineKind::Hash => self.hash.load_admitted(body, &admits),
            EngineKind::Lsm => self.lsm.as_mut().ok_or_else(missing)?.load_admitted(body, &admits),
            EngineKind::BTree => self.btree.as_mut().ok_or_else(missing)?.load_admitted(body, &admits),
        }?;
        self.note_loaded(slots, keys.into_inner());
        Ok(())
    }
}
