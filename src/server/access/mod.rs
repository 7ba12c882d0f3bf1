//! Access control: the active users, authentication, the audit trail, and redaction of secrets in logs.

pub(super) mod audit;
pub(super) mod error;
pub(super) mod redact;
pub(crate) mod registry;
pub(super) mod stored;
pub(super) mod users;
