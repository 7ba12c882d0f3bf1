//! Indexing that is deferred because most queries do not need it: fields added by FT.ALTER, and keys in unowned slots.

use std::sync::Arc;

use roaring::RoaringBitmap;

use super::Index;
use super::column::Column;
use crate::search::error::{Result, SearchError};
use crate::search::schema::definition::Definition;
use crate::types::slot::slot_of;
use crate::types::{Slot, SlotSet};

#[derive(Clone, Default)]
pub(super) struct Deferred {
    /// The shard's slots, or `None` if it owns all.
    owned: Option<SlotSet>,
    /// The documents in slots that the shard does not own.
    pub(super) foreign: RoaringBitmap,
    /// The documents that must be indexed or re-indexed.
    pub(super) unread: RoaringBitmap,
    /// The schema position of the first field added by FT.ALTER that some documents in owned slots still lack.
    first_new_field: usize,
}

impl Deferred {
    pub(super) fn owns(&self, slot: Slot) -> bool {
        self.owned.as_ref().is_none_or(|owned| owned.contains(slot))
    }

    /// Returns the number of documents in owned slots that lack new fields.
    pub(super) fn incomplete(&self) -> u64 {
        self.unread.difference_len(&self.foreign)
    }
}

impl Index {
    /// Adds the new fields of a later version of the definition.
    pub(crate) fn extend(&mut self, definition: &Arc<Definition>) {
        let known = self.columns.len();
        if definition.fields.len() > known {
            if self.deferred.incomplete() == 0 {
                self.deferred.first_new_field = known;
            }
            self.deferred.unread |= &self.live;
            self.columns.extend(definition.fields[known..].iter().map(|field| Column::new(definition, field)));
            self.definition = Arc::clone(definition);
        }
    }

    /// Fails if the field was added by FT.ALTER and is not fully indexed yet.
    pub(in crate::search) fn check_built(&self, field: usize) -> Result<()> {
        let is_built = field < self.deferred.first_new_field || self.deferred.incomplete() == 0;
        if is_built { Ok(()) } else { Err(SearchError::Building) }
    }

    /// Updates the owned slots, and marks the documents in `stale` slots for re-indexing. Returns the keys that must be
    /// re-indexed before any query can run.
    pub(crate) fn set_owned_slots(&mut self, owned: &SlotSet, stale: &SlotSet) -> Vec<Box<[u8]>> {
        let (deferred, mut urgent) = (&mut self.deferred, Vec::new());
        deferred.owned = (!owned.is_all()).then(|| owned.clone());
        let behind = std::mem::take(&mut deferred.foreign) & &deferred.unread;
        for document in 0..self.documents.end() {
            let Some(slot) = self.documents[document].slot else { continue };
            if !owned.contains(slot) {
                deferred.foreign.insert(document);
                deferred.unread.extend(stale.contains(slot).then_some(document));
            } else if stale.contains(slot) || behind.contains(document) {
                deferred.unread.remove(document);
                urgent.push(self.documents.name(document).into());
            }
        }
        urgent
    }

    /// Defers indexing a changed key if the shard does not own its slot. Returns whether it was deferred.
    pub(crate) fn defer(&mut self, key: &[u8]) -> bool {
        let is_foreign = !self.deferred.owns(slot_of(key));
        if is_foreign {
            let document = self.find(key).unwrap_or_else(|| self.add(key));
            self.deferred.unread.insert(document);
        }
        is_foreign
    }

    pub(crate) fn deferred_keys(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.deferred.unread.iter().map(|document| self.key(document))
    }

    /// Returns the live documents in the shard's slots, or `None` if no documents are in other slots.
    pub(crate) fn owned_documents(&self) -> Option<RoaringBitmap> {
        (!self.deferred.foreign.is_empty()).then(|| &self.live - &self.deferred.foreign)
    }
}
