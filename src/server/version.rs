//! The versions reported to clients and written to files.

/// The Redis version whose commands and replies kvorum implements. Clients use it for feature detection.
pub const REDIS_VERSION: &str = "7.4.0";

pub const KVORUM_VERSION: &str = env!("CARGO_PKG_VERSION");
