//! The result of an expression: zero or more values. Redis calls the absence of a value Nothing.

use std::borrow::Cow;

use super::budget::{Budget, Limited};
use super::{Matches, Value};

/// Memory charged for a value in a list.
pub(super) const VALUE_BYTES: usize = 32;

/// Steps for cloning and dropping a value, each of which may miss the cache on a reference count.
const CLONE_STEPS: usize = 6;

pub(super) struct Operand<'v> {
    pub(crate) values: Matches<'v>,
    pub(crate) shape: Shape,
    /// Whether the values were computed, rather than matched or given as literals.
    pub(crate) is_computed: bool,
}

/// Determines when an operation that expects a collection treats the operand's values as the elements of an array.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// At most one value. Never treated as an array's elements.
    Single,
    /// The matches of a wildcard, `..`, union, slice or filter. Treated as an array unless there are none, or
    /// `for_operator` or `for_function` finds that the operation applies to them directly.
    Matches,
    /// The result of `keys()` or `append()`. Always treated as an array.
    List,
}

impl From<Option<Value>> for Operand<'_> {
    fn from(value: Option<Value>) -> Self {
        Self { is_computed: true, ..Self::single(value.map(Cow::Owned)) }
    }
}

impl<'v> Operand<'v> {
    pub(super) fn single(value: Option<Cow<'v, Value>>) -> Self {
        Self {
            values: value.map_or_else(Matches::new, |value| Matches::from_buf([value])),
            shape: Shape::Single,
            is_computed: false,
        }
    }

    pub(super) fn empty(shape: Shape) -> Self {
        Self { values: Matches::new(), shape, is_computed: false }
    }

    /// Adds a value and charges for it. The charge depends on `is_computed`, not on whether `value` is owned: matches
    /// from packed arrays are owned too, and packing differs between replicas.
    pub(super) fn push(&mut self, value: Cow<'v, Value>, is_computed: bool, budget: &mut Budget) -> Limited<()> {
        budget.allocate(VALUE_BYTES)?;
        budget.charge(if is_computed { CLONE_STEPS } else { 1 })?;
        self.values.push(value);
        Ok(())
    }

    pub(super) fn is_nothing(&self) -> bool {
        self.values.is_empty() && self.shape != Shape::List
    }

    pub(super) fn only(&self) -> Option<&Value> {
        match self.values.as_slice() {
            [value] => Some(value),
            _ => None,
        }
    }

    /// Prepares the operand of an operator that expects a collection. Matches stay separate if any satisfies `applies`.
    pub(super) fn for_operator(self, applies: fn(&Value) -> bool, budget: &mut Budget) -> Limited<Self> {
        let keep_matches = self.values.iter().any(|value| applies(value));
        self.gather(keep_matches, budget)
    }

    /// Prepares the argument of a function that expects a collection. The result has at most one value.
    pub(super) fn for_function(self, applies: fn(&Value) -> bool, budget: &mut Budget) -> Limited<Self> {
        let keep_matches = self.only().is_some_and(applies);
        self.gather(keep_matches, budget)
    }

    fn gather(self, keep_matches: bool, budget: &mut Budget) -> Limited<Self> {
        if self.shape == Shape::Single || (self.shape == Shape::Matches && (keep_matches || self.values.is_empty())) {
            return Ok(self);
        }
        budget.allocate((self.values.len() + 2) * VALUE_BYTES)?;
        budget.charge(self.values.len() * CLONE_STEPS)?;
        Ok(Some(Value::Array(self.values.into_iter().map(Cow::into_owned).collect())).into())
    }
}

pub(super) fn is_array(value: &Value) -> bool {
    matches!(value, Value::Array(_))
}

pub(super) fn has_length(value: &Value) -> bool {
    matches!(value, Value::String(_) | Value::Array(_) | Value::Object(_))
}

/// Returns the number of characters, elements or members.
pub(super) fn length(value: &Value, budget: &mut Budget) -> Limited<Option<i64>> {
    Ok(match value {
        Value::String(text) => {
            budget.charge(1)?;
            budget.charge_text(text.as_bytes())?;
            Some(text.chars().count() as i64)
        }
        Value::Array(array) => Some(array.len() as i64),
        Value::Object(object) => Some(object.len() as i64),
        _ => None,
    })
}
