//! The lowest layers of kvorum, for fuzzing.
//!
//! `resp`, `bus`, `raft`, `types`, `codec` and the whole values of `storage` import nothing above themselves, so their
//! sources are taken as they are. That way a fuzzing build, which instruments everything, has no storage engine to compile.
//!
//! ```text
//! RUSTC_BOOTSTRAP=1 cargo fuzz run request_parser -- -max_total_time=600
//! ```

#![allow(unused, reason = "much of these layers is used only by the higher ones")]

#[path = "../../src/bus/mod.rs"]
pub mod bus;
#[path = "../../src/certificates/mod.rs"]
pub mod certificates;
#[path = "../../src/clock/mod.rs"]
pub mod clock;
/// The inline module makes `codec.rs` find its submodule.
#[path = "../../src"]
mod sources {
    pub mod codec;
}
pub use sources::codec;
#[path = "../../src/settings/redis/syntax.rs"]
pub mod configuration;
#[path = "../../src/disk/mod.rs"]
pub mod disk;
#[path = "../../src/fail_point.rs"]
pub mod fail_point;
#[path = "../../src/level.rs"]
pub mod level;
#[path = "../../src/limits.rs"]
pub mod limits;
#[path = "../../src/ordered/mod.rs"]
mod ordered;
#[path = "../../src/raft/mod.rs"]
pub mod raft;
#[path = "../../src/resp/mod.rs"]
pub mod resp;
#[path = "../../src/runtime/mod.rs"]
pub mod runtime;
#[path = "../../src/search/mod.rs"]
pub mod search;
/// Whole values and their formats, without the engines.
#[path = "../../src/storage"]
pub mod storage {
    mod address;
    pub mod aof;
    pub mod extension;
    pub mod field_expiry;
    mod kind;
    mod object;
    mod object_codec;
    pub mod rdb;
    mod settings;
    pub mod streams;

    pub use address::Address;
    pub use field_expiry::ExpiringField;
    pub use object::Object;
    pub use settings::EncodingSettings;

    /// What [`kind`] is reached by, and the RDB writer's visitors.
    mod value {
        pub use super::kind::Kind;
        pub type VisitField<'v> = dyn FnMut(&[u8], &[u8]) -> bool + 'v;
    }

    mod lists {
        pub type VisitElement<'v> = dyn FnMut(&[u8]) -> bool + 'v;
    }

    mod zsets {
        pub type VisitMember<'v> = dyn FnMut(&[u8], f64) -> bool + 'v;
    }

    /// Named by the RDB writer, for the values of the hash engine.
    pub enum ValueView<'a> {
        String(&'a [u8]),
        Hash(NoCollection),
        List(NoCollection),
        Set(NoCollection),
        Zset(NoCollection),
    }

    /// Stands for each collection of the hash engine. The fuzz targets have no engine.
    pub enum NoCollection {}

    impl NoCollection {
        fn len(&self) -> u64 {
            match *self {}
        }

        fn for_each(&self, _visit: impl Sized) {
            match *self {}
        }

        fn walk(&self, _from: impl Sized, _reverse: bool, _visit: impl Sized) {
            match *self {}
        }
    }

    /// Named by the RDB writer, for the long strings of an engine.
    mod strings {
        pub struct StringRead<'a>(&'a [u8]);

        impl StringRead<'_> {
            pub fn len(&self) -> usize {
                self.0.len()
            }

            pub fn slice(&self, range: std::ops::Range<usize>) -> super::StorageResult<std::borrow::Cow<'_, [u8]>> {
                Ok(self.0[range].into())
            }
        }
    }

    /// Named by the engine trait in [`extension`], which nothing here implements.
    pub enum Expiry {}

    /// Result of a storage operation.
    pub type StorageResult<T> = Result<T, StorageError>;

    /// The store's errors, without those of files.
    #[derive(Debug, thiserror::Error)]
    pub enum StorageError {
        /// The key holds another kind of value.
        #[error("wrong type")]
        WrongType,
        /// Bytes were written by a later version.
        #[error("{what} is too new: {detail}")]
        TooNew {
            /// Which structure it is.
            what: &'static str,
            /// What was found.
            detail: String,
        },
        /// Bytes do not have the form they should have.
        #[error("corrupt {what}: {detail}")]
        Corrupt {
            /// Which structure is damaged.
            what: &'static str,
            /// What was found.
            detail: String,
        },
    }

    impl From<crate::codec::DecodeError> for StorageError {
        fn from(error: crate::codec::DecodeError) -> Self {
            Self::Corrupt { what: error.what, detail: error.reason.to_owned() }
        }
    }
}
#[path = "../../src/types/mod.rs"]
pub mod types;
