//! An index definition. It is stored as its FT.CREATE, so a command that parses today must parse in all later versions.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::field::Field;
use super::filter::Filter;
use crate::ordered::IntoTree;
use crate::search::arguments::{Arguments, unknown};
use crate::search::error::{Result, invalid, quoted, unsupported};
use crate::search::text::{LANGUAGES, Language, is_default_stop_word, lowercase};
use crate::types::slot::slot_of;
use crate::types::{Slot, SlotSet, UnixMs};

const FIELDS_MAX: usize = 1024;
const COMMAND_MAX_BYTES: usize = 256 << 10;
const ID_RANDOM_BITS: u32 = 21;

#[derive(Clone)]
pub(crate) struct Definition {
    /// Distinguishes the index from earlier ones with the same name. FT.ALTER preserves it.
    pub(crate) id: u64,
    pub(crate) command: Vec<Vec<u8>>,
    pub(crate) is_json: bool,
    /// There is at least one prefix, which may be the empty string.
    pub(crate) prefixes: Vec<Vec<u8>>,
    pub(in crate::search) language: Language,
    pub(in crate::search) score: f64,
    pub(in crate::search) score_field: Option<Vec<u8>>,
    pub(in crate::search) filter: Option<Arc<Filter>>,
    /// The FT.CREATE options that take no value, such as NOFREQS.
    pub(in crate::search) options: BTreeSet<String>,
    /// `None` for the default list.
    pub(in crate::search) stop_words: Option<BTreeSet<Vec<u8>>>,
    pub(in crate::search) fields: Vec<Field>,
}

impl Definition {
    pub(crate) fn parse(id: u64, command: &[&[u8]]) -> Result<Self> {
        if command.iter().map(|arg| arg.len() + 1).sum::<usize>() > COMMAND_MAX_BYTES {
            return invalid(format!("the definition of an index is limited to {COMMAND_MAX_BYTES} bytes"));
        }
        let mut args = Arguments(command.get(2..).unwrap_or_default());
        let mut index = Self {
            id,
            command: command.iter().map(|arg| arg.to_vec()).collect(),
            is_json: false,
            prefixes: Vec::new(),
            language: Language::English,
            score: 1.0,
            score_field: None,
            filter: None,
            options: BTreeSet::new(),
            stop_words: None,
            fields: Vec::new(),
        };
        let mut filter = None;
        while let Some(word) = args.keyword().filter(|word| word != "SCHEMA") {
            match word.as_str() {
                "ON" => index.is_json = args.choice(&word, &[("HASH", false), ("JSON", true)])?,
                "PREFIX" => index.prefixes.extend(args.counted(&word)?.0.iter().map(|it| it.to_vec())),
                "LANGUAGE" => index.language = args.choice(&word, LANGUAGES)?,
                "SCORE" => index.score = args.amount(&word)?,
                "STOPWORDS" => {
                    index.stop_words = Some(args.counted(&word)?.0.iter().map(|it| lowercase(it)).into_set())
                }
                "SCORE_FIELD" => index.score_field = Some(args.value(&word)?.to_vec()),
                "FILTER" if filter.is_some() => return invalid("an index can have only one FILTER"),
                "FILTER" => filter = Some(args.value(&word)?),
                "MAXTEXTFIELDS" | "NOHL" | "NOOFFSETS" | "NOFIELDS" | "NOFREQS" => _ = index.options.insert(word),
                "LANGUAGE_FIELD" | "PAYLOAD_FIELD" | "TEMPORARY" | "SKIPINITIALSCAN" | "INDEXALL" => {
                    return unsupported(word);
                }
                _ => return unknown(&word),
            }
        }
        if index.prefixes.is_empty() {
            index.prefixes.push(Vec::new());
        }
        while !args.0.is_empty() || index.fields.is_empty() {
            let field = Field::parse(&mut args, index.is_json)?;
            if index.field(&field.name).is_some() {
                return invalid(format!("Duplicate field in schema - {}", quoted(&field.name)));
            }
            if index.fields.len() == FIELDS_MAX {
                return invalid(format!("Schema is limited to {FIELDS_MAX} fields"));
            }
            index.fields.push(field);
        }
        if let Some(path) = index.score_field.as_mut().filter(|path| index.is_json && !path.starts_with(b"$")) {
            path.splice(..0, *b"$.");
        }
        index.filter = filter.map(|text| Filter::parse(text, &index.fields, index.is_json)).transpose()?.map(Arc::new);
        Ok(index)
    }

    /// Returns the ID for a new index: the time in the high bits, and random low bits.
    pub(crate) fn new_id(now: UnixMs, random: u64) -> u64 {
        now.0.cast_unsigned() << ID_RANDOM_BITS | random >> (u64::BITS - ID_RANDOM_BITS)
    }

    /// Returns the creation time from the ID. It is arbitrary for an index created by version 0.6.0.
    pub(crate) fn created_at(&self) -> UnixMs {
        UnixMs((self.id >> ID_RANDOM_BITS).cast_signed())
    }

    /// Returns the hash fields that indexing must read.
    pub(crate) fn paths(&self) -> Vec<&[u8]> {
        let others = self.filtered_by().iter().map(|it| &it.0).chain(&self.score_field);
        self.fields.iter().map(|field| &field.path).chain(others).map(Vec::as_slice).collect()
    }

    /// Returns the path of each property in the FILTER, and whether it is a NUMERIC field. FT.ALTER can change them.
    pub(crate) fn filtered_by(&self) -> &[(Vec<u8>, bool)] {
        self.filter.as_ref().map_or(&[], |filter| &filter.properties)
    }

    pub(super) fn extended(&self, fields: &[&[u8]]) -> Result<Self> {
        let mut command = Vec::from_iter(self.command.iter().map(Vec::as_slice));
        // Parse the first new field on its own to learn its name. If the extended schema lacks that name, the field's
        // arguments were taken for options of the preceding field.
        let first = Field::parse(&mut Arguments(fields), self.is_json)?;
        command.extend(fields);
        let extended = Self::parse(self.id, &command)?;
        if extended.field(&first.name).is_none() { unknown(&quoted(&first.name)) } else { Ok(extended) }
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.command[1]
    }

    /// Returns the schema version, which increases with each FT.ALTER.
    pub(crate) fn version(&self) -> usize {
        self.fields.len()
    }

    /// Omits the fields added after `version`, so that a request has the columns that its sender expects.
    pub(crate) fn as_of(&self, version: usize) -> Cow<'_, Self> {
        let mut earlier = Cow::Borrowed(self);
        if version < self.version() {
            earlier.to_mut().fields.truncate(version);
        }
        earlier
    }

    pub(in crate::search) fn field(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }

    pub(in crate::search) fn is_stop_word(&self, word: &[u8]) -> bool {
        match &self.stop_words {
            Some(words) => words.contains(word),
            None => is_default_stop_word(word),
        }
    }

    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Returns the slots that can contain the index's keys: all slots, unless every prefix has a hash tag.
    pub(crate) fn slots(&self) -> SlotSet {
        let slot = |prefix: &Vec<u8>| -> Option<Slot> {
            let behind = &prefix[memchr::memchr(b'{', prefix)? + 1..];
            (memchr::memchr(b'}', behind)? > 0).then(|| slot_of(prefix))
        };
        self.prefixes.iter().map(slot).collect::<Option<SlotSet>>().unwrap_or_else(SlotSet::all)
    }
}
