//! The backup archive: its object formats, catalog and retention, in a directory or an S3 bucket.
//!
//! A backup must be restorable to one instant across all shards, although each shard is snapshotted at a different
//! time. So an archive holds:
//! - *images*: snapshots of single shards;
//! - *segments*: the entries of each shard's log after its images;
//! - *marks*: the log entry that each shard had reached at one instant;
//! - *manifests*: each ties one image per shard to a mark, and so completes a full backup;
//! - *meta* objects: the users, functions and settings at a mark.
//!
//! A restore loads the images and replays the segments up to a mark. Objects are grouped into *chains*. A chain is a
//! stretch of history without a gap, and a *break* records why it ended.
//!
//! `Archive` is the entry point. `access` builds the storage client, and `store` reads and writes objects by their
//! `names`. Each object is wrapped in an `envelope`, which compresses it, checksums it and optionally encrypts it
//! (`keys`). On top of that, `catalog` lists what can be restored, `choice` selects the mark and objects for a restore,
//! `retention` deletes objects that are no longer needed, and `verify` checks the rest. `owner` stores who may write.
//!
//! This module has no knowledge of running shards or clusters. `cluster/backup/` decides what to upload, and
//! `server/restore/` replays it. See `docs/internals/backup.md` for the layout and the protocols.
//!
//! # Invariants
//! - Every object is checked against its checksum and its name before its content is used. A corrupt or missing object
//!   gives an error that names it.
//! - An object appears whole or not at all. An object that is rewritten describes the same state, except for `id` and
//!   kept marks.
//! - Chains are ordered by their numbers, because the clock may step back between them. Within a chain, times never
//!   decrease.
//! - A manifest is written after all objects that it needs, and deleted before them.
//! - No error or `Debug` output contains a credential.

mod access;
mod archive;
mod catalog;
mod choice;
mod envelope;
mod error;
mod images;
mod kept;
mod keys;
mod locked;
mod marks;
mod meta;
mod names;
mod newest;
mod objects;
mod owner;
mod retention;
mod segments;
mod store;
#[cfg(test)]
mod tests;
mod time;
mod verify;

pub(crate) use access::{Access, Credentials};
pub(crate) use archive::Archive;
pub(crate) use catalog::{Catalog, Chain, KeyNeed};
pub(crate) use choice::Scope;
pub use choice::{Plan, Target};
pub(crate) use error::ArchiveError;
pub(crate) use keys::Keys;
pub(crate) use meta::{Details, LastFlush, Meta};
pub(crate) use names::ImageRef;
pub(crate) use objects::{
    ArchiveId, Break, ChainId, EntryId, ImageHeader, Label, Manifest, Mark, MetaId, Segment, Writer,
};
pub use objects::{Entry, Origin};
pub(crate) use owner::{Owner, TakeOvers};
pub use retention::Removed;
pub(crate) use retention::Window;
pub(crate) use segments::ShardPlan;
pub(crate) use time::utc;
