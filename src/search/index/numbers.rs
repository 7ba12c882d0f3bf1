//! The numbers of a NUMERIC field, or the geohashes of a GEO field.

use std::collections::BTreeSet;

use super::slab::Lists;
use crate::search::value::ordinal;

/// What an entry takes in a tree whose nodes are two thirds full.
const ENTRY_BYTES: usize = 28;

#[derive(Default)]
pub(in crate::search) struct Numbers {
    sorted: BTreeSet<(u64, u32)>,
    pub(in crate::search) of_documents: Lists<f64>,
}

impl Numbers {
    pub(super) fn set(&mut self, document: u32, new: &[f64]) {
        if new != self.of_documents.get(document) {
            for &old in self.of_documents.replace(document, new).iter() {
                self.sorted.remove(&(ordinal(old), document));
            }
            self.sorted.extend(new.iter().map(|&number| (ordinal(number), document)));
        }
    }

    /// The documents with a number between two [ordinals](ordinal), both included.
    pub(in crate::search) fn between(&self, min: u64, max: u64) -> impl Iterator<Item = u32> {
        self.sorted.range((min, 0)..).take_while(move |entry| entry.0 <= max).map(|entry| entry.1)
    }

    pub(super) fn len(&self) -> usize {
        self.sorted.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.sorted.len() * ENTRY_BYTES + self.of_documents.bytes
    }
}
