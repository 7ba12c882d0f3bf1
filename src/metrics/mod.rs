//! The HTTP port for Prometheus and for health checks, and Prometheus's text format.
//!
//! This layer knows no shard. The server says through [`Source`] what there is to tell, and adds its console as [`Pages`].
//!
//! # Invariants
//! - No request changes anything. Metrics and health checks contain no key, value or secret.
//! - The port has a thread of its own, so it answers while long commands hold all workers.

mod commands;
mod exposition;
mod http;

pub use commands::write_counters;
pub use exposition::Exposition;
pub use http::{HttpPort, Pages, Source};
