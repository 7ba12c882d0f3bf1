//! What FT.AGGREGATE does with rows.

pub(super) mod expression;
mod functions;
pub(super) mod groups;
pub(super) mod steps;
