//! The server: a process, its connections, and how a request becomes a reply.
//!
//! A connection is one task. It parses **all** complete requests in its buffer, executes reads and session commands
//! immediately, gathers writes into one batch for each shard, and sends all replies with one system call.
//!
//! [`Server`] (`state.rs`) holds what all connections share.
//!
//! | folder | what it is |
//! |---|---|
//! | [`process`] | startup, threads, signals and shutdown |
//! | [`network`] | ports, TLS, and the addresses that clients are sent to |
//! | [`connection`] | sockets and sessions |
//! | [`access`] | users and authentication |
//! | [`dispatch`] | decides where a command is executed |
//! | [`commands`] | the commands about the session or the process |
//! | `cross_shard` | the driver of transactions across shards |
//! | [`persistence`] | RDB files, backups, disk space and repair |
//! | [`restore`] | replays a backup archive outside any server |
//! | `search` | definitions of search indexes, and queries across shards |
//! | `import` | live import from Redis |
//! | [`monitoring`], `console` | health checks, metrics, logs and the web console |

pub mod access;
pub mod commands;
pub mod connection;
mod console;
mod conversion;
mod cross_shard;
pub mod dispatch;
mod eviction;
mod import;
pub mod keyspaces;
pub mod monitoring;
pub mod network;
pub mod persistence;
pub mod process;
pub mod replies;
pub mod restore;
mod routing;
mod scripts;
mod search;
pub mod state;
pub mod version;

pub use persistence::repair::repair;
pub use process::threads::serve;
pub use state::Server;

// Paths of 0.5.0.
#[doc(hidden)]
pub use access::registry;
#[doc(hidden)]
pub use monitoring::{logging, memory};
#[doc(hidden)]
pub use network::tls;
#[doc(hidden)]
pub use persistence::{repair, save};
#[doc(hidden)]
pub use process::run::run;
#[doc(hidden)]
pub use process::{banner, configuration, daemon, restart, run, runtime_files};
