//! Numbers that keep their digits: a double rounds 64-bit IDs, and Redis prints only 12 digits of a fraction.

use std::cmp::Ordering;

use super::value::{Value, parse_number};
use crate::types::json;

/// From here on, several integers share a double.
pub(super) const LONG_MIN: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;
/// Below this, the rounding error of an integer fits into the `i32` that an index keeps.
const LONG_END: u128 = 10u128.pow(25);

impl Value {
    pub(super) fn from_integer(integer: i128) -> Self {
        if (LONG_MIN as u128..LONG_END).contains(&integer.unsigned_abs()) {
            Self::Long(integer)
        } else {
            Self::Number(integer as f64)
        }
    }

    pub(super) fn from_digits(text: &[u8]) -> Option<Self> {
        let number = parse_number(text)?;
        let integer = (number.abs() >= LONG_MIN).then(|| str::from_utf8(text).ok()?.parse().ok()).flatten();
        Some(integer.map(Self::from_integer).filter(Self::is_long).unwrap_or(Self::Precise(number)))
    }

    pub(super) fn from_json_number(value: &json::Value) -> Option<Self> {
        match *value {
            json::Value::Int(integer) => Some(Self::from_integer(integer.into())),
            json::Value::UInt(integer) => Some(Self::from_integer(integer.into())),
            json::Value::Float(number) => Some(Self::Precise(number)),
            _ => None,
        }
    }

    pub(super) fn is_long(&self) -> bool {
        matches!(self, Self::Long(_))
    }

    /// The number that it is or spells, with its digits.
    pub(super) fn exact(&self) -> Option<Self> {
        if let Self::Text(text) = self { Self::from_digits(text) } else { self.double().map(|_| self.clone()) }
    }

    /// The same, but any other value stays as it is.
    pub(super) fn into_number(self) -> Self {
        self.exact().unwrap_or(self)
    }

    /// The value as nodes below feature level 8 know it.
    pub(super) fn rounded(self) -> Self {
        self.double().map_or(self, Self::Number)
    }

    /// The order of two numbers, unless one is NaN.
    pub(super) fn compare_numbers(&self, other: &Self) -> Option<Ordering> {
        self.double()?.partial_cmp(&other.double()?).map(|_| self.cmp(other))
    }

    /// `None` for a fraction, and for a double that may have been rounded.
    fn integer(&self) -> Option<i128> {
        match self {
            Self::Long(integer) => Some(*integer),
            _ => self.double().filter(|it| it.fract() == 0.0 && it.abs() < LONG_MIN).map(|it| it as i128),
        }
    }

    /// Arithmetic on two numbers. Long integers, and results of up to 64 bits, are exact if `of_integers` has a result.
    pub(super) fn compute(
        &self,
        other: &Self,
        of_doubles: fn(f64, f64) -> f64,
        of_integers: fn(i128, i128) -> Option<i128>,
    ) -> Self {
        let rounded = self.double().zip(other.double()).map_or(f64::NAN, |(one, other)| of_doubles(one, other));
        let needs_digits = self.is_long() || other.is_long() || (LONG_MIN..=u64::MAX as f64).contains(&rounded.abs());
        let exact = needs_digits.then(|| of_integers(self.integer()?, other.integer()?)).flatten();
        exact.map_or(Self::Number(rounded), Self::from_integer)
    }

    pub(super) fn plus(&self, other: &Self) -> Self {
        self.compute(other, |one, other| one + other, i128::checked_add)
    }
}
