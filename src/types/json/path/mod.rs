//! JSONPath and the legacy path syntax, in Redis's dialect.
//!
//! [`Path::parse`] borrows names from the text. [`Path::select`] returns the matching values, and [`Path::locate`]
//! their positions, for commands that edit them. A short path of names and indexes allocates nothing.
//!
//! The grammar is that of Redis 8.8, plus the operators, functions and projections that Redis documents for 8.10.
//! Where the two conflict, a path that is valid in 8.8 keeps its meaning. `docs/reference/json-paths.md` lists the exceptions.
//!
//! Paths run when a log entry is applied, so:
//!
//! - Results and refusals depend only on the path and the document, never on time, hash order or addresses.
//! - All work and memory is charged to a [`Budget`], and all recursion is bounded.
//! - No input panics.
//!
//! The crates `serde_json_path` and `jsonpath-rust` do not fit. Both implement RFC 9535, from which Redis differs in
//! names, escapes, slices and comparisons. Neither can limit the work of a query, and the first accepts only
//! `serde_json::Value`.

mod budget;
mod compare;
mod evaluate;
mod expressions;
mod functions;
mod numbers;
mod operand;
mod pattern;
mod query;
mod scanner;
mod segments;
mod syntax;
#[cfg(test)]
mod tests;
mod walk;

use std::borrow::Cow;

use smallvec::SmallVec;

pub use budget::Budget;
pub use query::Path;

use super::{Object, Value};

/// The longest path.
pub const PATH_MAX_BYTES: usize = 64 << 10;
/// The deepest nesting of filters, parentheses, prefix operators, arguments and literals.
pub const NESTING_MAX: usize = 32;
/// The longest regular expression.
pub const PATTERN_MAX_BYTES: usize = 4 << 10;
/// The steps of one command. A step is about the work of visiting one node.
pub const STEPS_MAX: usize = 50_000_000;
/// The memory for the matches and computed values of one command.
pub const MEMORY_MAX_BYTES: usize = 256 << 20;

/// The child positions that lead from the root to a node.
pub type Location = SmallVec<[usize; 6]>;

/// The values that a path selects or computes, in order.
pub type Matches<'v> = SmallVec<[Cow<'v, Value>; 1]>;

/// Why a path was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// The text is not a path.
    #[error("Error occurred at position {position}, Error at position {position}: expected {expected}")]
    Syntax {
        /// The byte offset in the normalized path.
        position: usize,
        /// What would have been valid there.
        expected: &'static str,
    },
    /// The text is not UTF-8.
    #[error("JSON path is not valid UTF-8")]
    NotUtf8,
    /// See [`PATH_MAX_BYTES`].
    #[error("JSON path is longer than {PATH_MAX_BYTES} bytes")]
    TooLong,
    /// See [`NESTING_MAX`]. Nested filters on a deep document can also exceed the recursion limit of evaluation.
    #[error("JSON path is nested too deeply")]
    TooDeep,
    /// See [`STEPS_MAX`].
    #[error("JSON path needs more than {STEPS_MAX} steps")]
    TooManySteps,
    /// See [`MEMORY_MAX_BYTES`].
    #[error("JSON path needs more than {} MiB for its results", MEMORY_MAX_BYTES >> 20)]
    TooManyMatches,
    /// A regular expression is too long, too deeply nested or too large when compiled.
    #[error("regular expression in JSON path is too large")]
    PatternTooLarge,
    /// A projection has no location to edit.
    #[error("JSON path is a projection, which this command does not accept")]
    Projection,
}
