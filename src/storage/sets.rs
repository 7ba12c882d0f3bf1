//! Set types and encoding rules shared by all engines.

use super::EncodingSettings;
use crate::types::number::parse_i64;

/// Called with a member; returns whether to continue.
pub(crate) type VisitMember<'v> = dyn FnMut(&[u8]) -> bool + 'v;

/// Redis's set encodings. A set only ever converts to a later variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetEncoding {
    /// Integers only, sorted.
    Intset,
    /// Few short members.
    Listpack,
    Hashtable,
}

impl SetEncoding {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Intset => "intset",
            Self::Listpack => "listpack",
            Self::Hashtable => "hashtable",
        }
    }

    /// Returns the encoding that Redis 7.2 chooses for a new set, given its first member and its expected size.
    pub(super) fn of_new(first: &[u8], expected: usize, settings: &EncodingSettings) -> Self {
        if parse_i64(first).is_some() && expected <= settings.set_max_intset_entries {
            Self::Intset
        } else if expected <= settings.set_max_listpack_entries {
            Self::Listpack
        } else {
            Self::Hashtable
        }
    }

    /// Returns the initial encoding of a SINTERSTORE result. Redis collects the result in a listpack and converts it to
    /// an intset if possible.
    pub(crate) fn of_intersection(members: &[Vec<u8>], settings: &EncodingSettings) -> Self {
        let is_intset = members.len() <= settings.set_max_intset_entries
            && members.iter().all(|member| parse_i64(member).is_some());
        if is_intset { Self::Intset } else { Self::Listpack }
    }

    /// Returns the encoding that results from adding these distinct members to an empty intset, one by one.
    pub(crate) fn of_members(members: &[Vec<u8>], settings: &EncodingSettings) -> Self {
        let (mut encoding, mut longest) = (Self::Intset, 0);
        for (len, member) in members.iter().enumerate() {
            encoding = encoding.after_adding(member, len, || longest, settings);
            longest = member.len().max(longest);
        }
        encoding
    }

    /// Returns the encoding to convert to before adding `expected` members.
    pub(super) fn before_adding(self, expected: usize, settings: &EncodingSettings) -> Self {
        match self {
            Self::Intset if expected > settings.set_max_intset_entries => Self::Hashtable,
            Self::Listpack if expected > settings.set_max_listpack_entries => Self::Hashtable,
            same => same,
        }
    }

    /// Returns the encoding after adding the new `member` to a set of `len` members. For an intset, `longest` returns
    /// the length of its longest number as text.
    pub(super) fn after_adding(
        self,
        member: &[u8],
        len: usize,
        longest: impl FnOnce() -> usize,
        settings: &EncodingSettings,
    ) -> Self {
        let fits_listpack =
            || len < settings.set_max_listpack_entries && member.len() <= settings.set_max_listpack_value;
        match self {
            Self::Intset if parse_i64(member).is_some() => {
                if len < settings.set_max_intset_entries {
                    Self::Intset
                } else {
                    Self::Hashtable
                }
            }
            Self::Intset if fits_listpack() && longest() <= settings.set_max_listpack_value => Self::Listpack,
            Self::Listpack if fits_listpack() => Self::Listpack,
            _ => Self::Hashtable,
        }
    }
}

#[cfg(test)]
mod tests;
