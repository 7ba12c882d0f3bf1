//! The slots whose keys an engine keeps but does not show.

use std::sync::Arc;

use crate::types::slot::slot_of;
use crate::types::{Slot, SlotSet};

/// The hidden slots. Their keys can be reached by name only: counts, walks and sweeps pass over them.
///
/// It is cheap to copy, and costs one comparison while no slot is hidden.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Hidden(Option<Arc<SlotSet>>);

impl Hidden {
    pub(super) fn new(slots: SlotSet) -> Self {
        Self((!slots.is_empty()).then(|| Arc::new(slots)))
    }

    /// The slots, unless there are none.
    #[inline]
    pub(super) fn slots(&self) -> Option<&SlotSet> {
        self.0.as_deref()
    }

    /// Whether a slot is hidden.
    #[inline]
    pub(super) fn contains(&self, slot: Slot) -> bool {
        self.slots().is_some_and(|slots| slots.contains(slot))
    }

    /// Whether the slot of a key is hidden.
    #[inline]
    pub(super) fn hides(&self, key: &[u8]) -> bool {
        self.slots().is_some_and(|slots| slots.contains(slot_of(key)))
    }

    /// The slots, upwards.
    pub(super) fn iter(&self) -> impl Iterator<Item = Slot> {
        self.slots().into_iter().flat_map(SlotSet::iter)
    }
}
