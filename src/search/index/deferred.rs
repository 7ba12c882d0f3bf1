//! Work on an index that most queries need not wait for: the fields of an FT.ALTER, and slots that the shard does not own.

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
    /// The shard's slots, unless it has all.
    owned: Option<SlotSet>,
    /// The documents of other slots.
    pub(super) foreign: RoaringBitmap,
    /// The documents that have to be read, or read again.
    pub(super) unread: RoaringBitmap,
    /// Unread documents of the shard's slots lack the fields from this one on.
    first_new_field: usize,
}

impl Deferred {
    pub(super) fn owns(&self, slot: Slot) -> bool {
        self.owned.as_ref().is_none_or(|owned| owned.contains(slot))
    }

    /// The number of documents that lack new fields.
    pub(super) fn incomplete(&self) -> u64 {
        self.unread.difference_len(&self.foreign)
    }
}

impl Index {
    /// Adds the fields of a later version.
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

    /// Fails while a field of an FT.ALTER is incomplete.
    pub(in crate::search) fn check_built(&self, field: usize) -> Result<()> {
        let is_built = field < self.deferred.first_new_field || self.deferred.incomplete() == 0;
        if is_built { Ok(()) } else { Err(SearchError::Building) }
    }

    /// Takes note of the shard's slots, and of those whose documents are stale. Returns the keys that no query can do without.
    pub(crate) fn follow_slots(&mut self, owned: &SlotSet, stale: &SlotSet) -> Vec<Box<[u8]>> {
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

    /// Leaves a changed key for later if the shard does not own it. Returns whether it did.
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

    /// The documents that queries can find in the shard's slots, unless all are there.
    pub(crate) fn owned_documents(&self) -> Option<RoaringBitmap> {
        (!self.deferred.foreign.is_empty()).then(|| &self.live - &self.deferred.foreign)
    }
}
