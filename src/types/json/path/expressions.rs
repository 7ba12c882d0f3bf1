//! A recursive-descent parser for filters and projections. The rules are listed by ascending precedence.

use super::scanner::{Parsed, Scanner};
use super::syntax::{Arithmetic, COMPARISONS, Expression, Function, Origin, Segments, Unary};
use super::{Value, segments};

type Rule<'p> = fn(&mut Scanner<'p>) -> Parsed<Expression<'p>>;

pub(super) fn condition<'p>(scanner: &mut Scanner<'p>) -> Parsed<Expression<'p>> {
    scanner.nested(|scanner| logical(scanner, "||", conjunction, Expression::Or))
}

fn conjunction<'p>(scanner: &mut Scanner<'p>) -> Parsed<Expression<'p>> {
    logical(scanner, "&&", comparison, Expression::And)
}

fn logical<'p>(
    scanner: &mut Scanner<'p>,
    operator: &str,
    operand: Rule<'p>,
    combine: fn(Vec<Expression<'p>>) -> Expression<'p>,
) -> Parsed<Expression<'p>> {
    let first = operand(scanner)?;
    if !scanner.accept(operator) {
        return Ok(first);
    }
    let mut operands = vec![first, operand(scanner)?];
    while scanner.accept(operator) {
        operands.push(operand(scanner)?);
    }
    Ok(combine(operands))
}

fn comparison<'p>(scanner: &mut Scanner<'p>) -> Parsed<Expression<'p>> {
    if scanner.accept("!") {
        return Ok(Expression::Not(Box::new(scanner.nested(comparison)?)));
    }
    let left = sum(scanner)?;
    let Some(operator) = scanner.accept_one_of(COMPARISONS) else { return Ok(left) };
    Ok(Expression::Compare(Box::new(left), operator, Box::new(sum(scanner)?)))
}

pub(super) fn sum<'p>(scanner: &mut Scanner<'p>) -> Parsed<Expression<'p>> {
    arithmetic(scanner, &[("+", Arithmetic::Add), ("-", Arithmetic::Subtract)], product)
}

fn product<'p>(scanner: &mut Scanner<'p>) -> Parsed<Expression<'p>> {
    arithmetic(scanner, &[("*", Arithmetic::Multiply), ("/", Arithmetic::Divide), ("%", Arithmetic::Remainder)], signed)
}

fn arithmetic<'p>(
    scanner: &mut Scanner<'p>,
    operators: &[(&str, Arithmetic)],
    operand: Rule<'p>,
) -> Parsed<Expression<'p>> {
    let first = operand(scanner)?;
    let mut rest = Vec::new();
    while let Some(operator) = scanner.accept_one_of(operators) {
        rest.push((operator, operand(scanner)?));
    }
    Ok(if rest.is_empty() { first } else { Expression::Arithmetic(Box::new(first), rest) })
}

fn signed<'p>(scanner: &mut Scanner<'p>) -> Parsed<Expression<'p>> {
    if let Some(number) = number(scanner) {
        return Ok(Expression::Literal(number));
    }
    let Some(sign) = scanner.accept_one_of(&[("-", Unary::Minus), ("+", Unary::Plus)]) else { return methods(scanner) };
    Ok(Expression::Calls(Box::new(scanner.nested(signed)?), vec![(Function::Unary(sign), Vec::new())]))
}

fn methods<'p>(scanner: &mut Scanner<'p>) -> Parsed<Expression<'p>> {
    let receiver = primary(scanner)?;
    let mut calls = Vec::new();
    if matches!(receiver, Expression::Query(..)) && scanner.accept("~") {
        calls.push((Function::Keys, Vec::new()));
    } else {
        while scanner.accept(".") {
            let function = function(scanner).ok_or(scanner.expected("a function"))?;
            calls.push((function, list(scanner, ")", sum)?));
        }
    }
    Ok(if calls.is_empty() { receiver } else { Expression::Calls(Box::new(receiver), calls) })
}

fn primary<'p>(scanner: &mut Scanner<'p>) -> Parsed<Expression<'p>> {
    if let Some(origin) = scanner.accept_one_of(&[("$", Origin::Root), ("@", Origin::Current)]) {
        let mut query = Segments::from_iter(segments::undotted(scanner));
        segments::parse(scanner, &mut query)?;
        Ok(Expression::Query(origin, query.into_vec()))
    } else if scanner.accept("(") {
        let inner = condition(scanner)?;
        scanner.require(")")?;
        Ok(inner)
    } else if let Some(function) = function(scanner) {
        let mut arguments = list(scanner, ")", sum)?.into_iter();
        let Some(receiver) = arguments.next() else { return Ok(Expression::Nothing) };
        Ok(Expression::Calls(Box::new(receiver), vec![(function, arguments.collect())]))
    } else {
        literal(scanner).map(Expression::Literal)
    }
}

/// Consumes a function name and its opening parenthesis, if present.
fn function(scanner: &mut Scanner<'_>) -> Option<Function> {
    let mut ahead = *scanner;
    let function = Function::named(ahead.take_while(|byte| byte.is_ascii_lowercase())).filter(|_| ahead.accept("("))?;
    *scanner = ahead;
    Some(function)
}

/// Parses comma-separated items and the closing token.
fn list<'p, T>(
    scanner: &mut Scanner<'p>,
    close: &'static str,
    item: fn(&mut Scanner<'p>) -> Parsed<T>,
) -> Parsed<Vec<T>> {
    let mut items = Vec::new();
    while !scanner.accept(close) {
        if !items.is_empty() && !scanner.accept(",") {
            return Err(scanner.expected(close));
        }
        items.push(scanner.nested(item)?);
    }
    Ok(items)
}

fn literal(scanner: &mut Scanner<'_>) -> Parsed<Value> {
    if matches!(scanner.peek(), Some(b'"' | b'\'')) {
        Ok(Value::String(scanner.string()?.as_ref().into()))
    } else if scanner.accept("[") {
        Ok(Value::Array(list(scanner, "]", literal)?.into()))
    } else if scanner.accept("{") {
        let members = list(scanner, "}", |scanner| {
            let name = scanner.string()?;
            scanner.require(":")?;
            Ok((name.as_ref().into(), literal(scanner)?))
        })?;
        Ok(Value::Object(members.into_iter().collect()))
    } else if let Some(truth) = scanner.accept_one_of(&[("true", true), ("false", false)]) {
        Ok(Value::Bool(truth))
    } else if scanner.accept("null") {
        Ok(Value::Null)
    } else {
        number(scanner).ok_or(scanner.expected("a path, a literal or a function"))
    }
}

fn number(scanner: &mut Scanner<'_>) -> Option<Value> {
    scanner.peek();
    let mut ahead = *scanner;
    let mut previous = None;
    let text = ahead.take_while(|byte| {
        matches!(
            (previous.replace(byte), byte),
            (_, b'0'..=b'9')
                | (None, b'-')
                | (Some(b'0'..=b'9'), b'.' | b'e' | b'E')
                | (Some(b'e' | b'E'), b'+' | b'-')
        )
    });
    let integer = text.parse().map(Value::Int).or_else(|_| text.parse().map(Value::UInt));
    let number = integer.ok().or_else(|| super::numbers::float(text.parse().ok()?))?;
    *scanner = ahead;
    Some(number)
}
