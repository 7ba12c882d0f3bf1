//! The slots of a store: those that its shard owns, and those whose keys are hidden.

use super::Store;
use crate::types::{Slot, SlotSet};

/// What the shard has told the store of its slots.
pub(super) struct Visibility {
    owned: SlotSet,
    owns_all: bool,
    hidden: SlotSet,
    has_given: bool,
}

impl Default for Visibility {
    fn default() -> Self {
        Self { owned: SlotSet::all(), owns_all: true, hidden: SlotSet::new(), has_given: false }
    }
}

impl Store {
    /// Says which slots the shard owns, which others may have keys, and whether some of these may be owned again.
    pub fn set_slots(&mut self, owned: SlotSet, hidden: SlotSet, has_given: bool) {
        self.slots = Visibility { owns_all: owned.is_all(), owned, hidden, has_given };
    }

    /// The slots that the shard owns.
    pub fn owned(&self) -> &SlotSet {
        &self.slots.owned
    }

    /// The slots that the shard does not own and that may have keys.
    pub fn hidden(&self) -> &SlotSet {
        &self.slots.hidden
    }

    /// Whether the shard owns a slot.
    #[inline]
    pub fn owns(&self, slot: Slot) -> bool {
        self.slots.owned.contains(slot)
    }

    /// Whether the shard owns every slot, as those of a standalone server do.
    #[inline]
    pub fn owns_all(&self) -> bool {
        self.slots.owns_all
    }

    /// Whether hidden keys must be kept, because their slots may be owned again.
    pub fn has_given(&self) -> bool {
        self.slots.has_given
    }
}
