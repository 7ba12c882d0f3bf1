//! Arithmetic in paths. It uses only operations that IEEE 754 defines exactly, so all platforms agree.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::Value;
use super::syntax::{Aggregate, Arithmetic, Unary};
use crate::types::json::Array;

/// Steps charged for a floating-point `%`, which can take time proportional to the difference of the exponents.
const FLOAT_REMAINDER_STEPS: usize = 200;

pub(super) fn float(number: f64) -> Option<Value> {
    number.is_finite().then_some(Value::Float(number))
}

/// Converts a number to `i64`, rounding toward zero and saturating.
pub(super) fn truncate(value: &Value) -> Option<i64> {
    value.as_f64().map(|number| number as i64)
}

pub(super) fn order(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::Int(left), Value::Int(right)) => Some(left.cmp(right)),
        _ => left.as_f64()?.partial_cmp(&right.as_f64()?),
    }
}

pub(super) fn equal(left: &Value, right: &Value) -> bool {
    order(left, right) == Some(Ordering::Equal)
}

/// Like [`equal`], but does not round a large integer to a float.
pub(super) fn exactly_equal(left: &Value, right: &Value) -> bool {
    let integer_part = |value: &Value| match *value {
        Value::Int(number) => Some(i128::from(number)),
        Value::UInt(number) => Some(i128::from(number)),
        _ => value.as_f64().map(|number| number as i128),
    };
    equal(left, right) && integer_part(left) == integer_part(right)
}

pub(super) fn binary_steps(left: &Value, operator: Arithmetic, right: &Value) -> usize {
    let integers = matches!((left, right), (Value::Int(_), Value::Int(_)));
    if operator == Arithmetic::Remainder && !integers { FLOAT_REMAINDER_STEPS } else { 2 }
}

/// Applies an operator. Two `i64`s give an integer, except on division or overflow. Returns `None` if an
/// operand is not a number, or if the result is undefined or infinite.
pub(super) fn binary(left: &Value, operator: Arithmetic, right: &Value) -> Option<Value> {
    if let (&Value::Int(left), &Value::Int(right)) = (left, right) {
        let exact = match operator {
            Arithmetic::Add => left.checked_add(right),
            Arithmetic::Subtract => left.checked_sub(right),
            Arithmetic::Multiply => left.checked_mul(right),
            Arithmetic::Divide => None,
            Arithmetic::Remainder => return (right != 0).then(|| Value::Int(left.wrapping_rem(right))),
        };
        if let Some(exact) = exact {
            return Some(Value::Int(exact));
        }
    }
    let (left, right) = (left.as_f64()?, right.as_f64()?);
    float(match operator {
        Arithmetic::Add => left + right,
        Arithmetic::Subtract => left - right,
        Arithmetic::Multiply => left * right,
        Arithmetic::Divide => left / right,
        Arithmetic::Remainder => left % right,
    })
}

pub(super) fn unary(function: Unary, value: &Value) -> Option<Value> {
    let number = value.as_f64()?;
    let within_i64 = |number| (i64::MIN as f64..i64::MAX as f64).contains(&number).then_some(Value::Float(number));
    match (function, value) {
        (Unary::Plus, _) | (Unary::Ceiling | Unary::Floor, Value::Int(_)) => Some(value.clone()),
        (Unary::Minus, _) => binary(value, Arithmetic::Multiply, &Value::Int(-1)),
        (Unary::Abs, Value::Int(integer)) => integer.checked_abs().map(Value::Int),
        (_, Value::UInt(_)) => None,
        (Unary::Abs, _) => float(number.abs()),
        (Unary::Ceiling, _) => within_i64(number.ceil()),
        (Unary::Floor, _) => within_i64(number.floor()),
    }
}

/// Returns `None` if the array is empty, if it has a non-numeric element, or if the result is not finite.
pub(super) fn aggregate(function: Aggregate, elements: &Array) -> Option<Value> {
    let first = elements.get(0)?;
    let extreme = |wanted| {
        elements
            .iter()
            .try_fold(first, |best, next| Some(if order(&next, &best)? == wanted { next } else { best }))
            .map(Cow::into_owned)
    };
    let sum = || elements.iter().try_fold(Value::Int(0), |sum, next| binary(&sum, Arithmetic::Add, &next));
    let count = elements.len() as f64;
    match function {
        Aggregate::Min => extreme(Ordering::Less),
        Aggregate::Max => extreme(Ordering::Greater),
        Aggregate::Sum => sum(),
        Aggregate::Average => float(sum()?.as_f64()? / count),
        Aggregate::StandardDeviation => {
            let mean = sum()?.as_f64()? / count;
            let squares =
                elements.iter().filter_map(|element| element.as_f64()).map(|number| (number - mean) * (number - mean));
            float((squares.sum::<f64>() / count).sqrt())
        }
    }
}
