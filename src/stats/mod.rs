//! The process's statistics: command and error counters, the slow log, latency events and the memory budget.
//!
//! Shards and the server write them, and INFO, SLOWLOG, LATENCY and the metrics read them. All shards of a process
//! share one `Counters`, and each has its own `ShardStats`. The bus and the log keep their own counters.
//!
//! Counting is on the hot path. Frequent counters are striped by thread (`striped`), and a `Tally` gathers a batch's
//! counts before it touches them. The optional observers in `traffic` cost one load while they are off, and `load` and
//! `crossing` only sample.
//!
//! Some modules hold shared state that affects behaviour, and live here because both the shards and the server need it:
//!
//! - `budget` compares the data with `maxmemory` and the keyspace limits, and decides when to evict keys and when to
//!   block or reject writes (see `docs/internals/memory.md`).
//! - `scripts` lists the long-running scripts, for BUSY errors and SCRIPT KILL.
//! - `import_hold` blocks writes and holds back the shards' time during a live import.
//! - `awaited` has the keys on which clients block across slots, so that pipelines pause after a push.
//!
//! `problems` defines the one list of problems that the status, INFO, the metrics and the console all show.

pub mod address_space;
pub mod awaited;
pub mod budget;
pub mod command_log;
pub mod common_prefixes;
pub mod counters;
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
pub mod usage;
pub mod waits;

pub use counters::{Counters, ShardStats};
