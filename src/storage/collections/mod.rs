//! Collections as commands see them: a read view of each kind, and its part of [`Engine`](super::Engine).
//!
//! A view is an enum over the engines' own views, so that a read neither allocates nor calls through a pointer.

mod hashes;
mod lists;
mod sets;
mod zsets;

pub use hashes::HashRead;
pub use lists::{ListEngine, ListRead};
pub(super) use sets::draw_and_remove;
pub use sets::{SetEngine, SetRead};
pub use zsets::{ZsetEngine, ZsetRead};
