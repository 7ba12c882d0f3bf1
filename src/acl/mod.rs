//! Users and their permissions, in the rule language of Redis's ACL, and the check of a request against them.
//!
//! [`Users`] has a [`User`] for each name. A user has passwords and [`Permissions`], which consist of one or more
//! [`Selector`](selector::Selector)s. A request is allowed if a single selector allows all of it: its command, databases, keys and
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

pub(crate) use declared::Declared;
pub(crate) use denial::Denial;
pub(crate) use denial::Reason;
pub(crate) use log::{Context, DenialLog};
pub(crate) use permissions::Permissions;
pub(crate) use revoked::Revoked;
pub(crate) use rule::{AclError, Channels};
pub(crate) use user::{DEFAULT_USER, User};
pub(crate) use users::Users;

#[cfg(test)]
mod tests;
