//! The terms and rules of sets that all engines share.

use super::EncodingSettings;
use crate::types::number::parse_i64;

/// Called with a member; returns whether to continue.
pub type VisitMember<'v> = dyn FnMut(&[u8]) -> bool + 'v;

/// How a set is kept, under Redis's names. Sets move downwards in this list and never back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetEncoding {
    /// Integers only, in order.
    Intset,
    /// Few short members.
    Listpack,
    /// Everything else.
    Hashtable,
}

impl SetEncoding {
    /// The name that `OBJECT ENCODING` returns.
    pub fn name(self) -> &'static str {
        match self {
            Self::Intset => "intset",
            Self::Listpack => "listpack",
            Self::Hashtable => "hashtable",
        }
    }

    /// The encoding that a set begins with whose first member is `first`, of `expected` in all, as Redis 7.2
    /// chooses it.
    pub(super) fn of_new(first: &[u8], expected: usize, settings: &EncodingSettings) -> Self {
        if parse_i64(first).is_some() && expected <= settings.set_max_intset_entries {
            Self::Intset
        } else if expected <= settings.set_max_listpack_entries {
            Self::Listpack
        } else {
            Self::Hashtable
        }
    }

    /// The encoding that the result of SINTERSTORE begins with. Redis collects it in a listpack, and makes an intset of it if it can.
    pub fn of_intersection(members: &[Vec<u8>], settings: &EncodingSettings) -> Self {
        let is_intset = members.len() <= settings.set_max_intset_entries
            && members.iter().all(|member| parse_i64(member).is_some());
        if is_intset { Self::Intset } else { Self::Listpack }
    }

    /// The encoding of an empty intset after these different members have been added in turn.
    pub fn of_members(members: &[Vec<u8>], settings: &EncodingSettings) -> Self {
        let (mut encoding, mut longest) = (Self::Intset, 0);
        for (len, member) in members.iter().enumerate() {
            encoding = encoding.after_adding(member, len, || longest, settings);
            longest = member.len().max(longest);
        }
        encoding
    }

    /// The encoding of a set that is told that `expected` members are about to be added.
    pub(super) fn before_adding(self, expected: usize, settings: &EncodingSettings) -> Self {
        match self {
            Self::Intset if expected > settings.set_max_intset_entries => Self::Hashtable,
            Self::Listpack if expected > settings.set_max_listpack_entries => Self::Hashtable,
            same => same,
        }
    }

    /// The encoding of a set of `len` members after `member`, which it did not have, has been added. `longest` tells
    /// how long the longest number of an intset is as text.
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
