//! `kvorum cluster …`, `backup …`, `restore`, `import` and `export`: what an operator does from a command line.
//!
//! The nodes do the work; this asks them, over the protocol that clients speak, and prints what they say.

pub mod arguments;
mod backup;
mod cluster;
mod cluster_arguments;
mod connection;
mod credentials;
mod export;
mod import;
mod indexes;
mod keys;
mod pipeline;
mod progress;
mod redis_dir;
mod reference;
pub mod secrets;
pub mod terminal;
mod transfer_arguments;

pub use backup::BackupOptions;
pub use cluster::ClusterOptions;
pub use connection::{AdminError, Connection};
pub use credentials::Credentials;
pub use export::{ExportOptions, export};
pub use import::{ImportOptions, import};

/// Exit code when the server ran and ended as it was asked to.
pub const EXIT_OK: u8 = 0;
/// Exit code when something went wrong.
pub const EXIT_ERROR: u8 = 1;
/// Exit code when the command line is wrong.
pub const EXIT_USAGE: u8 = 2;
/// Exit code of `kvorum cluster status` when the cluster is not healthy, of `drain` when the node has to stay up, and of
/// `kvorum backup status` when backups do not work.
pub const EXIT_UNHEALTHY: u8 = 3;

/// A node and its credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// `HOST:PORT`
    pub address: String,
    /// User, password and TLS.
    pub credentials: Credentials,
}
