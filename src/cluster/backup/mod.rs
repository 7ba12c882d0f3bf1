//! Backs up a running server or cluster into an archive ([`crate::backup`]). See `docs/internals/backup.md`.
//!
//! A standalone server has no [`ClusterNode`](super::ClusterNode), so everything here works on [`Backups`], which hides
//! the difference. It exists only where `backup-url` is set. The *coordinator* is the metadata's leader, or the
//! standalone server.
//!
//! Shard leaders upload images and log segments (`archiver`). The coordinator takes marks, the instants that can be
//! restored (`marks`), and runs full backups and retention (`jobs`). The durable state is a `Record` in the metadata.
//! Upload progress is only in memory, and is shared in periodic rounds (`exchange`). Every node keeps checking that it
//! sees the right archive (`storage`), and a lease ensures that only one copy of a server or cluster writes to it
//! (`lease`, `writer`). A writer that an operator has replaced refuses writes (`fence`). A planned stop archives the
//! last writes (`stop`).
//!
//! # Invariants
//! - A client's write never waits for the storage. A server's start and stop wait for it only for a bounded time.
//! - A node writes to an archive only for one lease period after it has read the record's ID and its cluster's token
//!   there. The `id` object, take-overs and the lease's renewals are exempt.
//! - Times never go back within a chain: a new chain begins instead.
//! - The manifest of a full backup is written after everything that it needs.
//! - Each step of a job is idempotent, so the next coordinator continues from the record.

mod archiver;
mod error;
mod exchange;
mod fence;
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
mod stop;
mod storage;
mod writer;

pub(crate) use archiver::hold_from_start;
pub(crate) use error::BackupError;
pub(crate) use options::Configured;
pub use options::Options;
pub use orders::Order;
pub(crate) use progress::ImageDone;
pub use record::Record;
pub(super) use start::serve;
pub(crate) use state::{Backups, Parts};
pub(crate) use status::BackupStatus;
pub(super) use status::of_cluster;
