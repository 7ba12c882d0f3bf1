//! kvorum: a Redis-compatible data store that runs as one server, or as a sharded cluster replicated with Raft.
//!
//! **These modules are not a stable API.** They are public for kvorum's own binary, tests and benchmarks, and can
//! change in any release. The stable interfaces are the Redis protocol, the command line, the settings and the stored
//! formats.
//!
//! The layers, lowest first. A layer never imports one that is listed after it.
//!
//! | module | purpose |
//! |---|---|
//! | [`types`] | pure values: slots, numbers, globs |
//! | [`clock`] | the expiry clock |
//! | [`datadir`] | a node's data directory: its lock, identity and format version |
//! | [`backup`] | the backup archive, in a directory or an S3 bucket |
//! | [`bus`] | connections between nodes |
//! | [`resp`] | parsing requests and encoding replies |
//! | [`pubsub`] | push messages to clients: channel messages and cache invalidations |
//! | [`storage`] | a shard's typed store, with three engines |
//! | [`command`] | the command table and the handlers |
//! | [`acl`] | users and their permissions |
//! | `script` | Lua scripts and functions |
//! | [`search`] | indexes and queries of `FT.*` |
//! | [`raft`] | raft groups and their shared write-ahead log |
//! | [`settings`] | the settings, their files and their validation |
//! | [`stats`] | counters, the slow log and latency statistics |
//! | [`metrics`] | the HTTP port for Prometheus and health checks |
//! | [`shard`] | one replica: a raft state machine that executes commands on a store |
//! | [`cluster`] | metadata, the ring, routing, forwarding and membership |
//! | [`server`] | the process: connections, dispatch and server commands |
//! | [`cli`] | the `kvorum` subcommands for operators |
//!
//! Every layer may use [`certificates`], [`codec`], [`disk`], [`fail_point`], [`level`], [`limits`], `ordered` and
//! [`runtime`].
//!
//! `ARCHITECTURE.md` describes how a request passes through the layers.

// Computing a future's layout recurses through everything that it awaits, down to the channels inside the Raft library.
#![recursion_limit = "256"]

mod acl;
pub mod backup;
mod bus;
mod certificates;
pub mod cli;
pub mod clock;
pub mod cluster;
pub mod codec;
pub mod command;
mod datadir;
mod disk;
mod fail_point;
pub mod level;
mod limits;
mod metrics;
mod ordered;
mod pubsub;
pub mod raft;
pub mod resp;
pub mod runtime;
pub mod script;
pub mod search;
pub mod server;
pub mod settings;
pub mod shard;
mod stats;
pub mod storage;
pub mod types;

#[cfg(test)]
#[path = "../tests/crash_image/mod.rs"]
mod crash_image;
#[cfg(test)]
#[path = "../tests/own_process/mod.rs"]
mod own_process;
