//! The processing steps of FT.AGGREGATE: expressions, grouping, sorting and limits.

pub(super) mod expression;
mod functions;
pub(super) mod groups;
pub(super) mod steps;
