//! The FILTER of FT.CREATE, which selects the keys to index among those that match the prefixes.

use super::field::{Field, Kind};
use crate::search::aggregate::expression::{Expression, Rules};
use crate::search::budget::{Budget, TIME_MAX};
use crate::search::content::Content;
use crate::search::error::Result;
use crate::search::query::scanner::{Parameters, Scanner};
use crate::search::value::Value;

pub(in crate::search) struct Filter {
    pub(super) text: Vec<u8>,
    expression: Expression,
    /// The path of each property, and whether it is a NUMERIC field.
    pub(super) properties: Vec<(Vec<u8>, bool)>,
}

impl Filter {
    /// Parses the expression. A property that is not in the schema refers to a hash field or a top-level JSON member.
    pub(super) fn parse(text: &[u8], fields: &[Field], is_json: bool) -> Result<Self> {
        let mut properties = Vec::new();
        let expression =
            Expression::parse(&mut Scanner::new(text, &Parameters::new()), Rules::IndexFilter, &mut |name| {
                let property = match fields.iter().find(|field| field.name == name) {
                    Some(field) => (field.path.clone(), field.kind == Kind::Numeric),
                    None if is_json && name != b"__key" => ([b"$.", name].concat(), false),
                    None => (name.to_vec(), false),
                };
                Ok(properties.iter().position(|known| *known == property).unwrap_or_else(|| {
                    properties.push(property);
                    properties.len() - 1
                }))
            })?;
        Ok(Self { text: text.to_vec(), expression, properties })
    }

    /// Returns whether a document passes the filter. An evaluation error counts as false.
    pub(in crate::search) fn passes(&self, key: &[u8], content: &Content) -> bool {
        let value = |(path, is_numeric): &(Vec<u8>, bool)| match &path[..] {
            b"__key" => Ok(Value::Text(key.to_vec())),
            _ if *is_numeric => content.operand(path).map(Value::into_number),
            _ => content.operand(path),
        };
        let row = self.properties.iter().map(value).collect::<Result<Vec<Value>>>();
        row.and_then(|row| self.expression.evaluate(&row, &Budget::new(TIME_MAX))).is_ok_and(|it| it.is_true())
    }
}
