//! The functions of filters and projections. A call with the wrong type or number of arguments yields no value, except
//! that a set relation such as `subsetof` is false for the wrong type.

use std::borrow::Cow;

use super::budget::{Budget, Limited};
use super::compare::{any, compare};
use super::operand::{Operand, Shape, VALUE_BYTES, has_length, is_array, length};
use super::pattern::{self, Anchoring};
use super::syntax::{Comparison, Function};
use super::{Value, numbers};

pub(super) fn call<'v>(
    function: Function,
    receiver: Operand<'v>,
    mut arguments: Vec<Operand<'v>>,
    budget: &mut Budget,
) -> Limited<Operand<'v>> {
    let value = match (function, arguments.as_slice()) {
        (Function::Keys, []) => return keys(&receiver, budget),
        (Function::Append, [_, ..]) => return append(receiver, arguments, budget),
        (Function::Count, []) => Some(Value::Int(receiver.values.len() as i64)),
        (Function::Value, []) => receiver.only().cloned(),
        (Function::Length, []) => match receiver.for_function(has_length, budget)?.only() {
            Some(value) => length(value, budget)?.map(Value::Int),
            None => None,
        },
        (Function::Match, [source]) => matches(&receiver, source, Anchoring::Whole, budget)?,
        (Function::Search, [source]) => matches(&receiver, source, Anchoring::Anywhere, budget)?,
        (Function::Concat, _) => concat(&receiver, &arguments, budget)?,
        (Function::First, []) => element(receiver, Some(0), budget)?,
        (Function::Last, []) => element(receiver, Some(-1), budget)?,
        (Function::Index, [index]) => element(receiver, index.only().and_then(numbers::truncate), budget)?,
        (Function::Unary(function), []) => receiver.only().and_then(|value| numbers::unary(function, value)),
        (Function::Aggregate(function), []) => match receiver.for_function(is_array, budget)?.only() {
            Some(Value::Array(array)) => {
                budget.charge(array.len() * 2)?;
                numbers::aggregate(function, array)
            }
            _ => None,
        },
        (Function::Set(relation), [_]) => {
            Some(Value::Bool(compare(receiver, Comparison::Set(relation), arguments.remove(0), budget)?))
        }
        _ => None,
    };
    Ok(value.into())
}

fn keys<'v>(receiver: &Operand<'_>, budget: &mut Budget) -> Limited<Operand<'v>> {
    let mut names = Operand::from(None);
    for value in &receiver.values {
        let Value::Object(object) = value.as_ref() else { continue };
        names.shape = Shape::List;
        for (name, _) in object.iter() {
            names.push(Cow::Owned(Value::String(name.clone())), true, budget)?;
        }
    }
    Ok(names)
}

fn append<'v>(receiver: Operand<'v>, arguments: Vec<Operand<'v>>, budget: &mut Budget) -> Limited<Operand<'v>> {
    let receiver = receiver.for_function(is_array, budget)?;
    let Some(Value::Array(array)) = receiver.only() else { return Ok(None.into()) };
    let mut list = Operand::empty(Shape::List);
    for element in array.iter() {
        list.push(Cow::Owned(element.into_owned()), true, budget)?;
    }
    for argument in arguments {
        let mut argument = argument.for_function(|_| true, budget)?;
        let Some(value) = argument.values.pop() else { return Ok(None.into()) };
        list.push(value, argument.is_computed, budget)?;
    }
    Ok(list)
}

fn matches(
    texts: &Operand<'_>,
    source: &Operand<'_>,
    anchoring: Anchoring,
    budget: &mut Budget,
) -> Limited<Option<Value>> {
    let Some(Value::String(source)) = source.only() else { return Ok(None) };
    let mut any_string = false;
    let found = any(&texts.values, |value| {
        let Value::String(text) = value.as_ref() else { return Ok(false) };
        any_string = true;
        pattern::is_match(source, anchoring, text, budget)
    })?;
    Ok(any_string.then_some(Value::Bool(found)))
}

fn concat<'v>(first: &Operand<'v>, rest: &[Operand<'v>], budget: &mut Budget) -> Limited<Option<Value>> {
    let mut joined = String::new();
    for part in std::iter::once(first).chain(rest) {
        let Some(Value::String(text)) = part.only() else { return Ok(None) };
        // Charge twice the size, since the buffer grows by doubling.
        budget.allocate(2 * (VALUE_BYTES + text.len()))?;
        joined.push_str(text);
    }
    Ok(Some(Value::String(joined.into())))
}

fn element(receiver: Operand<'_>, index: Option<i64>, budget: &mut Budget) -> Limited<Option<Value>> {
    let receiver = receiver.for_function(is_array, budget)?;
    let (Some(Value::Array(array)), Some(index)) = (receiver.only(), index) else { return Ok(None) };
    let position = usize::try_from(if index < 0 { index + array.len() as i64 } else { index });
    Ok(position.ok().and_then(|position| array.get(position)).map(Cow::into_owned))
}
