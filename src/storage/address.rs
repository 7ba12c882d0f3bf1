//! The location of a key: its database and slot.

use crate::types::{Db, Slot, slot::slot_of};

/// A key with its database and hash slot, so that engines need not compute the slot again.
#[derive(Clone, Copy, Debug)]
pub struct Address<'a> {
    pub db: Db,
    pub slot: Slot,
    pub key: &'a [u8],
    /// Whether a lookup counts as an access to the key, for eviction and OBJECT IDLETIME.
    pub touch: bool,
}

impl<'a> Address<'a> {
    #[must_use]
    pub(crate) fn touching(self, touch: bool) -> Self {
        Self { touch, ..self }
    }

    /// Like `new`, but reuses the slot in `known` if `known` holds the very same slice as `key` (compared by pointer).
    #[inline]
    pub(crate) fn with_known(db: Db, key: &'a [u8], known: Option<(&[u8], Slot)>) -> Self {
        match known {
            Some((other, slot)) if std::ptr::eq(other, key) => Self { db, slot, key, touch: false },
            _ => Self::new(db, key),
        }
    }

    /// Like `new`, but reuses the slot of `previous` if the key is equal, as in consecutive pushes to one list.
    #[inline]
    pub fn after(previous: Option<&Self>, db: Db, key: &'a [u8]) -> Self {
        match previous {
            Some(previous) if previous.key.last() == key.last() && previous.key == key => {
                Self { db, slot: previous.slot, key, touch: false }
            }
            _ => Self::new(db, key),
        }
    }

    #[inline]
    pub fn new(db: Db, key: &'a [u8]) -> Self {
        Self { db, slot: slot_of(key), key, touch: false }
    }
}

/// A lookup that a command is about to make, for prefetching.
#[derive(Clone, Copy, Debug)]
pub struct LookUp<'a> {
    pub(crate) at: Address<'a>,
    /// A field or member within the key's value.
    pub(crate) member: Option<&'a [u8]>,
}
