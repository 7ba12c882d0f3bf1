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

pub(crate) mod address_space;
pub(crate) mod awaited;
pub(crate) mod budget;
pub(crate) mod command_log;
pub(crate) mod common_prefixes;
pub(crate) mod counters;
pub(crate) mod cross_shard;
pub(crate) mod crossing;
pub(crate) mod errors;
pub(crate) mod hot_keys;
pub(crate) mod import_hold;
pub(crate) mod latency;
pub(crate) mod load;
pub(crate) mod machine;
pub(crate) mod migrations;
pub(crate) mod outcomes;
pub(crate) mod planted;
pub(crate) mod problems;
pub(crate) mod process;
pub(crate) mod scripts;
pub(crate) mod scrub;
pub(crate) mod slowlog;
pub(crate) mod striped;
pub(crate) mod traffic;
pub(crate) mod usage;
pub(crate) mod waits;

pub(crate) use counters::{Counters, ShardStats};
