//! Pure values and algorithms: newtypes, slots, numbers, globs.
//!
//! Nothing here does I/O, reads a clock, or knows of any other module.

pub mod bits;
pub mod bloom;
pub mod compaction;
mod damage;
pub mod decimal;
pub mod eviction;
pub mod extension;
pub mod geo;
pub mod glob;
pub mod hll;
pub mod human;
pub mod ids;
pub mod json;
pub mod keyed_hash;
pub mod number;
pub mod prefixes;
mod read_policy;
pub mod rng;
pub mod score;
pub mod slot;
mod slot_set;
pub mod stream_id;
pub mod tag_prefixes;
pub mod text;
pub mod words;

pub use damage::is_damage;
pub use ids::{Db, LogIndex, NodeId, SLOT_COUNT, ShardId, Slot, UnixMs};
pub use read_policy::ReadPolicy;
pub use slot_set::SlotSet;
pub use stream_id::StreamId;

use extension::{ExtensionId, ExtensionType, Identity};

/// The registry of extension types. Add a new type here.
pub static EXTENSIONS: &[ExtensionType] =
    &[ExtensionType::of::<json::Document>(), ExtensionType::of::<bloom::Filter>()];

impl ExtensionId {
    /// Returns the type's identity.
    ///
    /// # Panics
    /// If the ID is not registered. Decoders reject such IDs.
    pub fn identity(self) -> &'static Identity {
        EXTENSIONS.iter().map(|entry| &entry.identity).find(|identity| identity.id == self).expect("it is registered")
    }
}
