//! The query language: parsing, matching and scoring.

mod clauses;
mod estimate;
mod expansion;
pub(super) mod matching;
pub(super) mod parser;
pub(super) mod scanner;
pub(super) mod scoring;
pub(super) mod syntax;
