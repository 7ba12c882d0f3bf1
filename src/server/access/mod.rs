//! Access control: the users in force, authentication, the audit trail, and the secrets that stay out of logs.

pub(super) mod audit;
pub(super) mod error;
pub(super) mod redact;
pub mod registry;
pub(super) mod users;
