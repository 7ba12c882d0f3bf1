//! Users and their permissions, in the rule language of Redis's ACL.
//!
//! [`Users`] has a [`User`] for each name. A user has passwords and [`Permissions`]. Those are one or more [`Selector`]s, of
//! which one must allow the whole request: its command, databases, keys and channels.
//!
//! This layer only computes. `server/dispatch/authorize.rs` asks it about every request, `server/access/` puts users in force,
//! and `cluster/shared/users.rs` shares them between nodes.
//!
//! # Invariants
//! - A check depends on the rules and the request alone, so all replicas agree on what a script may do.
//! - The canonical text of a user or of permissions parses to the same user or permissions. Files, the metadata and the log
//!   carry that text.
//! - Only the SHA-256 of a password is kept, and [`Permissions`] has not even that.

mod commands;
mod denial;
mod log;
mod needs;
mod newer;
mod permissions;
mod rule;
mod selector;
mod user;
mod users;

pub use denial::{Denial, Reason};
pub use log::{Context, DenialLog, LogEntry};
pub use permissions::Permissions;
pub use rule::{AclError, Channels};
pub use selector::Selector;
pub use user::{DEFAULT_USER, User};
pub use users::Users;

#[cfg(test)]
mod tests;
