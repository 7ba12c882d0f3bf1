//! Converts a backup archive to an RDB file, without a running server. `docs/internals/backup.md` describes the design.
//!
//! A *mark* is a restore point: one log entry of each shard. Each shard is replayed in a work directory, from its image
//! to that entry, and its keys are appended to one RDB file. If the keys to restore from a shard depend on the other
//! shards ([`resolution`](crate::shard::resolution)), the shard is kept as a snapshot on disk until all have been
//! replayed.
//!
//! # Invariants
//! - Only one shard is open at a time.
//! - The file exists only if it holds the complete state at the mark.

mod error;
mod output;
mod rdb;
mod replay;
mod verify;

pub(crate) use error::RestoreError;
pub(crate) use output::Selection;
pub(crate) use rdb::{RdbOptions, write_rdb};
pub(crate) use replay::{Progress, Stage};
pub(crate) use verify::verify_replay;

pub(crate) use crate::command::filter_chunks;
