//! The terms of a TAG or TEXT field.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::slab::{Lists, Postings, Slab};
use crate::search::text::{Language, stem};

/// Stands between the values of a JSON array, so that no phrase spans two.
pub(in crate::search) const GAP: u32 = u32::MAX;
/// What a term or a stem takes besides its text.
const TERM_BYTES: usize = 96;

#[derive(Default)]
pub(in crate::search) struct Terms {
    numbers: BTreeMap<Arc<[u8]>, u32>,
    entries: Slab<(Arc<[u8]>, Postings)>,
    /// `None` if words are not stemmed.
    language: Option<Language>,
    /// The terms that differ from their stems.
    stems: BTreeSet<(Box<[u8]>, u32)>,
    /// Each document's terms in order.
    pub(in crate::search) of_documents: Lists<u32>,
    /// Pairs of a document and a term.
    pub(super) records: usize,
    bytes: usize,
}

impl Terms {
    pub(super) fn new(language: Option<Language>) -> Self {
        Self { language, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.numbers.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.of_documents.bytes
    }

    pub(in crate::search) fn find(&self, term: &[u8]) -> Option<u32> {
        self.numbers.get(term).copied()
    }

    pub(in crate::search) fn text(&self, term: u32) -> &[u8] {
        &self.entries[term].0
    }

    pub(in crate::search) fn postings(&self, term: u32) -> &Postings {
        &self.entries[term].1
    }

    pub(in crate::search) fn with_prefix<'t>(&'t self, prefix: &'t [u8]) -> impl Iterator<Item = (&'t [u8], u32)> {
        let from = self.numbers.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(term, number)| (&**term, *number)).take_while(move |(term, _)| term.starts_with(prefix))
    }

    pub(in crate::search) fn with_stem(&self, stem: &[u8]) -> impl Iterator<Item = u32> {
        self.stems.range((Box::from(stem), 0)..=(Box::from(stem), GAP)).map(|entry| entry.1)
    }

    /// Replaces the terms of a document. `None` is a gap.
    pub(super) fn set(&mut self, document: u32, terms: &mut dyn Iterator<Item = Option<Vec<u8>>>) {
        let mut new = Vec::from_iter(terms.map(|term| term.map_or(GAP, |term| self.number_of(&term))));
        if new == self.of_documents.get(document) {
            return;
        }
        let mut old = self.of_documents.replace(document, &new).to_vec();
        for list in [&mut old, &mut new] {
            list.sort_unstable();
            list.dedup();
            list.pop_if(|last| *last == GAP);
        }
        self.records = self.records + new.len() - old.len();
        for &term in &new {
            self.edit(term, |postings| postings.insert(document));
        }
        for term in old.into_iter().filter(|term| new.binary_search(term).is_err()) {
            self.edit(term, |postings| postings.remove(document));
            if self.postings(term).is_empty() {
                self.forget(term);
            }
        }
    }

    fn edit(&mut self, term: u32, edit: impl FnOnce(&mut Postings)) {
        let postings = &mut self.entries[term].1;
        self.bytes -= postings.bytes();
        edit(postings);
        self.bytes += postings.bytes();
    }

    fn number_of(&mut self, term: &[u8]) -> u32 {
        self.find(term).unwrap_or_else(|| {
            let shared = Arc::<[u8]>::from(term);
            let number = self.entries.insert((Arc::clone(&shared), Postings::None));
            self.numbers.insert(shared, number);
            self.bytes += TERM_BYTES + term.len();
            if let Some(stem) = self.language.and_then(|language| stem(term, language)) {
                self.stems.insert((stem.into(), number));
                self.bytes += TERM_BYTES;
            }
            number
        })
    }

    fn forget(&mut self, number: u32) {
        let (term, _) = self.entries.remove(number);
        self.numbers.remove(&term);
        self.bytes -= TERM_BYTES + term.len();
        if let Some(stem) = self.language.and_then(|language| stem(&term, language)) {
            self.stems.remove(&(stem.into(), number));
            self.bytes -= TERM_BYTES;
        }
    }
}
