//! Hidden slots, whose keys an engine stores although the shard does not own them.

use std::sync::Arc;

use crate::types::slot::slot_of;
use crate::types::{Slot, SlotSet};

/// A set of hidden slots. Their keys are accessible only by name: counts, scans and active expiry skip them.
///
/// It is cheap to clone, and a check costs one comparison while no slot is hidden.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Hidden(Option<Arc<SlotSet>>);

impl Hidden {
    pub(super) fn new(slots: SlotSet) -> Self {
        Self((!slots.is_empty()).then(|| Arc::new(slots)))
    }

    #[inline]
    pub(super) fn slots(&self) -> Option<&SlotSet> {
        self.0.as_deref()
    }

    #[inline]
    pub(super) fn contains(&self, slot: Slot) -> bool {
        self.slots().is_some_and(|slots| slots.contains(slot))
    }

    #[inline]
    pub(super) fn hides(&self, key: &[u8]) -> bool {
        self.slots().is_some_and(|slots| slots.contains(slot_of(key)))
    }

    /// Iterates over the slots in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = Slot> {
        self.slots().into_iter().flat_map(SlotSet::iter)
    }
}
