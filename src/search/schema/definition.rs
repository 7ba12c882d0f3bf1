//! The definition of an index. It is stored as the FT.CREATE that makes it, so whatever parses once must always parse.

use std::collections::BTreeSet;

use super::field::Field;
use crate::search::arguments::{Arguments, unknown};
use crate::search::error::{Result, invalid, quoted, unsupported};
use crate::search::text::{LANGUAGES, Language, STOP_WORDS, lowercase};
use crate::types::slot::slot_of;
use crate::types::{Slot, SlotSet};

const FIELDS_MAX: usize = 1024;
const COMMAND_MAX_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct Definition {
    /// Tells it from earlier indexes of the same name. FT.ALTER keeps it.
    pub(crate) id: u64,
    pub(crate) command: Vec<Vec<u8>>,
    pub(crate) is_json: bool,
    /// At least one, which may be empty.
    pub(crate) prefixes: Vec<Vec<u8>>,
    pub(in crate::search) language: Language,
    pub(in crate::search) score: f64,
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
            stop_words: None,
            fields: Vec::new(),
        };
        while let Some(word) = args.keyword().filter(|word| word != "SCHEMA") {
            match word.as_str() {
                "ON" => index.is_json = args.choice(&word, &[("HASH", false), ("JSON", true)])?,
                "PREFIX" => index.prefixes.extend(args.counted(&word)?.0.iter().map(|it| it.to_vec())),
                "LANGUAGE" => index.language = args.choice(&word, LANGUAGES)?,
                "SCORE" => index.score = args.amount(&word)?,
                "STOPWORDS" => index.stop_words = Some(args.counted(&word)?.0.iter().map(|it| lowercase(it)).collect()),
                // Both hold for every index.
                "MAXTEXTFIELDS" | "NOHL" => {}
                "FILTER" | "LANGUAGE_FIELD" | "SCORE_FIELD" | "PAYLOAD_FIELD" | "TEMPORARY" | "NOOFFSETS"
                | "NOFIELDS" | "NOFREQS" | "SKIPINITIALSCAN" | "INDEXALL" => return unsupported(word),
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
        Ok(index)
    }

    /// The same index with more fields.
    pub(super) fn extended(&self, fields: &[&[u8]]) -> Result<Self> {
        let mut command = Vec::from_iter(self.command.iter().map(Vec::as_slice));
        // Otherwise the words could be options of the last field.
        let first = Field::parse(&mut Arguments(fields), self.is_json)?;
        command.extend(fields);
        let extended = Self::parse(self.id, &command)?;
        if extended.field(&first.name).is_none() { unknown(&quoted(&first.name)) } else { Ok(extended) }
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.command[1]
    }

    /// Grows with each FT.ALTER.
    pub(crate) fn version(&self) -> usize {
        self.fields.len()
    }

    pub(in crate::search) fn field(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }

    pub(in crate::search) fn is_stop_word(&self, word: &[u8]) -> bool {
        match &self.stop_words {
            Some(words) => words.contains(word),
            None => STOP_WORDS.binary_search_by(|it| it.as_bytes().cmp(word)).is_ok(),
        }
    }

    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// The slots that its keys can be in: few, if each prefix has a hash tag.
    pub(crate) fn slots(&self) -> SlotSet {
        let slot = |prefix: &Vec<u8>| -> Option<Slot> {
            let behind = &prefix[memchr::memchr(b'{', prefix)? + 1..];
            (memchr::memchr(b'}', behind)? > 0).then(|| slot_of(prefix))
        };
        self.prefixes.iter().map(slot).collect::<Option<SlotSet>>().unwrap_or_else(SlotSet::all)
    }
}
