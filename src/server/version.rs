//! The versions reported to clients and written to files.

/// The Redis version whose commands and replies kvorum implements. Clients use it for feature detection.
pub(crate) const REDIS_VERSION: &str = "7.4.0";

pub(crate) const KVORUM_VERSION: &str = env!("CARGO_PKG_VERSION");
