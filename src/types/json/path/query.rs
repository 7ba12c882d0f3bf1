//! A parsed path, and the choice between JSONPath, the legacy syntax and a projection.

use std::borrow::Cow;
use std::ops::ControlFlow;

use super::evaluate::Scope;
use super::scanner::{Failure, Parsed, Scanner};
use super::syntax::{Expression, Origin, Segment, Segments};
use super::{Budget, Location, Matches, PATH_MAX_BYTES, PathError, Value, expressions, segments, walk};

/// Memory charged for a location, and for each of its positions.
const LOCATION_BYTES: usize = 64;
const POSITION_BYTES: usize = 8;

/// A parsed path.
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
    /// Parses a path of either syntax.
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

    /// Whether the path has the legacy syntax, for which commands reply with one result.
    pub fn is_legacy(&self) -> bool {
        self.legacy
    }

    /// Whether the path names the whole document.
    pub fn is_root(&self) -> bool {
        self.segments().is_some_and(<[_]>::is_empty)
    }

    /// Whether the path consists of single names and indexes, and so has at most one match.
    pub fn is_static(&self) -> bool {
        self.segments().is_some_and(walk::is_static)
    }

    /// The path as the client wrote it.
    pub fn text(&self) -> &'p str {
        self.text
    }

    /// The path in JSONPath syntax, as error replies quote it.
    pub fn normalized(&self) -> Cow<'p, str> {
        normalize(self.text, self.legacy)
    }

    /// The parent's path and the name, if the path ends in `.name` or `["name"]`. The parent keeps the whole text.
    pub fn split_last_name(&self) -> Option<(Self, &str)> {
        match self.segments()? {
            [.., Segment::Descendants, _] => None,
            [parent @ .., Segment::Name(name)] => Some((Self { body: Body::Segments(parent.into()), ..*self }, name)),
            _ => None,
        }
    }

    /// The values that the path selects or computes.
    pub fn select<'v>(&self, root: &'v Value, budget: &mut Budget) -> Result<Matches<'v>, PathError> {
        Ok(match &self.body {
            Body::Segments(segments) => Scope::new(root).query(Origin::Root, segments, budget)?.values,
            Body::Projection(expression) => {
                let values = Scope::new(root).evaluate(expression, budget)?.values;
                values.into_iter().map(|value| Cow::Owned(value.into_owned())).collect()
            }
        })
    }

    /// The locations of the matches, in the order of [`Self::select`]. One may repeat, or lie inside another.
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

/// Parses `text` as its normalized form, without building that.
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
