//! Pure values and algorithms that all other layers build on.
//!
//! Clients depend on the exact results of Redis: which strings are numbers, how a double is printed, which keys a
//! pattern matches, which slot a key has. This folder reproduces those rules (`number`, `decimal`, `score`, `glob`,
//! `words`, `slot`), and the algorithms behind bitmaps, HyperLogLog and geo sets (`bits`, `hll`, `geo`), independently
//! of commands and storage. It also defines the newtypes that layers exchange (`ids`).
//!
//! JSON documents and Bloom filters are *extension types* (`extension`): a head that implements one trait, plus
//! numbered pages. Storage engines handle them only through that trait, so a new type needs an entry in `EXTENSIONS`
//! but no engine code.
//!
//! This is the lowest layer. It imports only the helpers that every layer may use: `codec` for byte encodings,
//! `level.rs` for feature levels, and `ordered`. Bounds that several layers share are named in `limits.rs`.
//!
//! # Invariants
//! - **No I/O, no clock and no randomness.** Times and seeds are arguments, because every replica must compute the same
//!   result from a log entry. For the same reason, functions such as sine come from the `libm` crate, and `long double`
//!   is emulated with integers. `geo` uses the C library only at feature level 1.
//! - **Vector instructions change no result.** `simd` compiles one integer loop for several instruction sets.
//! - **A key's slot never changes.** The rules of `tag_prefixes` are fixed for a process, a data directory and a
//!   cluster.
//! - **Untrusted text is escaped where it is written** (`text`): in logs, INFO, metrics and the CLI.
//! - **Nothing observable depends on `keyed_hash`**, whose secret differs between processes, except a search's random
//!   sample.
//!
//! # Caveats
//! The output of `rng`, the JSON limits and the costs of JSON paths determine the outcome of logged commands. Changing
//! one changes how existing logs replay, so it needs a feature level. The tag prefix rules and the hash secret are
//! process-wide, and can each be set only once.

pub(crate) mod bits;
pub mod bloom;
pub(crate) mod compaction;
mod damage;
pub mod decimal;
pub(crate) mod eviction;
pub mod extension;
pub mod geo;
pub mod glob;
pub(crate) mod hll;
pub(crate) mod human;
pub(crate) mod ids;
pub mod json;
pub mod keyed_hash;
pub mod number;
pub(crate) mod prefixes;
mod read_policy;
pub mod rng;
pub(crate) mod score;
mod simd;
pub mod slot;
mod slot_set;
pub(crate) mod stream_id;
pub(crate) mod tag_prefixes;
pub(crate) mod text;
pub(crate) mod words;

pub(crate) use damage::is_damage;
pub(crate) use ids::ClockStep;
pub use ids::{Db, LogIndex, NodeId, SLOT_COUNT, ShardId, Slot, UnixMs};
pub use read_policy::ReadPolicy;
pub use slot_set::SlotSet;
pub use stream_id::StreamId;

use extension::{ExtensionId, ExtensionType, Identity};

/// The registry of extension types. Add a new type here.
pub static EXTENSIONS: &[ExtensionType] =
    &[ExtensionType::of::<json::Document>(), ExtensionType::of::<bloom::Filter>()];

impl ExtensionId {
    /// Panics if the ID is not registered. Decoders reject such IDs.
    pub(crate) fn identity(self) -> &'static Identity {
        EXTENSIONS.iter().map(|entry| &entry.identity).find(|identity| identity.id == self).expect("it is registered")
    }
}
