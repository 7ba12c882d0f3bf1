//! The kinds of value that a key can hold.

use crate::types::EXTENSIONS;
use crate::types::extension::ExtensionId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    String,
    Hash,
    List,
    Set,
    Zset,
    Stream,
    Extension(ExtensionId),
}

impl Kind {
    pub fn all() -> impl Iterator<Item = Self> {
        let extensions = EXTENSIONS.iter().map(|entry| Self::Extension(entry.identity.id));
        [Self::String, Self::Hash, Self::List, Self::Set, Self::Zset, Self::Stream].into_iter().chain(extensions)
    }

    /// Returns the number that stands for this kind in digests.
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

    /// Returns the name that `TYPE` reports.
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
