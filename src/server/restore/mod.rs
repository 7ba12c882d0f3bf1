//! Turns an archive into plain keys, outside of any server. `docs/internals/backup.md` describes the design.
//!
//! Each shard is replayed from its image to its entry in a mark, in a work directory, and its keys go into one RDB file. A shard
//! whose share depends on the others ([`resolution`](crate::shard::resolution)) waits as a snapshot on disk until all are replayed.
//!
//! # Invariants
//! - One shard is open at a time.
//! - The file exists only if it holds the whole state at the mark.

mod error;
mod output;
mod rdb;
mod replay;
mod verify;

pub use error::RestoreError;
pub use output::Selection;
pub use rdb::{RdbOptions, Written, write_rdb};
pub use replay::{Progress, Stage};
pub use verify::{Replayed, verify_replay};

pub use crate::command::filter_chunks;
