//! The archive of backups: its objects, in a directory or an S3 bucket. It knows no shard and no cluster.
//!
//! | file | job |
//! |---|---|
//! | `objects`, `meta`, `names`, `envelope`, `keys` | what objects contain, their names, their bytes, and their encryption |
//! | `access`, `store` | the storage's client, and requests by name |
//! | `archive`, `images`, `segments`, `marks`, `kept` | writing and reading each kind of object |
//! | `catalog`, `choice` | what can be restored, and from which objects |
//! | `retention`, `verify` | deleting what is no longer needed, and checking the rest |
//!
//! # Invariants
//! - An object appears whole or not at all. One that is written again describes the same state, except `id` and a kept mark.
//! - Chains are ordered by their numbers. Times are compared only within a chain, where they never go back.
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
mod kept;
mod keys;
mod locked;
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
pub use catalog::{Catalog, Chain, KeyNeed};
pub use choice::{Plan, Scope, Target};
pub use error::ArchiveError;
pub use keys::Keys;
pub use meta::{Details, Meta};
pub use names::{ImageRef, SegmentRef};
pub use objects::{
    ArchiveId, Break, ChainId, Entry, EntryId, ImageHeader, Label, Manifest, Mark, MetaId, Origin, Segment, Writer,
};
pub use retention::{Removed, Window};
pub use segments::{LogReader, ShardPlan};
pub use time::utc;
pub use verify::Verified;
