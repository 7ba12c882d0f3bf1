//! JSONPath and the legacy path syntax, in Redis's dialect.
//!
//! [`Path::parse`] borrows names from the text. [`Path::select`] returns the matching values, and [`Path::locate`]
//! their positions, for commands that edit them. Parsing a short path of unescaped names and indexes allocates nothing.
//!
//! The grammar is that of Redis 8.8, plus the operators, functions and projections that Redis documents for 8.10. Where
//! the two conflict, a path that is valid in 8.8 keeps its meaning. `docs/reference/json-paths.md` lists the
//! exceptions.
//!
//! Paths are evaluated when a log entry is applied, so:
//!
//! - Results and errors depend only on the path, the document and the budget, never on time, hash order or addresses.
//! - All work and memory is charged to a [`Budget`], and all recursion is bounded.
//! - No input causes a panic.
//!
//! The crates `serde_json_path` and `jsonpath-rust` are unsuitable. Both implement RFC 9535, from which Redis differs
//! in names, escapes, slices and comparisons. Neither can limit the work of a query, and the first accepts only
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

pub(crate) const PATH_MAX_BYTES: usize = 64 << 10;
/// Maximum nesting depth of filters, parentheses, prefix operators, arguments and literals.
pub(crate) const NESTING_MAX: usize = 32;
pub(crate) const PATTERN_MAX_BYTES: usize = 4 << 10;
/// Maximum evaluation steps per command. A step is about the work of visiting one node.
pub(crate) const STEPS_MAX: usize = 50_000_000;
/// Maximum memory for the matches and computed values of one command.
pub(crate) const MEMORY_MAX_BYTES: usize = 256 << 20;

/// The child positions that lead from the root to a node.
pub type Location = SmallVec<[usize; 6]>;

/// The values that a path selects or computes, in order.
pub type Matches<'v> = SmallVec<[Cow<'v, Value>; 1]>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    #[error("Error occurred at position {position}, Error at position {position}: expected {expected}")]
    Syntax {
        /// The byte offset in the normalized path.
        position: usize,
        expected: &'static str,
    },
    #[error("JSON path is not valid UTF-8")]
    NotUtf8,
    #[error("JSON path is longer than {PATH_MAX_BYTES} bytes")]
    TooLong,
    /// See [`NESTING_MAX`]. Nested filters on a deep document can also exceed the recursion limit of evaluation.
    #[error("JSON path is nested too deeply")]
    TooDeep,
    #[error("JSON path needs more than {STEPS_MAX} steps")]
    TooManySteps,
    #[error("JSON path needs more than {} MiB for its results", MEMORY_MAX_BYTES >> 20)]
    TooManyMatches,
    /// A regular expression is too long, too deeply nested or too large when compiled.
    #[error("regular expression in JSON path is too large")]
    PatternTooLarge,
    /// A command needs locations to edit, but the path is a projection, which only computes values.
    #[error("JSON path is a projection, which this command does not accept")]
    Projection,
}
