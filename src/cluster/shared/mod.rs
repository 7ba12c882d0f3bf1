//! State that is the same on all nodes: settings, users, keyspaces, the feature level and the time.
//!
//! `catch_up` lets the node that made a change wait until the others have applied it. `fingerprints` finds the
//! nodes whose own configuration differs.

pub(super) mod catch_up;
pub(super) mod clocks;
pub(crate) mod error;
pub(super) mod fingerprints;
pub(super) mod keyspaces;
pub(super) mod levels;
pub(crate) mod own_users;
pub(crate) mod settings;
pub(super) mod state;
pub(crate) mod users;
