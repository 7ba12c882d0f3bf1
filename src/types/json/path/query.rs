//! A parsed path, which is JSONPath, the legacy syntax or a projection.

use std::borrow::Cow;
use std::ops::ControlFlow;

use super::evaluate::Scope;
use super::scanner::{Failure, Parsed, Scanner};
use super::syntax::{Expression, Origin, Segment, Segments};
use super::{Budget, Location, Matches, PATH_MAX_BYTES, PathError, Value, expressions, segments, walk};

/// Memory charged for a location, and for each of its positions.
const LOCATION_BYTES: usize = 64;
const POSITION_BYTES: usize = 8;

#[derive(Clone, Debug)]
pub struct Path<'p> {
    text: &'p str,
    legacy: bool,
    body: Body<'p>,
}

#[derive(Clone, Debug)]
enum Body<'p> {
    Segments(Segments<'p>),
    Projection(Expression<'p>),
}

impl<'p> Path<'p> {
    pub fn parse(text: &'p [u8]) -> Result<Self, PathError> {
        if text.len() > PATH_MAX_BYTES {
            return Err(PathError::TooLong);
        }
        let legacy = !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..]);
        let text = str::from_utf8(text).map_err(|_| PathError::NotUtf8)?;
        let mut segments = Segments::new();
        let Err(as_path) = parse_plain(text, legacy, &mut segments) else {
            return Ok(Self { text, legacy, body: Body::Segments(segments) });
        };
        match parse_projection(text) {
            Ok(body) => Ok(Self { text, legacy: false, body }),
            Err(Failure::Expected { .. }) if legacy => Err(describe(as_path, text, true)),
            Err(failure) => Err(describe(failure, text, false)),
        }
    }

    /// Returns whether the path uses the legacy syntax, for which commands reply with a single result.
    pub(crate) fn is_legacy(&self) -> bool {
        self.legacy
    }

    pub fn is_root(&self) -> bool {
        self.segments().is_some_and(<[_]>::is_empty)
    }

    /// Returns whether the path consists only of single names and indexes, and so has at most one match.
    pub(crate) fn is_static(&self) -> bool {
        self.segments().is_some_and(walk::is_static)
    }

    /// Returns the path as the client wrote it.
    pub fn text(&self) -> &'p str {
        self.text
    }

    /// Returns the path in JSONPath syntax.
    pub fn normalized(&self) -> Cow<'p, str> {
        normalize(self.text, self.legacy)
    }

    /// Splits a path that ends in `.name` or `["name"]`, but not in `..name`, into its parent and the name. The
    /// parent's `text` is still that of the whole path.
    pub(crate) fn split_last_name(&self) -> Option<(Self, &str)> {
        match self.segments()? {
            [.., Segment::Descendants, _] => None,
            [parent @ .., Segment::Name(name)] => Some((Self { body: Body::Segments(parent.into()), ..*self }, name)),
            _ => None,
        }
    }

    /// Returns the values that the path selects or computes.
    pub fn select<'v>(&self, root: &'v Value, budget: &mut Budget) -> Result<Matches<'v>, PathError> {
        Ok(match &self.body {
            Body::Segments(segments) => Scope::new(root).query(Origin::Root, segments, budget)?.values,
            Body::Projection(expression) => {
                let values = Scope::new(root).evaluate(expression, budget)?.values;
                values.into_iter().map(|value| Cow::Owned(value.into_owned())).collect()
            }
        })
    }

    /// Returns the locations of the matches, in the order of [`Self::select`]. They may repeat or be nested.
    pub fn locate(&self, root: &Value, budget: &mut Budget) -> Result<Vec<Location>, PathError> {
        let segments = self.segments().ok_or(PathError::Projection)?;
        let mut locations = Vec::new();
        let _ = walk::walk(segments, root, Scope::new(root), budget, &mut |_, location, budget| {
            budget.allocate(LOCATION_BYTES + location.len() * POSITION_BYTES)?;
            locations.push(Location::from_slice(location));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(locations)
    }

    fn segments(&self) -> Option<&[Segment<'p>]> {
        match &self.body {
            Body::Segments(segments) => Some(segments),
            Body::Projection(_) => None,
        }
    }
}

/// Parses a path that is not a projection, as if it were normalized, but without building the normalized text.
fn parse_plain<'p>(text: &'p str, legacy: bool, segments: &mut Segments<'p>) -> Parsed<()> {
    let mut scanner = Scanner::new(text);
    if !legacy {
        scanner.require("$")?;
    } else if text == "." {
        return Ok(());
    } else if !text.starts_with('.') {
        segments::after_dot(&mut scanner, segments)?;
    }
    segments::parse(&mut scanner, segments)?;
    scanner.require_end()
}

fn parse_projection(text: &str) -> Parsed<Body<'_>> {
    let mut scanner = Scanner::new(text);
    let expression = expressions::sum(&mut scanner)?;
    scanner.require_end()?;
    match expression {
        Expression::Query(Origin::Root, segments) if text.starts_with('(') => Ok(Body::Segments(segments.into())),
        // Without a `$`, text such as `1 - 2` is a mistyped legacy path.
        Expression::Arithmetic(..) | Expression::Calls(..) if text.contains('$') => Ok(Body::Projection(expression)),
        _ => Err(Scanner::new(text).expected("a path")),
    }
}

fn normalize(text: &str, legacy: bool) -> Cow<'_, str> {
    match text {
        _ if !legacy => text.into(),
        "." => "$".into(),
        _ if text.starts_with('.') => format!("${text}").into(),
        _ => format!("$.{text}").into(),
    }
}

fn describe(failure: Failure, text: &str, legacy: bool) -> PathError {
    let Failure::Expected { offset, what } = failure else { return PathError::TooDeep };
    PathError::Syntax { position: offset + normalize(text, legacy).len() - text.len(), expected: what }
}
