//! The index data for one schema field. Only the parts relevant to the field's type are populated.

use roaring::RoaringBitmap;

use super::extract::Extracted;
use super::numbers::Numbers;
use super::pages::Pages;
use super::slab::Lists;
use super::terms::{GAP, Terms};
use crate::search::schema::definition::Definition;
use crate::search::schema::field::{Field, Flag, Kind};
use crate::search::text::{Words, lowercase};
use crate::search::value::Value;
use crate::search::vectors::Vectors;
use crate::types::keyed_hash::keyed_hash;

/// A summary of a document's TEXT field, available without reading its terms.
#[derive(Clone, Copy, Default)]
pub(super) struct Digest {
    /// A hash of the field's values, or 0 if it has none.
    hash: u64,
    words: u32,
    pub(super) highest_frequency: u32,
}

#[derive(Clone)]
pub(in crate::search) struct Column {
    pub(in crate::search) present: RoaringBitmap,
    pub(in crate::search) terms: Terms,
    pub(in crate::search) numbers: Numbers,
    pub(in crate::search) vectors: Option<Box<Vectors>>,
    /// The total number of words in this TEXT field across all documents, excluding stop words.
    pub(in crate::search) word_count: u64,
    /// For a SORTABLE field, the first text value, after a marker byte that tells an empty text from a missing one.
    /// The text is lower-cased unless the field is CASESENSITIVE or UNF.
    sort_keys: Lists<u8>,
    digests: Pages<Digest>,
    /// If a document's first number is an integer that a double might round, the integer minus its double. Takes no
    /// pages unless the field has such integers.
    rounding_errors: Pages<Option<i32>>,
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
            digests: Pages::default(),
            rounding_errors: Pages::default(),
        }
    }

    /// Replaces a document's values. Returns whether the text of an indexed TEXT field changed.
    pub(super) fn set(
        &mut self,
        definition: &Definition,
        field: &Field,
        document: u32,
        values: &Extracted<'_>,
    ) -> bool {
        let _ = if values.is_present { self.present.insert(document) } else { self.present.remove(document) };
        self.numbers.set(document, &values.numbers);
        if values.rounding_error != self.rounding_error(document) {
            *self.rounding_errors.get_mut(document) = values.rounding_error;
        }
        let keeps_case = field.has(Flag::CaseSensitive);
        if field.has(Flag::Sortable) {
            let key =
                |text: &[u8]| if keeps_case || field.has(Flag::Unnormalized) { text.to_vec() } else { lowercase(text) };
            let marked = values.strings.first().map(|text| [vec![0], key(text)].concat());
            let marked = marked.unwrap_or_default();
            if marked != self.sort_keys.get(document) {
                self.sort_keys.replace(document, &marked);
            }
        }
        let has_empty = field.has(Flag::IndexEmpty);
        match (field.kind, &mut self.vectors) {
            (_, Some(vectors)) => vectors.set(document, &values.strings),
            _ if field.has(Flag::NoIndex) => {}
            (Kind::Tag, _) => {
                let tags = values.strings.iter().flat_map(|text| text.split(|&byte| Some(byte) == field.separator));
                let tags = tags.map(|tag| if field.separator.is_some() { tag.trim_ascii() } else { tag });
                let tags = tags.filter(|tag| has_empty || !tag.is_empty());
                let number =
                    |tag| if keeps_case { self.terms.number_of(tag) } else { self.terms.number_of(&lowercase(tag)) };
                let new = Vec::from_iter(tags.map(number));
                if new != self.terms.of_documents.get(document) {
                    self.terms.set(document, new);
                }
            }
            (Kind::Text, _) => return self.set_text(definition, has_empty, document, values),
            _ => {}
        }
        false
    }

    fn set_text(&mut self, definition: &Definition, has_empty: bool, document: u32, values: &Extracted<'_>) -> bool {
        let hash = values
            .strings
            .iter()
            .fold(0, |all: u64, text| keyed_hash([all, keyed_hash(text)].map(u64::to_le_bytes).as_flattened()));
        if hash == self.digest(document).hash {
            return false;
        }
        let mut new = Vec::new();
        for text in &values.strings {
            let mut words = Words::of(text);
            while let Some((_, word)) = words.next_word() {
                if !definition.is_stop_word(word) {
                    new.push(self.terms.number_of(word));
                }
            }
            new.extend((has_empty && text.is_empty()).then(|| self.terms.number_of(b"")));
            new.push(GAP);
        }
        let words = (new.len() - values.strings.len()) as u32;
        new.pop();
        self.word_count = self.word_count + u64::from(words) - self.words_of(document);
        *self.digests.get_mut(document) =
            Digest { hash, words, highest_frequency: self.terms.set(document, new) as u32 };
        true
    }

    pub(super) fn digest(&self, document: u32) -> Digest {
        self.digests.get(document).copied().unwrap_or_default()
    }

    pub(in crate::search) fn words_of(&self, document: u32) -> u64 {
        self.digest(document).words.into()
    }

    fn rounding_error(&self, document: u32) -> Option<i32> {
        self.rounding_errors.get(document).copied().flatten()
    }

    /// Returns a document's sort value for a NUMERIC, GEO or SORTABLE field.
    pub(in crate::search) fn sort_value(&self, document: u32) -> Value {
        match (self.numbers.of_documents.get(document), self.sort_keys.get(document)) {
            ([number, ..], _) => match self.rounding_error(document) {
                Some(error) => Value::Long(*number as i128 + i128::from(error)),
                None => Value::Precise(*number),
            },
            (_, [_, text @ ..]) => Value::Text(text.to_vec()),
            _ => Value::Absent,
        }
    }

    pub(super) fn truncate(&mut self, end: u32) {
        self.terms.of_documents.truncate(end);
        self.numbers.of_documents.truncate(end);
        self.sort_keys.truncate(end);
        self.digests.truncate(end);
        self.rounding_errors.truncate(end);
        self.vectors.iter_mut().for_each(|vectors| vectors.of_documents.truncate(end));
    }

    /// Estimates the memory of the terms, numbers and sort keys. Vectors are counted separately.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.terms.bytes() + self.numbers.bytes() + self.sort_keys.bytes
    }
}
