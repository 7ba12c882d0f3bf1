//! The kinds of value.

use crate::types::EXTENSIONS;
use crate::types::extension::ExtensionId;

/// The kinds of value a key can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// A byte string.
    String,
    /// A map of fields to byte strings.
    Hash,
    /// A sequence of byte strings.
    List,
    /// A set of byte strings.
    Set,
    /// A set of byte strings in order of their scores.
    Zset,
    /// A log of entries, with its consumer groups.
    Stream,
    /// A value of an [extension type](crate::types::extension).
    Extension(ExtensionId),
}

impl Kind {
    /// All kinds.
    pub fn all() -> impl Iterator<Item = Self> {
        let extensions = EXTENSIONS.iter().map(|entry| Self::Extension(entry.identity.id));
        [Self::String, Self::Hash, Self::List, Self::Set, Self::Zset, Self::Stream].into_iter().chain(extensions)
    }

    /// Its number in digests.
    pub(super) fn tag(self) -> u8 {
        match self {
            Self::String => 0,
            Self::Hash => 1,
            Self::List => 2,
            Self::Set => 3,
            Self::Zset => 4,
            Self::Stream => 5,
            Self::Extension(_) => 6,
        }
    }

    /// The name that `TYPE` returns.
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::Zset => "zset",
            Self::Stream => "stream",
            Self::Extension(id) => id.identity().type_name,
        }
    }
}
