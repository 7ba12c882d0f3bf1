//! One replica's index. A document is known by a number, which is reused after its removal.

mod column;
mod extract;
mod graphs;
mod numbers;
pub(super) mod slab;
pub(super) mod terms;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hashbrown::HashTable;
use roaring::RoaringBitmap;

use super::budget::Budget;
use super::content::{Content, Record, Source};
use super::error::{Result, SearchError, invalid, quoted};
use super::schema::definition::Definition;
use super::schema::describe::Summary;
use super::schema::field::Kind;
use crate::types::keyed_hash::keyed_hash;
use crate::types::slot::slot_of;
use crate::types::{SlotSet, UnixMs};
use column::Column;
use extract::Extracted;
use slab::Slab;

/// What a document takes besides its key, and what its expiry and its error do.
const DOCUMENT_BYTES: usize = 48;
const EXPIRY_BYTES: usize = 28;
const FAILURE_BYTES: usize = 160;

#[derive(Default)]
struct Document {
    key: Box<[u8]>,
    expires_at: Option<UnixMs>,
}

pub(crate) struct Index {
    pub(crate) definition: Arc<Definition>,
    documents: Slab<Document>,
    by_key: HashTable<u32>,
    expiries: BTreeSet<(UnixMs, u32)>,
    key_bytes: usize,
    /// The documents that queries can find.
    pub(super) live: RoaringBitmap,
    /// The others, and why they are left out.
    failures: BTreeMap<u32, String>,
    /// One for each field.
    pub(super) columns: Vec<Column>,
}

impl Index {
    pub(crate) fn new(definition: Arc<Definition>) -> Self {
        let (documents, by_key, expiries, key_bytes, live, failures) = Default::default();
        let columns = definition.fields.iter().map(|field| Column::new(&definition, field)).collect();
        Self { definition, documents, by_key, expiries, key_bytes, live, failures, columns }
    }

    /// Adds the fields of a later version. All documents have to be read again.
    pub(crate) fn extend(&mut self, definition: &Arc<Definition>) {
        let added = definition.fields.iter().skip(self.columns.len());
        self.columns.extend(added.map(|field| Column::new(definition, field)));
        self.definition = Arc::clone(definition);
    }

    pub(super) fn key(&self, document: u32) -> &[u8] {
        &self.documents[document].key
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<u32> {
        self.by_key.find(keyed_hash(key), |&document| self.key(document) == key).copied()
    }

    /// The fields that [`Self::set`] needs of a hash.
    pub(crate) fn paths(definition: &Definition) -> Vec<&[u8]> {
        definition.fields.iter().map(|field| &field.path[..]).collect()
    }

    /// Adds, replaces or removes the document of a key.
    pub(crate) fn set(&mut self, key: &[u8], record: Option<&Record>) {
        let Some(document) = self.find(key).or_else(|| record.map(|_| self.add(key))) else { return };
        let expires_at = record.and_then(|record| record.expires_at);
        if let Some(before) = std::mem::replace(&mut self.documents[document].expires_at, expires_at) {
            self.expiries.remove(&(before, document));
        }
        self.expiries.extend(expires_at.map(|at| (at, document)));
        self.failures.remove(&document);
        let values = record.and_then(|record| self.extract(document, &record.content));
        for (at, (column, field)) in self.columns.iter_mut().zip(&self.definition.fields).enumerate() {
            column.set(&self.definition, field, document, values.as_ref().map_or(&Extracted::default(), |it| &it[at]));
        }
        let _ = if values.is_some() { self.live.insert(document) } else { self.live.remove(document) };
        if record.is_none() {
            self.remove(key, document);
        }
    }

    /// The values of all fields, unless one is invalid.
    fn extract<'c>(&mut self, document: u32, content: &'c Content) -> Option<Vec<Extracted<'c>>> {
        let values = self.definition.fields.iter().map(|field| Extracted::of(field, content).map_err(|it| (field, it)));
        let (field, error) = match values.collect() {
            Ok(values) => return Some(values),
            Err(failure) => failure,
        };
        let error = format!("{} in field `{}`", error.to_string().trim_start_matches("ERR "), quoted(&field.name));
        self.failures.insert(document, error);
        None
    }

    fn add(&mut self, key: &[u8]) -> u32 {
        let document = self.documents.insert(Document { key: key.into(), expires_at: None });
        self.by_key.insert_unique(keyed_hash(key), document, |&other| keyed_hash(&self.documents[other].key));
        self.key_bytes += DOCUMENT_BYTES + key.len();
        document
    }

    fn remove(&mut self, key: &[u8], document: u32) {
        if let Ok(entry) = self.by_key.find_entry(keyed_hash(key), |&other| other == document) {
            entry.remove();
        }
        if self.by_key.len() < self.by_key.capacity() / 8 {
            self.by_key.shrink_to_fit(|&other| keyed_hash(&self.documents[other].key));
        }
        self.documents.remove(document);
        self.key_bytes -= DOCUMENT_BYTES + key.len();
        self.columns.iter_mut().for_each(|column| column.truncate(self.documents.end()));
    }

    pub(crate) fn next_expiry(&self) -> Option<UnixMs> {
        self.expiries.first().map(|entry| entry.0)
    }

    /// The keys that have expired, or of which a field has.
    pub(crate) fn due_keys(&self, now: UnixMs) -> impl Iterator<Item = &[u8]> {
        self.expiries.range(..(now, 0)).map(|entry| self.key(entry.1))
    }

    /// The keys in some slots, including those that are left out.
    pub(crate) fn keys_in(&self, slots: &SlotSet) -> impl Iterator<Item = &[u8]> {
        self.by_key.iter().map(|&document| self.key(document)).filter(|key| slots.contains(slot_of(key)))
    }

    /// The documents that queries can find in some slots.
    pub(crate) fn documents_in(&self, slots: &SlotSet) -> RoaringBitmap {
        self.live.iter().filter(|&document| slots.contains(slot_of(self.key(document)))).collect()
    }

    /// Takes a key out of some documents, or out of all.
    pub(crate) fn exclude(&self, key: &[u8], scope: &mut Option<RoaringBitmap>) {
        if let Some(document) = self.find(key) {
            scope.get_or_insert_with(|| self.live.clone()).remove(document);
        }
    }

    /// The keys of some documents, or of all that queries can find.
    pub(crate) fn keys<'i>(&'i self, scope: Option<&'i RoaringBitmap>) -> impl Iterator<Item = &'i [u8]> {
        scope.unwrap_or(&self.live).iter().map(|document| self.key(document))
    }

    /// Visits the contents of some documents. They must be as they were indexed.
    pub(super) fn load(
        &self,
        source: &dyn Source,
        documents: &[u32],
        fields: Option<&[&[u8]]>,
        visit: &mut dyn FnMut(usize, Content) -> Result<()>,
    ) -> Result<()> {
        let keys = Vec::from_iter(documents.iter().map(|&document| self.key(document)));
        source.read(&keys, fields, &mut |at, record| {
            // The source does not preserve what a sweep removes.
            let record = record.filter(|record| record.expires_at == self.documents[documents[at]].expires_at);
            visit(at, record.ok_or(SearchError::Outdated)?.content)
        })
    }

    /// The values of a TAG field.
    pub(crate) fn tags(&self, name: &[u8], scope: Option<&RoaringBitmap>, budget: &Budget) -> Result<Vec<Vec<u8>>> {
        let Some(field) = self.definition.field(name) else { return invalid("No such field") };
        if self.definition.fields[field].kind != Kind::Tag {
            return invalid("Not a tag field");
        }
        let terms = &self.columns[field].terms;
        let tags = terms.with_prefix(b"").filter(|&(_, term)| terms.postings(term).meets(scope));
        tags.map(|(tag, _)| budget.keep(size_of::<Vec<u8>>() + tag.len()).map(|()| tag.to_vec())).collect()
    }

    pub(crate) fn summary(&self) -> Summary {
        let vectors = || self.columns.iter().filter_map(|column| column.vectors.as_ref());
        let vector_bytes: usize = vectors().map(|vectors| vectors.bytes()).sum();
        let own_bytes = self.key_bytes + self.expiries.len() * EXPIRY_BYTES + self.failures.len() * FAILURE_BYTES;
        let texts = self.columns.iter().zip(&self.definition.fields).filter(|(_, field)| field.kind == Kind::Text);
        Summary {
            documents: self.live.len(),
            expiring: self.live.len().min(self.expiries.len() as u64),
            terms: texts.map(|(column, _)| column.terms.len() as u64).sum(),
            bytes: (own_bytes + vector_bytes + self.columns.iter().map(Column::bytes).sum::<usize>()) as u64,
            records: self.columns.iter().map(|column| (column.terms.records + column.numbers.len()) as u64).sum(),
            words: self.columns.iter().map(|column| column.word_count).sum(),
            document_bytes: own_bytes as u64,
            key_table_bytes: self.by_key.allocation_size() as u64,
            vector_bytes: vector_bytes as u64,
            unlinked: vectors().map(|vectors| vectors.unlinked()).sum(),
            failures: self.failures.len() as u64,
            failure: self.failures.last_key_value().map(|(document, why)| (self.key(*document).to_vec(), why.clone())),
            ..Summary::default()
        }
    }
}
