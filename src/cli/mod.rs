//! The command line of the `kvorum` program, and its administrative tools.
//!
//! `arguments` parses the command line into an `Invocation`. For `kvorum server` that yields only the sources of the
//! settings, whose flags are generated from the settings table. The tools `kvorum cluster`, `backup`, `restore`,
//! `import` and `export` are ordinary clients that speak the Redis protocol, with TLS options named as in
//! redis-cli.
//!
//! Most subcommands of `cluster` and `backup` only send a command to a node and print its progress. The nodes do the
//! work, so it continues if the tool is interrupted. `backup list`, `backup verify` and `restore` read the archive
//! directly, so they work without the cluster that wrote it (`docs/internals/backup.md`).
//!
//! `import` and `export` move data themselves, over pipelined connections (`pipeline`). A copy reads a running server's
//! keys through `keys/`. That server may be a Redis close to its `maxmemory`, or allow the user only a few commands, so
//! **`keys/` measures values before it requests them, and never takes a failed SCAN or DUMP to mean "no keys".**
//!
//! Text from servers and files is untrusted, so `terminal` escapes control characters in it. `secrets` keeps passwords
//! out of the process list and out of usage errors. Scripts can rely on the exit codes below.

pub mod arguments;
mod backup;
mod cluster;
mod cluster_arguments;
mod connection;
mod container;
mod credentials;
mod export;
mod import;
mod indexes;
mod keys;
mod legacy;
mod pipeline;
mod progress;
mod redis_dir;
mod reference;
pub mod secrets;
pub mod terminal;
mod transfer_arguments;

pub(crate) use backup::BackupOptions;
pub(crate) use cluster::ClusterOptions;
pub(crate) use connection::AdminError;
pub use connection::Connection;
pub use container::ask_own_server;
pub(crate) use credentials::Credentials;
pub(crate) use export::ExportOptions;
pub use export::export;
pub(crate) use import::ImportOptions;
pub use import::import;

/// Exit code for success, including a clean shutdown of the server.
pub const EXIT_OK: u8 = 0;
pub const EXIT_ERROR: u8 = 1;
/// Exit code for an invalid command line.
pub const EXIT_USAGE: u8 = 2;
/// Exit code of `kvorum cluster status` if the cluster is unhealthy, of `recover` if it times out, of `drain` and
/// `prepare-stop` if the node must stay up, and of `kvorum backup status` unless the state is `ok`.
pub(crate) const EXIT_UNHEALTHY: u8 = 3;

/// A node's address and credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Node {
    /// `HOST:PORT`
    pub(crate) address: String,
    pub(crate) credentials: Credentials,
}
