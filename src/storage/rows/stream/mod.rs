//! Streams stored as rows.

mod edit;
mod format;
mod groups;
mod ranks;
mod trimmed;
mod view;

pub(super) use edit::RowStreamEdit;
pub(super) use format::{State, group_of_row, group_prefix};
pub(super) use trimmed::rows_up_to;
pub(super) use view::RowStream;
