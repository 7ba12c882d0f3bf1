//! What an index keeps for one field. Only the parts for the field's type are filled.

use roaring::RoaringBitmap;

use super::extract::Extracted;
use super::numbers::Numbers;
use super::slab::Lists;
use super::terms::{GAP, Terms};
use crate::search::schema::definition::Definition;
use crate::search::schema::field::{Field, Flag, Kind};
use crate::search::text::{lowercase, words};
use crate::search::value::Value;
use crate::search::vectors::Vectors;

pub(in crate::search) struct Column {
    /// The documents that have the field.
    pub(in crate::search) present: RoaringBitmap,
    pub(in crate::search) terms: Terms,
    pub(in crate::search) numbers: Numbers,
    pub(in crate::search) vectors: Option<Box<Vectors>>,
    /// The words of a TEXT field in all documents.
    pub(in crate::search) word_count: u64,
    /// For a SORTABLE field, the first text behind a marker byte, which tells an empty text from none.
    sort_keys: Lists<u8>,
}

impl Column {
    pub(super) fn new(definition: &Definition, field: &Field) -> Self {
        let is_stemmed = field.kind == Kind::Text && !field.has(Flag::NoStem);
        Self {
            present: RoaringBitmap::new(),
            terms: Terms::new(is_stemmed.then_some(definition.language)),
            numbers: Numbers::default(),
            vectors: field.vector.map(|options| Box::new(Vectors::new(options))),
            word_count: 0,
            sort_keys: Lists::default(),
        }
    }

    pub(super) fn set(&mut self, definition: &Definition, field: &Field, document: u32, values: &Extracted<'_>) {
        let _ = if values.is_present { self.present.insert(document) } else { self.present.remove(document) };
        self.numbers.set(document, &values.numbers);
        let keeps_case = field.has(Flag::CaseSensitive);
        if field.has(Flag::Sortable) {
            let key =
                |text: &[u8]| if keeps_case || field.has(Flag::Unnormalized) { text.to_vec() } else { lowercase(text) };
            let marked = values.strings.first().map(|text| [vec![0], key(text)].concat());
            self.sort_keys.replace(document, &marked.unwrap_or_default());
        }
        let has_empty = field.has(Flag::IndexEmpty);
        match (field.kind, &mut self.vectors) {
            (_, Some(vectors)) => vectors.set(document, &values.strings),
            _ if field.has(Flag::NoIndex) => {}
            (Kind::Tag, _) => {
                let tags = values.strings.iter().flat_map(|text| text.split(|&byte| Some(byte) == field.separator));
                let tags = tags.map(|tag| if field.separator.is_some() { tag.trim_ascii() } else { tag });
                let tags = tags.filter(|tag| has_empty || !tag.is_empty());
                self.terms
                    .set(document, &mut tags.map(|tag| Some(if keeps_case { tag.to_vec() } else { lowercase(tag) })));
            }
            (Kind::Text, _) => {
                let all = values.strings.iter().flat_map(|text| {
                    let words = words(text).filter(|word| !definition.is_stop_word(word));
                    std::iter::once(None).chain(words.chain((has_empty && text.is_empty()).then(Vec::new)).map(Some))
                });
                self.word_count -= self.words_of(document);
                self.terms.set(document, &mut all.skip(1));
                self.word_count += self.words_of(document);
            }
            _ => {}
        }
    }

    pub(in crate::search) fn words_of(&self, document: u32) -> u64 {
        self.terms.of_documents.get(document).iter().filter(|&&term| term != GAP).count() as u64
    }

    /// The value by which a NUMERIC, GEO or SORTABLE field sorts a document.
    pub(in crate::search) fn sort_value(&self, document: u32) -> Value {
        match (self.numbers.of_documents.get(document), self.sort_keys.get(document)) {
            ([number, ..], _) => Value::Number(*number),
            (_, [_, text @ ..]) => Value::Text(text.to_vec()),
            _ => Value::Absent,
        }
    }

    pub(super) fn truncate(&mut self, end: u32) {
        self.terms.of_documents.truncate(end);
        self.numbers.of_documents.truncate(end);
        self.sort_keys.truncate(end);
        self.vectors.iter_mut().for_each(|vectors| vectors.of_documents.truncate(end));
    }

    /// Its memory without the vectors.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.terms.bytes() + self.numbers.bytes() + self.sort_keys.bytes
    }
}
