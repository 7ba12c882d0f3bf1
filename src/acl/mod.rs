//! Users and their permissions, in the rule language of Redis's ACL, and the check of a request against them.
//!
//! [`Users`] has a [`User`] for each name. A user has passwords and [`Permissions`], which consist of one or more
//! [`Selector`]s. A request is allowed if a single selector allows all of it: its command, databases, keys and
//! channels. `needs` derives these from the command table. A rejected request yields a `Denial`, which ACL LOG records.
//!
//! This layer is pure computation. **`server/dispatch/authorize.rs` checks every request**, on the client's node.
//! `server/access/` installs users, and `cluster/shared/users.rs` shares them between nodes.
//!
//! # Invariants
//! - A check depends only on the rules and the request, so all replicas agree on what a script may do.
//! - **Rules parse back from their canonical text** to the same user or permissions. ACL files, the metadata and the
//!   log carry that text.
//! - Only the SHA-256 of a password is stored, and [`Permissions`] does not contain even that.

mod absent;
mod commands;
mod declared;
mod denial;
mod log;
mod needs;
mod permissions;
mod revoked;
mod rule;
mod selector;
mod user;
mod users;

pub use declared::Declared;
pub use denial::{Denial, Reason};
pub use log::{Context, DenialLog, LogEntry};
pub use permissions::Permissions;
pub use revoked::Revoked;
pub use rule::{AclError, Channels};
pub use selector::Selector;
pub use user::{DEFAULT_USER, User};
pub use users::Users;

#[cfg(test)]
mod tests;
