//! Applies segments to a document, depth first.

use std::borrow::Cow;
use std::ops::ControlFlow;

use super::budget::{Budget, Limited};
use super::evaluate::Scope;
use super::syntax::Segment;
use super::{Location, Object, Value};

/// Called with each match and its location. Returns whether to continue.
pub(super) type Visitor<'w, 'v> = dyn FnMut(Cow<'v, Value>, &Location, &mut Budget) -> Limited<ControlFlow<()>> + 'w;

/// Visits the nodes that `segments` select from `start`, in Redis's order.
pub(super) fn walk<'v>(
    segments: &[Segment<'_>],
    start: &'v Value,
    scope: Scope<'v>,
    budget: &mut Budget,
    visitor: &mut Visitor<'_, 'v>,
) -> Limited<ControlFlow<()>> {
    Walk { budget, visitor, location: Location::new() }.apply(segments, scope.at(start))
}

/// Follows a path of single names and indexes to its only match.
pub(super) fn follow<'v>(
    segments: &[Segment<'_>],
    start: &'v Value,
    budget: &mut Budget,
) -> Limited<Option<Cow<'v, Value>>> {
    let mut found = Cow::Borrowed(start);
    for segment in segments {
        budget.charge(1)?;
        let Cow::Borrowed(node) = found else { return Ok(None) };
        let position = match (segment, node) {
            (Segment::Name(name), Value::Object(object)) => member_position(object, name, budget)?,
            (Segment::Index(index), Value::Array(array)) => element_position(*index, array.len()),
            _ => None,
        };
        let Some(child) = position.and_then(|position| node.child(position)) else { return Ok(None) };
        found = child;
    }
    Ok(Some(found))
}

pub(super) fn is_static(segments: &[Segment<'_>]) -> bool {
    segments.iter().all(|segment| matches!(segment, Segment::Name(_) | Segment::Index(_)))
}

pub(super) fn member_position(object: &Object, name: &str, budget: &mut Budget) -> Limited<Option<usize>> {
    // The charge depends on the size: a small object is scanned, and the index of a very large one misses the cache.
    budget.charge(match object.len() {
        members @ ..=32 => 1 + members * (1 + name.len() / 64) / 4,
        33..=4096 => 3,
        _ => 28,
    })?;
    budget.charge_text(name.as_bytes())?;
    Ok(object.position(name))
}

/// Clamps an index to `0..=length`. A negative index counts from the end and, as in Redis, selects the first element if
/// it is out of range.
fn clamp(index: i64, length: usize) -> usize {
    let length = length as i64;
    (if index < 0 { index + length } else { index }).clamp(0, length) as usize
}

fn element_position(index: i64, length: usize) -> Option<usize> {
    Some(clamp(index, length)).filter(|&position| position < length)
}

struct Walk<'w, 'v> {
    budget: &'w mut Budget,
    visitor: &'w mut Visitor<'w, 'v>,
    location: Location,
}

impl<'v> Walk<'_, 'v> {
    fn apply(&mut self, segments: &[Segment<'_>], scope: Scope<'v>) -> Limited<ControlFlow<()>> {
        let node = scope.current();
        let Some((segment, rest)) = segments.split_first() else {
            return (self.visitor)(Cow::Borrowed(node), &self.location, self.budget);
        };
        let length = match node {
            Value::Array(array) => array.len(),
            Value::Object(object) => object.len(),
            _ => return Ok(ControlFlow::Continue(())),
        };
        let scope = scope.deeper()?;
        self.budget.charge(1)?;
        let every = |position, _: &mut Budget| Ok(Some(position));
        match (segment, node) {
            (Segment::Name(name), Value::Object(object)) => {
                self.children([name], rest, scope, |name, budget| member_position(object, name, budget))
            }
            (Segment::Names(names), Value::Object(object)) => {
                self.children(names, rest, scope, |name, budget| member_position(object, name, budget))
            }
            (Segment::Index(index), Value::Array(_)) => {
                self.children(element_position(*index, length), rest, scope, every)
            }
            (Segment::Indexes(indexes), Value::Array(_)) => {
                self.children(indexes, rest, scope, |&index, _| Ok(element_position(index, length)))
            }
            (Segment::Slice(slice), Value::Array(_)) => {
                let range = clamp(slice.start, length)..clamp(slice.end, length);
                self.children(range.step_by(slice.step.get()), rest, scope, every)
            }
            (Segment::Wildcard, _) => self.children(0..length, rest, scope, every),
            (Segment::Descendants, _) => match self.apply(rest, scope)? {
                ControlFlow::Continue(()) => self.children(0..length, segments, scope, every),
                stop => Ok(stop),
            },
            (Segment::Filter(condition), _) => {
                self.children(node.children().enumerate(), rest, scope, |(position, child), budget| {
                    Ok(scope.at(&child).test(condition, budget)?.then_some(position))
                })
            }
            _ => Ok(ControlFlow::Continue(())),
        }
    }

    /// Maps each candidate, such as a name or an index, to a child with `resolve`, and applies `segments` to the child.
    fn children<C>(
        &mut self,
        candidates: impl IntoIterator<Item = C>,
        segments: &[Segment<'_>],
        scope: Scope<'v>,
        resolve: impl Fn(C, &mut Budget) -> Limited<Option<usize>>,
    ) -> Limited<ControlFlow<()>> {
        for candidate in candidates {
            self.budget.charge(1)?;
            let Some(position) = resolve(candidate, self.budget)? else { continue };
            let Some(child) = scope.current().child(position) else { continue };
            self.location.push(position);
            let flow = match child {
                Cow::Borrowed(child) => self.apply(segments, scope.at(child))?,
                number if segments.is_empty() => (self.visitor)(number, &self.location, self.budget)?,
                _ => ControlFlow::Continue(()),
            };
            self.location.pop();
            if flow.is_break() {
                return Ok(flow);
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}
