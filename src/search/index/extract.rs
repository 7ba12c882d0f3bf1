//! Extracts and validates the values of a schema field from a document.

use std::borrow::Cow;

use crate::search::content::{Content, field_of, select};
use crate::search::error::{Result, invalid, quoted};
use crate::search::schema::field::{Field, Kind};
use crate::search::value::{self, parse_point};
use crate::types::geo::score_of;
use crate::types::json::Value;

#[derive(Default)]
pub(super) struct Extracted<'c> {
    pub(super) is_present: bool,
    /// Texts, or the bytes of vectors.
    pub(super) strings: Vec<Cow<'c, [u8]>>,
    pub(super) numbers: Vec<f64>,
    /// The rounding error of the first number, if it is a long integer.
    pub(super) rounding_error: Option<i32>,
}

impl<'c> Extracted<'c> {
    pub(super) fn of(field: &Field, content: &'c Content) -> Result<Self> {
        let mut found = Self::default();
        match content {
            Content::Hash(fields) => {
                if let Some(text) = field_of(fields, &field.path) {
                    found.is_present = true;
                    found.add_text(field, text.into())?;
                }
            }
            Content::Json(document) => {
                for value in select(document.root(), &field.path)? {
                    found.is_present = true;
                    match &*value {
                        Value::Array(array) if field.vector.is_none() => {
                            array.iter().try_for_each(|element| found.add_json(field, &element))?;
                        }
                        value => found.add_json(field, value)?,
                    }
                }
            }
        }
        Ok(found)
    }

    fn add_text(&mut self, field: &Field, text: Cow<'c, [u8]>) -> Result<()> {
        let (number, what) = match field.kind {
            Kind::Numeric => (value::Value::from_digits(&text), "numeric value"),
            Kind::Geo => (parse_point(&text).map(score_of).map(value::Value::Number), "geo coordinates"),
            Kind::Tag | Kind::Text | Kind::Vector => {
                field.vector.map_or(Ok(()), |vector| vector.space.check(&text))?;
                self.strings.push(text);
                return Ok(());
            }
        };
        let Some(number) = number else { return invalid(format!("Invalid {what}: '{}'", quoted(&text))) };
        self.add_number(&number);
        Ok(())
    }

    fn add_number(&mut self, number: &value::Value) {
        if self.numbers.is_empty() {
            self.rounding_error = number.rounding_error();
        }
        self.numbers.extend(number.double());
    }

    fn add_json(&mut self, field: &Field, value: &Value) -> Result<()> {
        let text = match (field.kind, value) {
            (_, Value::Null) => return Ok(()),
            (Kind::Tag, Value::Bool(is_true)) => Some(is_true.to_string().into_bytes()),
            (Kind::Tag | Kind::Text | Kind::Geo, Value::String(text)) => Some(text.as_bytes().to_vec()),
            (Kind::Vector, Value::Array(array)) => {
                field.vector.and_then(|vector| vector.space.encode(&mut array.iter().map(|element| element.as_f64())))
            }
            (Kind::Numeric, _) if let Some(number) = value::Value::from_json_number(value) => {
                self.add_number(&number);
                return Ok(());
            }
            _ => None,
        };
        match text {
            Some(text) => self.add_text(field, text.into()),
            None => invalid(format!("Invalid JSON type: this {} does not fit the field", value.type_name())),
        }
    }
}
