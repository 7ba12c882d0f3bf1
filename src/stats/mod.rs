//! What the process counts and times: requests by command, errors, slow commands, latency events.
//!
//! INFO, SLOWLOG and LATENCY read what is here; shards and the server write it. The bus and the log count for themselves.
//! Shards and the server also meet here about the memory budget, long scripts and a live import.

pub mod address_space;
pub mod awaited;
pub mod budget;
pub mod command_log;
pub mod common_prefixes;
pub mod counters;
pub mod cpu;
pub mod cross_shard;
pub mod crossing;
pub mod errors;
pub mod hot_keys;
pub mod import_hold;
pub mod latency;
pub mod load;
pub mod machine;
pub mod migrations;
pub mod outcomes;
pub mod planted;
pub mod problems;
pub mod process;
pub mod scripts;
pub mod scrub;
pub mod slowlog;
pub mod striped;
pub mod traffic;
pub mod waits;

pub use counters::{Counters, ShardStats};
