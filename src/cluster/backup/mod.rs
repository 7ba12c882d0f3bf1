//! Backups of a running server or cluster into an archive ([`crate::backup`]).
//!
//! A standalone server has no [`ClusterNode`](super::ClusterNode), so everything here works on [`Backups`], which hides the
//! difference. It exists only where `backup-url` is set. The *coordinator* is the leader of the metadata, or the standalone server.
//!
//! | file | job |
//! |---|---|
//! | `options` | the `backup-*` settings |
//! | `record`, `schedule` | what the metadata holds, and when a full backup is due |
//! | `progress`, `exchange` | how far the archive has got, and how all nodes learn that |
//! | `knowledge` | what this node has learned from the storage and the coordinator |
//! | `state` | what the tasks of one process share |
//! | `storage` | claims the archive, and checks on each node that it is the right one |
//! | `lease`, `writer` | only one copy of a server or cluster writes to it |
//! | `archiver` | holds the logs, and uploads segments and images |
//! | `marks` | the instants that can be restored |
//! | `jobs`, `orders` | full backups and retention; an operator's requests |
//! | `status` | the state for operators |
//!
//! # Invariants
//! - No write of a client waits for the storage, and neither does the start of a server.
//! - A node writes to an archive only for one lease after it has read the record's ID and its cluster's token there.
//! - Times never go back within a chain: a new one begins instead.
//! - The manifest of a full backup is written after everything that it needs.
//! - Each step of a job can be repeated, so the next coordinator continues from the record.

mod archiver;
mod error;
mod exchange;
mod jobs;
mod keys;
mod knowledge;
mod lease;
mod marks;
mod options;
mod orders;
mod progress;
mod record;
mod schedule;
mod start;
pub(super) mod state;
mod status;
mod storage;
mod writer;

pub use archiver::hold_from_start;
pub use error::BackupError;
pub use options::{Configured, Options, OptionsError};
pub use orders::Order;
pub use progress::ImageDone;
pub use record::{FullJob, Record};
pub(super) use start::serve;
pub use state::{Backups, Parts};
pub use status::BackupStatus;
pub(super) use status::of_cluster;
