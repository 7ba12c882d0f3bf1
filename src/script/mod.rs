//! Lua scripts and functions.
//!
//! A script that may write is normally a single command in a log entry. Every replica runs it, and so does every
//! replay, so it must behave identically everywhere, even if it never terminates. `docs/internals/scripts.md` describes
//! the design in full.
//!
//! # A call
//! On the client's node, the dispatcher finds the request's [`Program`] in the [`Catalog`] or the function libraries.
//! It appends an [`Invocation`] to the request, with the source's digest, the budgets, the user's permissions and
//! everything else that depends on that node.
//!
//! A shard or the transaction driver passes the request to [`run`], together with a [`Host`]. `run` restores the
//! script's *image*, a copy of the Lua heap taken after compilation (`vm`), and runs the script on it with the
//! sandboxed `libraries`. `commands` checks each `redis.call`, and the host executes it with the command's normal
//! handler.
//!
//! `analysis`, `usage` and `habits` predict what a script will do, so that the dispatcher can route it and prepare its
//! inputs.
//!
//! # Invariants
//! - No Lua state outlives a call. A call depends only on its source, its request, its `Environment` and the host's
//!   replies. The time and the random seed are inputs, never read from the system.
//! - Budgets count steps, not time, so all replicas abort a script at the same point.
//! - Step costs and the contents of an image therefore change only with a new feature level, and entries of earlier
//!   levels keep the old behavior (`legacy`).
//! - Running scripts share memory pools (`memory`). A full pool delays a script, but never aborts it.
//!
//! # Caveats
//! As in Redis, a script that fails keeps its earlier writes. If the cause is a limit or a refusal that Redis does not
//! have, the host [discards](Host::discard) them. An undoable call that leaves its declared slots or its storage engine
//! is undone too, and run again by the driver (`docs/internals/cross-shard.md`).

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
mod legacy;
mod libraries;
mod memory;
mod server_commands;
mod source;
mod tokens;
mod usage;
mod vm;

pub use catalog::Program;
pub(crate) use catalog::{Catalog, Libraries, Library};
pub(crate) use commands::{NO_SEARCH, OTHER_SLOT};
pub use habits::Habit;
pub(crate) use habits::HabitKey;
pub(crate) use header::ScriptFlags;
pub(crate) use host::{Abort, Environment, Event, Fault, Host, TRANSACTION_DISCARDED};
pub use interpreter::run;
pub(crate) use invocation::as_sent;
pub use invocation::{Budget, Invocation, Kind};
pub(crate) use server_commands::{Channels, Subscriptions};
pub(crate) use source::{Sha1, Source, SourceId};
pub(crate) use usage::Usage;
