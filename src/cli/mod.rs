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

/// Exit code for success, including a clean shutdown of the server.
pub const EXIT_OK: u8 = 0;
pub const EXIT_ERROR: u8 = 1;
/// Exit code for an invalid command line.
pub const EXIT_USAGE: u8 = 2;
/// Exit code of `kvorum cluster status` if the cluster is unhealthy, of `drain` if the node must stay up, and of
/// `kvorum backup status` if backups are failing.
pub const EXIT_UNHEALTHY: u8 = 3;

/// A node's address and credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// `HOST:PORT`
    pub address: String,
    pub credentials: Credentials,
}
