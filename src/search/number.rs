//! Keeps numbers in results exact. As in Redis, a plain `Value::Number` rounds 64-bit IDs, and prints fractions with
//! only 12 digits.

use std::cmp::Ordering;

use super::value::{Value, parse_number};
use crate::types::json;

/// 2^53. From this magnitude on, a double cannot represent every integer.
const LONG_MIN: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;
/// Below this, an integer's rounding error as a double fits in the `i32` that an index stores.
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

    /// Returns the value as a number without losing digits, parsing it if it is text.
    pub(super) fn exact(&self) -> Option<Self> {
        if let Self::Text(text) = self { Self::from_digits(text) } else { self.double().map(|_| self.clone()) }
    }

    /// Like `exact`, but returns a non-numeric value unchanged.
    pub(super) fn into_number(self) -> Self {
        self.exact().unwrap_or(self)
    }

    /// Rounds a number to a `Value::Number`.
    pub(super) fn rounded(self) -> Self {
        self.double().map_or(self, Self::Number)
    }

    /// Compares two numbers. Returns `None` if either is NaN or not a number.
    pub(super) fn compare_numbers(&self, other: &Self) -> Option<Ordering> {
        self.double()?.partial_cmp(&other.double()?).map(|_| self.cmp(other))
    }

    /// Returns `None` for a non-number, a fraction, or a double that may have been rounded.
    fn integer(&self) -> Option<i128> {
        match self {
            Self::Long(integer) => Some(*integer),
            _ => self.double().filter(|it| it.fract() == 0.0 && it.abs() < LONG_MIN).map(|it| it as i128),
        }
    }

    /// Applies an arithmetic operation, normally with `of_doubles`. Two integers use `of_integers` instead if one is a
    /// `Long`, or if the result has a magnitude between 2^53 and 2^64. If that returns `None`, the double result is
    /// used.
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
