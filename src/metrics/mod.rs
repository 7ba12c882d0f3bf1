//! The HTTP port for Prometheus and health checks.
//!
//! `HttpPort` serves `/metrics`, `/healthz` and `/readyz`. `Exposition` builds a page in Prometheus's text format. This
//! module knows nothing about shards: the server supplies the data through [`Source`], and adds its web console as
//! [`Pages`].
//!
//! # Invariants
//! - The port has its own thread, so it responds even while long commands occupy all workers. A long command therefore
//!   fails no health check.
//! - No request changes data or settings. Metrics and health checks contain no key, value or secret.
//! - The number of connections, their duration and the size of a request are bounded.

mod commands;
mod exposition;
mod http;

pub(crate) use commands::write_counters;
pub(crate) use exposition::Exposition;
pub(crate) use http::{HttpPort, Pages, Source};
