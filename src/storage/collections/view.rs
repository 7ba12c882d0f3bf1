//! A whole value in the hash engine's memory.

use std::borrow::Cow;

use crate::storage::hash::{HashFields, ListElements, SetMembers, SortedSet};

/// A value that can be read without a copy and without errors. It contains no times.
pub enum ValueView<'a> {
    String(Cow<'a, [u8]>),
    /// A hash without field expiries.
    Hash(HashFields<'a>),
    List(ListElements<'a>),
    Set(SetMembers<'a>),
    Zset(SortedSet<'a>),
}
