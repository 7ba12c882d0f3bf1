//! The inverted index of a TAG or TEXT field.

use super::names::Names;
use super::pages::Sorted;
use super::postings::Postings;
use super::slab::Lists;
use crate::search::text::{Language, stem};
use crate::types::keyed_hash::keyed_hash;

/// A pseudo-term between the values of a JSON array, which keeps a phrase from spanning two values.
pub(in crate::search) const GAP: u32 = u32::MAX;
/// The estimated memory per term, excluding its text, and per stem.
const TERM_BYTES: usize = 64;
const STEM_BYTES: usize = 24;

#[derive(Clone, Default)]
pub(in crate::search) struct Terms {
    entries: Names<Postings>,
    /// `None` if words are not stemmed.
    pub(in crate::search) language: Option<Language>,
    /// `(hash of the stem, term)` for each term that differs from its stem.
    stems: Sorted<(u64, u32)>,
    /// Each document's terms in order of occurrence, including repeats and `GAP` markers.
    pub(in crate::search) of_documents: Lists<u32>,
    /// The number of distinct (document, term) pairs.
    pub(super) records: usize,
    bytes: usize,
}

impl Terms {
    pub(super) fn new(language: Option<Language>) -> Self {
        Self { language, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.stems.len() * STEM_BYTES + self.of_documents.bytes
    }

    pub(in crate::search) fn find(&self, term: &[u8]) -> Option<u32> {
        self.entries.find(term)
    }

    pub(in crate::search) fn text(&self, term: u32) -> &[u8] {
        self.entries.name(term)
    }

    pub(in crate::search) fn postings(&self, term: u32) -> &Postings {
        &self.entries[term]
    }

    pub(in crate::search) fn with_prefix(&self, prefix: &[u8]) -> impl Iterator<Item = u32> {
        self.entries.starting(prefix).take_while(move |&term| self.text(term).starts_with(prefix))
    }

    pub(in crate::search) fn with_stem(&self, stem: &[u8]) -> impl Iterator<Item = u32> {
        let hash = keyed_hash(stem);
        self.stems.starting(move |entry| entry.0 < hash).take_while(move |entry| entry.0 == hash).map(|entry| entry.1)
    }

    /// Returns a term's number, adding the term if it is new. A new term must be passed to the next [`Self::set`].
    #[inline]
    pub(super) fn number_of(&mut self, term: &[u8]) -> u32 {
        self.find(term).unwrap_or_else(|| {
            let number = self.entries.insert(term, Postings::default());
            self.bytes += TERM_BYTES + term.len();
            self.set_stem(number, true);
            number
        })
    }

    /// Replaces the terms of a document. Returns the number of occurrences of its most frequent term.
    pub(super) fn set(&mut self, document: u32, mut new: Vec<u32>) -> usize {
        let mut old = self.of_documents.replace(document, &new).to_vec();
        for list in [&mut old, &mut new] {
            list.sort_unstable();
            list.truncate(list.partition_point(|&term| term != GAP));
        }
        let highest_frequency = new.chunk_by(u32::eq).map(<[u32]>::len).max().unwrap_or(0);
        old.dedup();
        new.dedup();
        self.records = self.records + new.len() - old.len();
        for &term in new.iter().filter(|term| old.binary_search(term).is_err()) {
            self.edit(term, |postings| postings.insert(document));
        }
        for term in old.into_iter().filter(|term| new.binary_search(term).is_err()) {
            self.edit(term, |postings| postings.remove(document));
            if self.postings(term).is_empty() {
                self.bytes -= TERM_BYTES + self.text(term).len();
                self.set_stem(term, false);
                self.entries.remove(term);
            }
        }
        highest_frequency
    }

    fn edit(&mut self, term: u32, edit: impl FnOnce(&mut Postings)) {
        let postings = &mut self.entries[term];
        self.bytes -= postings.bytes();
        edit(postings);
        self.bytes += postings.bytes();
    }

    fn set_stem(&mut self, term: u32, is_known: bool) {
        if let Some(stem) = self.language.and_then(|language| stem(self.text(term), language)) {
            self.stems.set((keyed_hash(&stem), term), is_known);
        }
    }
}
