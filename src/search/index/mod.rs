//! One replica's copy of an index. Documents are identified by numbers, which are reused after a removal.

mod column;
mod deferred;
mod extract;
mod graphs;
mod names;
mod numbers;
mod pages;
pub(super) mod postings;
pub(super) mod slab;
pub(super) mod terms;

use std::sync::Arc;

use hashbrown::HashMap;
use roaring::RoaringBitmap;

use super::budget::Budget;
use super::content::{Content, Record, Source};
use super::error::{Result, SearchError, invalid, quoted};
use super::schema::definition::Definition;
use super::schema::describe::Summary;
use super::schema::field::Kind;
use crate::types::keyed_hash::keyed_hash;
use crate::types::slot::slot_of;
use crate::types::{Slot, SlotSet, UnixMs};
use column::Column;
use deferred::Deferred;
use extract::Extracted;
use names::Names;
use pages::Sorted;
use slab::Lists;

/// The estimated memory per document, excluding its key.
const DOCUMENT_BYTES: usize = 64;
const EXPIRY_BYTES: usize = 24;

#[derive(Clone, Default)]
struct Document {
    /// `None` if this document number is unused.
    slot: Option<Slot>,
    /// Whether `expiry` is valid. An `Option` would take eight more bytes.
    has_expiry: bool,
    expiry: UnixMs,
}

impl Document {
    fn expires_at(&self) -> Option<UnixMs> {
        self.has_expiry.then_some(self.expiry)
    }
}

/// An index. Clones share most of their memory, so a slow query can hold a clone while writes continue.
#[derive(Clone)]
pub(crate) struct Index {
    pub(crate) definition: Arc<Definition>,
    documents: Names<Document>,
    expiries: Sorted<(i64, u32)>,
    key_bytes: usize,
    /// The indexed documents, which pass the filter and have valid values. Includes those in unowned slots.
    pub(super) live: RoaringBitmap,
    /// The documents that are not indexed because of an invalid value. `errors` has their messages.
    failed: RoaringBitmap,
    errors: Lists<u8>,
    /// Each document's score from SCORE_FIELD.
    scores: Lists<f64>,
    /// The weighted count of each document's most frequent word.
    pub(super) highest_frequencies: Lists<f64>,
    deferred: Deferred,
    pub(super) columns: Vec<Column>,
}

impl Index {
    pub(crate) fn new(definition: Arc<Definition>) -> Self {
        let (documents, expiries, key_bytes, live, failed, errors, scores, highest_frequencies, deferred) =
            Default::default();
        let columns = definition.fields.iter().map(|field| Column::new(&definition, field)).collect();
        Self {
            definition,
            documents,
            expiries,
            key_bytes,
            live,
            failed,
            errors,
            scores,
            highest_frequencies,
            deferred,
            columns,
        }
    }

    pub(super) fn key(&self, document: u32) -> &[u8] {
        self.documents.name(document)
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<u32> {
        self.documents.find(key)
    }

    /// Iterates over the documents in key order, starting at `key`. Includes documents that are not in `live`.
    pub(super) fn starting(&self, key: &[u8]) -> impl Iterator<Item = u32> {
        self.documents.starting(key)
    }

    pub(super) fn score(&self, document: u32) -> f64 {
        self.scores.get(document).first().copied().unwrap_or(self.definition.score)
    }

    /// Adds, replaces or, if `record` is `None`, removes the document of a key.
    pub(crate) fn set(&mut self, key: &[u8], record: Option<&Record>) {
        let expires_at = record.and_then(|record| record.expires_at);
        let passes = |content: &&Content| self.definition.filter.as_ref().is_none_or(|it| it.passes(key, content));
        let content = record.map(|record| &record.content).filter(passes);
        // Track a filtered-out document that has an expiry, because it may pass the filter once a field expires.
        let stays = content.is_some() || expires_at.is_some();
        let Some(document) = self.find(key).or_else(|| stays.then(|| self.add(key))) else { return };
        let before = self.documents[document].expires_at();
        if before != expires_at {
            before.inspect(|at| self.expiries.set((at.0, document), false));
            expires_at.inspect(|at| self.expiries.set((at.0, document), true));
            let own = &mut self.documents[document];
            (own.has_expiry, own.expiry) = (expires_at.is_some(), expires_at.unwrap_or_default());
        }
        self.deferred.unread.remove(document);
        self.failed.remove(document);
        self.errors.replace(document, &[]);
        let score =
            content.zip(self.definition.score_field.as_ref()).and_then(|(it, path)| it.operand(path).ok()?.number());
        self.scores.replace(document, score.filter(|it| it.is_finite()).as_slice());
        let (values, mut has_new_words) = (content.and_then(|content| self.extract(document, content)), false);
        for (at, (column, field)) in self.columns.iter_mut().zip(&self.definition.fields).enumerate() {
            has_new_words |= column.set(
                &self.definition,
                field,
                document,
                values.as_ref().map_or(&Extracted::default(), |it| &it[at]),
            );
        }
        if has_new_words {
            let highest = self.highest_frequency(document);
            self.highest_frequencies.replace(document, highest.as_slice());
        }
        let _ = if values.is_some() { self.live.insert(document) } else { self.live.remove(document) };
        if !stays {
            self.remove(document);
        }
    }

    fn highest_frequency(&self, document: u32) -> Option<f64> {
        let texts =
            Vec::from_iter(self.columns.iter().zip(&self.definition.fields).filter(|it| it.0.words_of(document) > 0));
        if let [(column, field)] = texts[..] {
            return Some(field.weight * f64::from(column.digest(document).highest_frequency));
        }
        let mut frequencies = HashMap::<u64, f64>::new();
        for (Column { terms, .. }, field) in texts {
            frequencies.reserve(terms.of_documents.get(document).len().min(terms.len()));
            for &term in terms.of_documents.get(document).iter().filter(|&&term| term != terms::GAP) {
                *frequencies.entry(keyed_hash(terms.text(term))).or_default() += field.weight;
            }
        }
        frequencies.into_values().reduce(f64::max)
    }

    /// Extracts the values of all fields. If one is invalid, records the failure and returns `None`.
    fn extract<'c>(&mut self, document: u32, content: &'c Content) -> Option<Vec<Extracted<'c>>> {
        let values = self.definition.fields.iter().map(|field| Extracted::of(field, content).map_err(|it| (field, it)));
        let (field, error) = match values.collect() {
            Ok(values) => return Some(values),
            Err(failure) => failure,
        };
        let error = format!("{} in field `{}`", error.to_string().trim_start_matches("ERR "), quoted(&field.name));
        self.failed.insert(document);
        self.errors.replace(document, error.as_bytes());
        None
    }

    fn add(&mut self, key: &[u8]) -> u32 {
        let slot = slot_of(key);
        let document = self.documents.insert(key, Document { slot: Some(slot), ..Document::default() });
        if !self.deferred.owns(slot) {
            self.deferred.foreign.insert(document);
        }
        self.key_bytes += DOCUMENT_BYTES + key.len();
        document
    }

    fn remove(&mut self, document: u32) {
        self.key_bytes -= DOCUMENT_BYTES + self.key(document).len();
        self.deferred.foreign.remove(document);
        self.documents.remove(document);
        let end = self.documents.end();
        self.columns.iter_mut().for_each(|column| column.truncate(end));
        self.errors.truncate(end);
        self.scores.truncate(end);
        self.highest_frequencies.truncate(end);
    }

    pub(crate) fn next_expiry(&self) -> Option<UnixMs> {
        self.expiries.starting(|_| false).next().map(|entry| UnixMs(entry.0))
    }

    /// Returns the keys that have expired or have an expired field.
    pub(crate) fn due_keys(&self, now: UnixMs) -> impl Iterator<Item = &[u8]> {
        self.expiries.starting(|_| false).take_while(move |entry| entry.0 < now.0).map(|entry| self.key(entry.1))
    }

    pub(crate) fn documents_in(&self, slots: &SlotSet) -> RoaringBitmap {
        self.live
            .iter()
            .filter(|&document| self.documents[document].slot.is_some_and(|it| slots.contains(it)))
            .collect()
    }

    /// Removes a key's document from `scope`, where `None` stands for all live documents.
    pub(crate) fn exclude(&self, key: &[u8], scope: &mut Option<RoaringBitmap>) {
        if let Some(document) = self.find(key) {
            scope.get_or_insert_with(|| self.live.clone()).remove(document);
        }
    }

    /// Returns the keys of the documents in `scope`, or of all live documents.
    pub(crate) fn keys<'i>(&'i self, scope: Option<&'i RoaringBitmap>) -> impl Iterator<Item = &'i [u8]> {
        scope.unwrap_or(&self.live).iter().map(|document| self.key(document))
    }

    /// Loads and visits the contents of `documents`. `source` must return them as they were when indexed.
    pub(super) fn load(
        &self,
        source: &dyn Source,
        documents: &[u32],
        fields: Option<&[&[u8]]>,
        visit: &mut dyn FnMut(usize, Content) -> Result<()>,
    ) -> Result<()> {
        let keys = Vec::from_iter(documents.iter().map(|&document| self.key(document)));
        source.read(&keys, fields, &mut |at, record| {
            // Unlike overwritten data, data removed by the expiry sweep is not kept for running queries. So a changed
            // expiry means that the query is outdated.
            let record = record.filter(|record| record.expires_at == self.documents[documents[at]].expires_at());
            visit(at, record.ok_or(SearchError::Outdated)?.content)
        })
    }

    /// Returns the distinct values of a TAG field.
    pub(crate) fn tags(&self, name: &[u8], scope: Option<&RoaringBitmap>, budget: &Budget) -> Result<Vec<Vec<u8>>> {
        let Some(field) = self.definition.field(name) else { return invalid("No such field") };
        if self.definition.fields[field].kind != Kind::Tag {
            return invalid("Not a tag field");
        }
        self.check_built(field)?;
        let terms = &self.columns[field].terms;
        let tags =
            terms.with_prefix(b"").filter(|&term| terms.postings(term).intersects(scope)).map(|term| terms.text(term));
        tags.map(|tag| budget.keep(size_of::<Vec<u8>>() + tag.len()).map(|()| tag.to_vec())).collect()
    }

    pub(crate) fn summary(&self) -> Summary {
        let vectors = || self.columns.iter().filter_map(|column| column.vectors.as_ref());
        let vector_bytes: usize = vectors().map(|vectors| vectors.bytes()).sum();
        let own_bytes = self.key_bytes
            + self.expiries.len() * EXPIRY_BYTES
            + self.errors.bytes
            + self.scores.bytes
            + self.highest_frequencies.bytes;
        let texts = self.columns.iter().zip(&self.definition.fields).filter(|(_, field)| field.kind == Kind::Text);
        Summary {
            documents: self.live.len(),
            expiring: self.live.len().min(self.expiries.len() as u64),
            terms: texts.map(|(column, _)| column.terms.len() as u64).sum(),
            bytes: (own_bytes + vector_bytes + self.columns.iter().map(Column::bytes).sum::<usize>()) as u64,
            records: self.columns.iter().map(|column| (column.terms.records + column.numbers.len()) as u64).sum(),
            words: self.columns.iter().map(|column| column.word_count).sum(),
            document_bytes: own_bytes as u64,
            key_table_bytes: self.documents.table_bytes() as u64,
            vector_bytes: vector_bytes as u64,
            unlinked: vectors().map(|vectors| vectors.unlinked()).sum(),
            failures: self.failed.difference_len(&self.deferred.foreign),
            failure: self
                .failed
                .max()
                .map(|it| (self.key(it).to_vec(), String::from_utf8_lossy(self.errors.get(it)).into())),
            unread: self.deferred.incomplete() as f64 / self.documents.len().max(1) as f64,
            ..Summary::default()
        }
    }
}
