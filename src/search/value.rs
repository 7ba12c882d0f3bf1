//! Result rows and their values.

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::codec::{Decode, Encode};
use crate::resp::Reply;
use crate::types::geo::{LATITUDE_MAX, LONGITUDE_MAX, Point};
use crate::types::number::parse_f64;

/// A value in a row. `Ord` puts missing values first, then numbers, texts and lists. New variants must go at the end,
/// because values are sent over the bus.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub(crate) enum Value {
    /// The document lacks the field, which is then omitted from the reply.
    #[default]
    Absent,
    Null,
    Number(f64),
    Text(Vec<u8>),
    List(Vec<Value>),
    /// An integer that a double might round.
    Long(i128),
    /// A stored double, which is printed at full precision.
    Precise(f64),
}

/// Parses a number, accepting infinities but not NaN.
pub(super) fn parse_number(text: &[u8]) -> Option<f64> {
    parse_f64(text).filter(|it| !it.is_nan())
}

/// Parses a longitude and a latitude, separated by a comma or a space.
pub(super) fn parse_point(text: &[u8]) -> Option<Point> {
    let text = text.trim_ascii();
    let at = memchr::memchr(b',', text).or_else(|| memchr::memchr(b' ', text))?;
    point(parse_number(text[..at].trim_ascii())?, parse_number(text[at + 1..].trim_ascii())?)
}

pub(super) fn point(longitude: f64, latitude: f64) -> Option<Point> {
    (longitude.abs() <= LONGITUDE_MAX && latitude.abs() <= LATITUDE_MAX).then_some(Point { longitude, latitude })
}

/// Maps a double to an integer with the same ordering. Both zeros map to one value, and so do all NaNs.
pub(super) fn ordinal(number: f64) -> u64 {
    let bits = if number.is_nan() { f64::NAN.abs() } else { number + 0.0 }.to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// Formats integers that fit in an `i64` in full, and other numbers like C's `%.12g`.
pub(super) fn format_number(number: f64) -> String {
    if number as i64 as f64 == number {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.11e}");
    let Some((digits, Ok(exponent))) = scientific.split_once('e').map(|it| (it.0, it.1.parse::<i32>())) else {
        return scientific.to_ascii_lowercase();
    };
    if (-4..12).contains(&exponent) {
        return scientific.parse().unwrap_or(number).to_string();
    }
    format!("{}e{exponent:+03}", digits.trim_end_matches('0').trim_end_matches('.'))
}

/// Like `format_number`, but uses more digits if the number would not round-trip otherwise.
fn format_precisely(number: f64) -> String {
    Some(format_number(number)).filter(|short| short.parse() == Ok(number)).unwrap_or_else(|| format!("{number:?}"))
}

impl Value {
    pub(super) fn is_missing(&self) -> bool {
        matches!(self, Self::Absent | Self::Null)
    }

    pub(super) fn double(&self) -> Option<f64> {
        match *self {
            Self::Number(number) | Self::Precise(number) => Some(number),
            Self::Long(integer) => Some(integer as f64),
            _ => None,
        }
    }

    /// For a `Long`, returns the integer minus its nearest double.
    pub(super) fn rounding_error(&self) -> Option<i32> {
        if let Self::Long(integer) = *self { Some((integer - integer as f64 as i128) as i32) } else { None }
    }

    /// Returns the value as a double, parsing it if it is text.
    pub(super) fn number(&self) -> Option<f64> {
        if let Self::Text(text) = self { parse_number(text) } else { self.double() }
    }

    pub(super) fn text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Number(number) => Some(format_number(*number).into_bytes().into()),
            Self::Precise(number) => Some(format_precisely(*number).into_bytes().into()),
            Self::Long(integer) => Some(integer.to_string().into_bytes().into()),
            Self::Text(text) => Some(text.into()),
            _ => None,
        }
    }

    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Absent | Self::Null => false,
            Self::Number(_) | Self::Long(_) | Self::Precise(_) => self.double() != Some(0.0),
            Self::Text(text) => !text.is_empty(),
            Self::List(list) => !list.is_empty(),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Text(text) => text.len(),
                Self::List(list) => list.iter().map(Self::bytes).sum(),
                _ => 0,
            }
    }

    /// Compares for SORTBY. Missing values come last in both directions.
    pub(super) fn sort_order(&self, other: &Self, is_descending: bool) -> Ordering {
        let by_value = || if is_descending { other.cmp(self) } else { self.cmp(other) };
        self.is_missing().cmp(&other.is_missing()).then_with(by_value)
    }

    pub(super) fn write(&self, reply: &mut Reply<'_>) {
        match (self, self.text()) {
            (Self::List(list), _) => {
                reply.array(list.len());
                list.iter().for_each(|value| value.write(reply));
            }
            (_, Some(text)) => reply.bulk(&text),
            (_, None) => reply.null(),
        }
    }
}

impl From<bool> for Value {
    fn from(is_true: bool) -> Self {
        Self::Number(is_true.into())
    }
}

impl Ord for Value {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |value: &Self| match value {
            Self::Absent | Self::Null => 0,
            Self::Number(_) | Self::Long(_) | Self::Precise(_) => 1,
            Self::Text(_) => 2,
            Self::List(_) => 3,
        };
        let place = |value: &Self| (rank(value), value.double().map(ordinal), value.rounding_error().unwrap_or(0));
        match (self, other) {
            (Self::Number(one) | Self::Precise(one), Self::Number(other) | Self::Precise(other)) => {
                ordinal(*one).cmp(&ordinal(*other))
            }
            (Self::Long(one), Self::Long(other)) => one.cmp(other),
            (Self::Text(one), Self::Text(other)) => one.cmp(other),
            (Self::List(one), Self::List(other)) => one.cmp(other),
            _ => place(self).cmp(&place(other)),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

#[derive(Clone, Debug, Default, Encode, Decode)]
pub(crate) struct Row {
    pub(super) key: Vec<u8>,
    /// The document's distance in a KNN query.
    pub(super) distance: f64,
    /// One value per column.
    pub(super) values: Vec<Value>,
    /// All fields of the document, if they were requested.
    pub(super) fields: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Row {
    pub(super) fn bytes(&self) -> usize {
        let fields = self.fields.iter().map(|field| size_of_val(field) + field.0.len() + field.1.len());
        size_of::<Self>() + self.key.len() + self.values.iter().map(Value::bytes).chain(fields).sum::<usize>()
    }
}
