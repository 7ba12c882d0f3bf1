//! The numbers of a NUMERIC field, or the geohashes of a GEO field.

use super::pages::Sorted;
use super::slab::Lists;
use crate::search::value::ordinal;

/// The estimated memory per entry, assuming that the runs of `Sorted` are two thirds full.
const ENTRY_BYTES: usize = 24;

#[derive(Clone, Default)]
pub(in crate::search) struct Numbers {
    sorted: Sorted<(u64, u32)>,
    pub(in crate::search) of_documents: Lists<f64>,
}

impl Numbers {
    pub(super) fn set(&mut self, document: u32, new: &[f64]) {
        if new != self.of_documents.get(document) {
            for &old in self.of_documents.replace(document, new).iter() {
                self.sorted.set((ordinal(old), document), false);
            }
            new.iter().for_each(|&number| self.sorted.set((ordinal(number), document), true));
        }
    }

    /// Returns the document of each number in an inclusive range of [ordinals](ordinal). Documents may repeat.
    pub(in crate::search) fn between(&self, (min, max): (u64, u64)) -> impl Iterator<Item = u32> {
        self.sorted.starting(move |entry| entry.0 < min).take_while(move |entry| entry.0 <= max).map(|entry| entry.1)
    }

    /// Estimates the number of entries in an inclusive range of ordinals.
    pub(in crate::search) fn estimate(&self, (min, max): (u64, u64)) -> usize {
        self.sorted.estimate(|entry| entry.0 < min, |entry| entry.0 <= max)
    }

    pub(super) fn len(&self) -> usize {
        self.sorted.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.sorted.len() * ENTRY_BYTES + self.of_documents.bytes
    }
}
