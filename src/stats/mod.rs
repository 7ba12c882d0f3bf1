//! What the process counts and times: requests by command, errors, slow commands, latency events.
//!
//! INFO, SLOWLOG and LATENCY read what is here; shards and the server write it. The bus and the log count for themselves.

pub mod budget;
pub mod counters;
pub mod errors;
pub mod import_hold;
pub mod latency;
pub mod process;
pub mod slowlog;

pub use counters::{Counters, ShardStats};
