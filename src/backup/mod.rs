//! The archive of backups: its objects, in a directory or an S3 bucket. It knows no shard and no cluster.
//!
//! | file | job |
//! |---|---|
//! | `objects`, `meta`, `names`, `envelope` | what objects contain, their names, and their bytes |
//! | `access`, `store` | the storage's client, and requests by name |
//! | `archive`, `images`, `segments`, `marks` | writing and reading each kind of object |
//! | `catalog`, `choice` | what can be restored, and from which objects |
//! | `retention`, `verify` | deleting what is no longer needed, and checking the rest |
//!
//! # Invariants
//! - An object appears whole or not at all. One that is written again describes the same state.
//! - A manifest is written after all that it needs, and deleted before.
//! - A damaged or missing object is an error that names it.
//! - No error, and no `Debug` output, contains a credential.

mod access;
mod archive;
mod catalog;
mod choice;
mod envelope;
mod error;
mod images;
mod marks;
mod meta;
mod names;
mod objects;
mod retention;
mod segments;
mod store;
#[cfg(test)]
mod tests;
mod time;
mod verify;

pub use access::{Access, Credentials};
pub use archive::Archive;
pub use catalog::{Catalog, Chain};
pub use choice::{Plan, Target};
pub use error::ArchiveError;
pub use meta::Meta;
pub use names::{ImageRef, SegmentRef};
pub use objects::{
    ArchiveId, Break, ChainId, Entry, EntryId, ImageHeader, Label, Manifest, Mark, MetaId, Origin, Segment,
};
pub use retention::Removed;
pub use segments::{LogReader, ShardPlan};
pub use time::utc;
pub use verify::Verified;
