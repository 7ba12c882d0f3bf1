//! The comparison operators of filters.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::budget::{Budget, Limited};
use super::operand::{Operand, has_length, is_array, length};
use super::pattern::{self, Anchoring};
use super::syntax::{Comparison, SetRelation};
use super::{Value, numbers, walk};
use crate::types::json::Array;

/// Returns whether any pair of a left and a right value satisfies the operator. The caller handles `!=` and `nin`,
/// which negate the whole result.
pub(super) fn compare(
    mut left: Operand<'_>,
    operator: Comparison,
    mut right: Operand<'_>,
    budget: &mut Budget,
) -> Limited<bool> {
    match operator {
        Comparison::In => right = right.for_operator(is_array, budget)?,
        Comparison::Set(_) => {
            left = left.for_operator(is_array, budget)?;
            right = right.for_operator(is_array, budget)?;
        }
        Comparison::Size | Comparison::Empty => left = left.for_operator(has_length, budget)?,
        _ => {}
    }
    any(&left.values, |left| any(&right.values, |right| holds(left, operator, right, budget)))
}

fn holds(left: &Value, operator: Comparison, right: &Value, budget: &mut Budget) -> Limited<bool> {
    budget.charge(1)?;
    Ok(match (operator, left, right) {
        (Comparison::Equal, ..) => equal(left, right, numbers::equal, budget)?,
        (Comparison::Identical, Value::Array(_) | Value::Object(_), _) => equal(left, right, Value::eq, budget)?,
        (Comparison::Identical, ..) => equal(left, right, numbers::exactly_equal, budget)?,
        (Comparison::Less, ..) => order(left, right, budget)?.is_some_and(Ordering::is_lt),
        (Comparison::LessOrEqual, ..) => order(left, right, budget)?.is_some_and(Ordering::is_le),
        (Comparison::Greater, ..) => order(left, right, budget)?.is_some_and(Ordering::is_gt),
        (Comparison::GreaterOrEqual, ..) => order(left, right, budget)?.is_some_and(Ordering::is_ge),
        (Comparison::Matches, Value::String(text), Value::String(source)) => {
            pattern::is_match(source, Anchoring::Anywhere, text, budget)?
        }
        (Comparison::In, _, Value::Array(array)) => contains(array, left, budget)?,
        (Comparison::Set(relation), Value::Array(left), Value::Array(right)) => {
            let in_right = |element: Cow<'_, Value>| contains(right, &element, budget);
            match relation {
                SetRelation::Subset => all(left.iter(), in_right)?,
                SetRelation::Intersects => any(left.iter(), in_right)?,
                SetRelation::Disjoint => !any(left.iter(), in_right)?,
            }
        }
        (Comparison::Size, ..) => length(left, budget)?.is_some_and(|length| numbers::truncate(right) == Some(length)),
        (Comparison::Empty, _, Value::Bool(empty)) => {
            length(left, budget)?.is_some_and(|length| (length == 0) == *empty)
        }
        _ => false,
    })
}

fn contains(array: &Array, wanted: &Value, budget: &mut Budget) -> Limited<bool> {
    budget.charge(1)?;
    any(array.iter(), |element| equal(&element, wanted, numbers::equal, budget))
}

/// Tests deep equality. Compares the contents even if both sides share one allocation, because sharing differs between
/// replicas and all replicas must charge the same steps.
fn equal(left: &Value, right: &Value, same_number: fn(&Value, &Value) -> bool, budget: &mut Budget) -> Limited<bool> {
    budget.charge(1)?;
    Ok(match (left, right) {
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len()
                && all(left.iter().zip(right.iter()), |(left, right)| equal(&left, &right, same_number, budget))?
        }
        (Value::Object(members), Value::Object(others)) => {
            members.len() == others.len()
                && all(members.iter(), |(name, value)| {
                    let other = walk::member_position(others, name, budget)?.and_then(|position| right.child(position));
                    other.map_or(Ok(false), |other| equal(value, &other, same_number, budget))
                })?
        }
        (Value::Int(_) | Value::UInt(_) | Value::Float(_), _) => same_number(left, right),
        _ => order(left, right, budget)? == Some(Ordering::Equal),
    })
}

/// Compares two scalars of the same type. Returns `None` for any other pair.
fn order(left: &Value, right: &Value, budget: &mut Budget) -> Limited<Option<Ordering>> {
    Ok(match (left, right) {
        (Value::Null, Value::Null) => Some(Ordering::Equal),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::String(left), Value::String(right)) => {
            let (left, right) = (left.as_bytes(), right.as_bytes());
            budget.charge_text(if left.len() < right.len() { left } else { right })?;
            Some(left.cmp(right))
        }
        _ => numbers::order(left, right),
    })
}

/// [`Iterator::any`] with a test that can exceed a limit.
pub(super) fn any<T>(items: impl IntoIterator<Item = T>, mut test: impl FnMut(T) -> Limited<bool>) -> Limited<bool> {
    for item in items {
        if test(item)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// [`Iterator::all`] with a test that can exceed a limit.
pub(super) fn all<T>(items: impl IntoIterator<Item = T>, mut test: impl FnMut(T) -> Limited<bool>) -> Limited<bool> {
    Ok(!any(items, |item| Ok(!test(item)?))?)
}
