//! Index definitions and aliases, as created by FT.CREATE and related commands.

pub(super) mod catalog;
pub(super) mod definition;
pub(super) mod describe;
pub(super) mod field;
mod filter;
