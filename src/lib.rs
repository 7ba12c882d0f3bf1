//! kvorum: a Redis-protocol distributed cache and store that loses no acknowledged write.
//!
//! **These modules are not meant as an API.** They are public for kvorum's own binary, tests and benchmarks, and can change in
//! any release. The stable interfaces are the Redis protocol, the command line, the settings and the stored formats.
//!
//! The layers, lowest first; each may use those above it in this list and itself:
//!
//! | module | what it is |
//! |---|---|
//! | [`types`] | pure values: slots, numbers, globs |
//! | [`clock`] | the expiry clock |
//! | [`datadir`] | a node's directory: whose it is, and what may open it |
//! | [`backup`] | the archive of backups, in a directory or an S3 bucket |
//! | [`bus`] | connections between nodes |
//! | [`resp`] | bytes to requests, replies to bytes |
//! | [`pubsub`] | pushes to clients: messages of channels, invalidations of cached keys |
//! | [`storage`] | a shard's typed store, with three engines |
//! | [`command`] | the table of all commands and their handlers |
//! | [`acl`] | users and their permissions |
//! | [`search`] | indexes and queries of `FT.*` |
//! | [`raft`] | the shared write-ahead log and raft groups |
//! | [`settings`] | the settings, their files and their checks |
//! | [`stats`] | what is counted and timed |
//! | [`metrics`] | the HTTP port for Prometheus and health checks |
//! | [`shard`] | a raft state machine made of commands and storage |
//! | [`cluster`] | who is where: metadata, ring, routes, forwarding, joining |
//! | [`server`] | the process: connections, dispatch, commands about itself |
//! | [`cli`] | `kvorum …`: command lines, and what an operator does to a cluster with them |
//!
//! [`certificates`], [`codec`], [`disk`], [`fail_point`], [`level`], [`limits`], `ordered` and [`runtime`] are leaves that every
//! layer may use.
//!
//! `ARCHITECTURE.md` tells how a request passes through them.

// The layout of a future includes all that it awaits, down to the channels inside the Raft library.
#![recursion_limit = "256"]

pub mod acl;
pub mod backup;
pub mod bus;
pub mod certificates;
pub mod cli;
pub mod clock;
pub mod cluster;
pub mod codec;
pub mod command;
pub mod datadir;
pub mod disk;
pub mod fail_point;
pub mod level;
pub mod limits;
pub mod metrics;
mod ordered;
pub mod pubsub;
pub mod raft;
pub mod resp;
pub mod runtime;
pub mod script;
pub mod search;
pub mod server;
pub mod settings;
pub mod shard;
pub mod stats;
pub mod storage;
pub mod types;

#[cfg(test)]
#[path = "../tests/own_process/mod.rs"]
mod own_process;
