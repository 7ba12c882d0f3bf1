//! The server: a process, its connections, and how a request becomes a reply.
//!
//! A connection is one task. It reads what has come, parses **all** complete requests in its
//! buffer, executes reads and session commands at once, gathers writes into one batch for the shard,
//! and writes all replies with one call. [`connection`] has sockets and sessions, [`dispatch`] decides where a command is
//! executed, and [`commands`] has those that concern the session or the process.

mod backup_meta;
mod backups;
pub mod banner;
mod client_kind;
pub mod commands;
pub mod configuration;
pub mod connection;
mod console;
mod conversion;
pub mod daemon;
mod disk_space;
pub mod dispatch;
mod ending;
mod eviction;
mod health;
mod import;
pub mod keyspaces;
mod listeners;
mod loading;
pub mod logging;
mod member_ports;
pub mod memory;
mod pause;
mod ports;
pub mod process;
mod redact;
pub mod registry;
mod remote;
pub mod repair;
pub mod replies;
pub mod restart;
pub mod restore;
mod restoring;
mod routing;
pub mod run;
pub mod runtime_files;
pub mod save;
mod scripts;
mod sentinel;
mod signals;
mod snapshot_flags;
mod supervisor;
mod threads;
pub mod tls;
mod topology;
mod transaction;
mod unix_socket;
mod users;
pub mod version;

pub use process::Server;
pub use repair::repair;
pub use run::run;
pub use threads::serve;
