//! The contents of stored documents, as read by indexing and by queries.

use super::error::{Result, SearchError};
use super::value::Value;
use crate::types::UnixMs;
use crate::types::extension::Extension as _;
use crate::types::json::path::{Budget, Matches, Path};
use crate::types::json::{self, Style};

#[derive(Clone)]
pub(crate) enum Content {
    Hash(Vec<(Vec<u8>, Vec<u8>)>),
    Json(json::Document),
}

#[derive(Clone)]
pub(crate) struct Record {
    pub(crate) content: Content,
    /// The earliest expiry of the key and its fields.
    pub(crate) expires_at: Option<UnixMs>,
}

/// Callback that receives a key's index in the requested list, and its document if there is one.
pub(crate) type Visit<'v> = dyn FnMut(usize, Option<Record>) -> Result<()> + 'v;

pub(crate) trait Source {
    /// Visits the documents of `keys` in order. For a hash, only `fields` are needed, or all if it is `None`.
    fn read(&self, keys: &[&[u8]], fields: Option<&[&[u8]]>, visit: &mut Visit<'_>) -> Result<()>;
}

fn failure(error: impl std::fmt::Display) -> SearchError {
    SearchError::Invalid(error.to_string())
}

pub(super) fn select<'v>(root: &'v json::Value, path: &[u8]) -> Result<Matches<'v>> {
    Path::parse(path).and_then(|path| path.select(root, &mut Budget::new())).map_err(failure)
}

pub(super) fn field_of<'f>(fields: &'f [(Vec<u8>, Vec<u8>)], name: &[u8]) -> Option<&'f [u8]> {
    fields.iter().find(|field| field.0 == name).map(|field| &field.1[..])
}

impl Content {
    /// Returns the value of a hash field or JSON path. A path yields its first match or, with `as_array`, a JSON array
    /// of all its matches.
    pub(super) fn value(&self, path: &[u8], as_array: bool) -> Result<Value> {
        let root = match self {
            Self::Hash(fields) => return Ok(field_of(fields, path).map_or(Value::Absent, |it| Value::Text(it.into()))),
            Self::Json(document) if path.starts_with(b"$") => document.root(),
            Self::Json(_) => return Ok(Value::Absent),
        };
        let (matches, style, max_bytes) =
            (select(root, path)?, Style::default(), super::limits::Limits::current().memory_bytes);
        Ok(match matches.first().map(|first| &**first) {
            None => Value::Absent,
            Some(_) if as_array => Value::Text(style.print_all(&matches, max_bytes).map_err(failure)?),
            Some(json::Value::Null) => Value::Null,
            Some(json::Value::Bool(is_true)) => Value::from(*is_true),
            Some(json::Value::String(text)) => Value::Text(text.as_bytes().to_vec()),
            Some(json::Value::Float(number)) if number.fract() == 0.0 => Value::Precise(*number),
            Some(other) => Value::Text(style.print(other, max_bytes).map_err(failure)?),
        })
    }

    /// Like `value`, but returns a JSON number as a number, for sorting and arithmetic.
    pub(super) fn operand(&self, path: &[u8]) -> Result<Value> {
        if let Self::Json(document) = self
            && path.starts_with(b"$")
            && let Some(number) =
                select(document.root(), path)?.first().and_then(|first| Value::from_json_number(first))
        {
            return Ok(number);
        }
        self.value(path, false)
    }

    /// Returns all fields of a hash. A JSON document has the single field `$`.
    pub(super) fn into_fields(self, as_array: bool) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        match self {
            Self::Hash(fields) => Ok(fields),
            Self::Json(_) => Ok(vec![(b"$".to_vec(), self.value(b"$", as_array)?.text().unwrap_or_default().into())]),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Hash(fields) => fields.iter().map(|field| size_of_val(field) + field.0.len() + field.1.len()).sum(),
            Self::Json(document) => document.memory_bytes(),
        }
    }
}
