//! Collections as commands see them: for each type, a read view and, except for hashes, its part of the
//! [`Engine`](super::Engine) trait.
//!
//! A view is an enum over the engines' own views: `Native` for the hash engine, and `Rows` for the disk engines. Unlike
//! a trait object, it needs no allocation and no dynamic dispatch.

mod hashes;
mod lists;
mod sets;
mod view;
mod zsets;

pub use hashes::HashRead;
pub(crate) use lists::{ListEngine, ListRead};
pub(super) use sets::pop_random_by_name;
pub(crate) use sets::{SetEngine, SetRead};
pub(crate) use view::ValueView;
pub(crate) use zsets::ZsetEngine;
pub use zsets::ZsetRead;
