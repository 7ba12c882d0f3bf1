//! Lua scripts and functions.
//!
//! The dispatcher finds the [`Program`] of a request in the [`Catalog`], and appends an [`Invocation`] to the request. A shard
//! gives both to [`run`], with a [`Host`] that executes the script's commands. `docs/internals/scripts.md` has the reasons.
//!
//! # Invariants
//! - A call depends on its text, its request, the time, the seed and the replies of its host, and on nothing else.
//! - That includes the step at which a budget ends it. So the price of a step, and the contents of an image, change only with
//!   a feature level, and the old behaviour stays for the entries of earlier levels.

mod analysis;
mod catalog;
mod commands;
mod context;
mod convert;
mod declared;
mod habits;
mod header;
mod host;
mod images;
mod interpreter;
mod invocation;
mod libraries;
mod memory;
mod server_commands;
mod source;
mod tokens;
mod usage;
mod vm;

pub use catalog::{Catalog, Libraries, Library, Program};
pub use commands::{NO_SEARCH, OTHER_SLOT};
pub use habits::{Habit, HabitKey};
pub use header::{Declaration, ScriptFlags};
pub use host::{Abort, Environment, Event, Fault, Host, IsLate};
pub use interpreter::run;
pub use invocation::{Budget, Invocation, Kind, as_sent};
pub use server_commands::{Channels, Subscriptions};
pub use source::{Sha1, Source, SourceId};
pub use usage::Usage;
