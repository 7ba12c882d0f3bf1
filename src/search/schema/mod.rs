//! What FT.CREATE and its relatives define.

pub(super) mod catalog;
pub(super) mod definition;
pub(super) mod describe;
pub(super) mod field;
mod filter;
