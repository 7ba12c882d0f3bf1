//! The versions that clients and files are told.

/// The version of Redis whose commands and replies are offered; clients choose features by it.
pub const REDIS_VERSION: &str = "7.4.0";

/// Our own version.
pub const KVORUM_VERSION: &str = env!("CARGO_PKG_VERSION");
