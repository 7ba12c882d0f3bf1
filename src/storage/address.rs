//! The location of a key: its database, slot and hash.

use crate::types::keyed_hash::keyed_hash;
use crate::types::{Db, Slot, slot::slot_of};

/// A key with its database, slot and hash, so that routing, prefetching and the lookup compute them only once.
#[derive(Clone, Copy, Debug)]
pub struct Address<'a> {
    pub db: Db,
    pub slot: Slot,
    pub key: &'a [u8],
    /// The [`keyed_hash`] of `key`.
    pub(super) hash: u64,
    /// Whether a lookup counts as an access to the key, for eviction and OBJECT IDLETIME.
    pub touch: bool,
}

impl<'a> Address<'a> {
    #[must_use]
    pub(crate) fn touching(self, touch: bool) -> Self {
        Self { touch, ..self }
    }

    /// Like `new`, but reuses `known` if its key is the very same slice as `key` (compared by pointer).
    #[inline]
    pub(crate) fn with_known(db: Db, key: &'a [u8], known: Option<&Address<'_>>) -> Self {
        match known {
            Some(known) if std::ptr::eq(known.key, key) => known.of_equal_key(db, key),
            _ => Self::new(db, key),
        }
    }

    /// Like `new`, but reuses `previous` if the key is equal, as in consecutive pushes to one list.
    #[inline]
    pub fn after(previous: Option<&Self>, db: Db, key: &'a [u8]) -> Self {
        match previous {
            Some(previous) if previous.key.last() == key.last() && previous.key == key => {
                previous.of_equal_key(db, key)
            }
            _ => Self::new(db, key),
        }
    }

    #[inline]
    fn of_equal_key<'k>(&self, db: Db, key: &'k [u8]) -> Address<'k> {
        Address { db, slot: self.slot, key, hash: self.hash, touch: false }
    }

    #[inline]
    pub fn new(db: Db, key: &'a [u8]) -> Self {
        Self::in_slot(db, slot_of(key), key)
    }

    #[inline]
    pub(super) fn in_slot(db: Db, slot: Slot, key: &'a [u8]) -> Self {
        Self { db, slot, key, hash: keyed_hash(key), touch: false }
    }
}

/// A lookup that a command is about to make, for prefetching.
#[derive(Clone, Copy, Debug)]
pub struct LookUp<'a> {
    pub(crate) at: Address<'a>,
    /// A field or member within the key's value.
    pub(crate) member: Option<&'a [u8]>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_address_serves_only_its_own_key_and_keeps_no_database() {
        let parts = |at: Address<'_>| (at.db, at.slot, at.hash, at.touch);
        let text = b"keys";
        let known = Address::new(Db(0), &text[..3]).touching(true);
        for key in [&text[..3], &text[..], &text[1..], b"key"] {
            let expected = parts(Address::new(Db(5), key));
            assert_eq!(parts(Address::with_known(Db(5), key, Some(&known))), expected);
            assert_eq!(parts(Address::after(Some(&known), Db(5), key)), expected);
        }
    }
}
