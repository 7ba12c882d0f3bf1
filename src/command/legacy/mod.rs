//! Argument parsers that only log entries below feature level 5 reach.
//!
//! An old entry must replay with its old result, errors included, so their behavior must not change.

pub(super) mod field_args;
pub(super) mod numbers;
