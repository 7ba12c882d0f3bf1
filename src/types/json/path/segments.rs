//! Parses the segments of a path: dots, names and brackets.

use std::num::NonZeroUsize;

use super::expressions;
use super::scanner::{Parsed, Scanner};
use super::syntax::{COMPARISONS, Segment, Segments, Slice};

/// Parses segments until the next token does not start one, or starts a method call.
pub(super) fn parse<'p>(scanner: &mut Scanner<'p>, segments: &mut Segments<'p>) -> Parsed<()> {
    loop {
        let (before, count) = (*scanner, segments.len());
        if scanner.accept(".") {
            after_dot(scanner, segments)?;
            if scanner.touches("(") {
                segments.truncate(count);
                *scanner = before;
                return Ok(());
            }
        } else if scanner.accept("[") {
            segments.push(bracket(scanner)?);
        } else {
            return Ok(());
        }
    }
}

/// Parses the segment after a dot. A legacy path may start with such a segment.
pub(super) fn after_dot<'p>(scanner: &mut Scanner<'p>, segments: &mut Segments<'p>) -> Parsed<()> {
    if scanner.touches(".") && scanner.accept(".") {
        segments.push(Segment::Descendants);
    }
    segments.push(if let Some(name) = scanner.name() {
        Segment::Name(name.into())
    } else if scanner.accept("*") {
        Segment::Wildcard
    } else if scanner.accept("[") {
        bracket(scanner)?
    } else {
        return Err(scanner.expected("a name, * or ["));
    });
    Ok(())
}

/// Parses a name or wildcard that follows `@` or `$` without a dot. Returns `None` if absent or if it is an operator.
pub(super) fn undotted<'p>(scanner: &mut Scanner<'p>) -> Option<Segment<'p>> {
    let mut ahead = *scanner;
    let token = if ahead.accept("*") { "*" } else { ahead.name()? };
    let spaced = scanner.touches(" ");
    let is_word_operator = spaced && COMPARISONS.iter().any(|&(operator, _)| operator == token);
    let is_operator = match ahead.peek() {
        None | Some(b']' | b')' | b'=' | b'!' | b'<' | b'>' | b'&' | b'|' | b'.' | b',') => false,
        Some(b'[') => is_word_operator,
        Some(_) => is_word_operator || (spaced && matches!(token, "+" | "-" | "*" | "/" | "%")),
    };
    if is_operator {
        return None;
    }
    *scanner = ahead;
    Some(if token == "*" { Segment::Wildcard } else { Segment::Name(token.into()) })
}

fn bracket<'p>(scanner: &mut Scanner<'p>) -> Parsed<Segment<'p>> {
    let segment = if scanner.accept("*") {
        Segment::Wildcard
    } else if scanner.accept("?") {
        Segment::Filter(Box::new(expressions::condition(scanner)?))
    } else if matches!(scanner.peek(), Some(b'"' | b'\'')) {
        names(scanner)?
    } else {
        indexes(scanner)?
    };
    scanner.require("]")?;
    Ok(segment)
}

fn names<'p>(scanner: &mut Scanner<'p>) -> Parsed<Segment<'p>> {
    let first = scanner.string()?;
    if scanner.peek() != Some(b',') {
        return Ok(Segment::Name(first));
    }
    let mut names = vec![first];
    while scanner.accept(",") {
        names.push(scanner.string()?);
    }
    Ok(Segment::Names(names.into()))
}

fn indexes<'p>(scanner: &mut Scanner<'p>) -> Parsed<Segment<'p>> {
    let first = scanner.integer();
    if scanner.accept(":") {
        return slice(scanner, first.unwrap_or(0));
    }
    let first = first.ok_or(scanner.expected("a string, an index, a slice, * or ?"))?;
    if scanner.peek() != Some(b',') {
        return Ok(Segment::Index(first));
    }
    let mut indexes = vec![first];
    while scanner.accept(",") {
        indexes.push(scanner.integer().ok_or(scanner.expected("an index"))?);
    }
    Ok(Segment::Indexes(indexes.into()))
}

fn slice<'p>(scanner: &mut Scanner<'p>, start: i64) -> Parsed<Segment<'p>> {
    let end = scanner.integer().unwrap_or(i64::MAX);
    let step = if scanner.accept(":") { scanner.integer().unwrap_or(1) } else { 1 };
    let step = usize::try_from(step.max(0)).unwrap_or(usize::MAX);
    let step = NonZeroUsize::new(step).ok_or(scanner.expected("a positive step"))?;
    Ok(Segment::Slice(Box::new(Slice { start, end, step })))
}
