//! The HTTP port for Prometheus and for health checks, and Prometheus's text format.
//!
//! This layer knows no shard. The server says through [`Source`] what there is to tell.
//!
//! # Invariants
//! - No request changes anything, and no answer contains a key, a value or a secret.
//! - The port has a thread of its own, so it answers while long commands hold all workers.

mod commands;
mod exposition;
mod http;

pub use commands::write_counters;
pub use exposition::Exposition;
pub use http::{HttpPort, Source};
