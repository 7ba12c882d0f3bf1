//! The slots in which a client of any node has recently waited for keys of several slots.
//!
//! Such a client pops after the push is applied, so a pipeline must not follow the push at once. The table only decides the
//! order: an outdated entry costs a round trip, and a missing one lets the pipeline go first.

use std::sync::OnceLock;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use crate::types::{SLOT_COUNT, Slot, UnixMs};

const LIFETIME_MS: i64 = 12_000;
/// The rest of the lifetime outlasts a poll of the key.
const RENEWAL_MS: i64 = 4_000;

/// Until when each slot counts as awaited.
#[derive(Default)]
pub struct AwaitedSlots {
    latest_ms: AtomicI64,
    until_ms: OnceLock<Box<[AtomicI64]>>,
    /// The slots that the other nodes are about to be told.
    pub unsent: Mutex<Vec<u16>>,
}

impl AwaitedSlots {
    /// Whether any slot is awaited.
    #[inline]
    pub fn any(&self, now: UnixMs) -> bool {
        now.0 < self.latest_ms.load(Relaxed)
    }

    /// Whether a slot is awaited.
    pub fn has(&self, slot: Slot, now: UnixMs) -> bool {
        self.until_ms.get().is_some_and(|all| now.0 < all[usize::from(slot.0)].load(Relaxed))
    }

    /// Whether a slot in which a client waits must be noted again.
    pub fn is_due(&self, slot: Slot, now: UnixMs) -> bool {
        !self.has(slot, UnixMs(now.0 + LIFETIME_MS - RENEWAL_MS))
    }

    /// Notes that a client waits in a slot.
    pub fn note(&self, slot: Slot, now: UnixMs) {
        let all = self.until_ms.get_or_init(|| (0..SLOT_COUNT).map(|_| AtomicI64::new(0)).collect());
        if let Some(until_ms) = all.get(usize::from(slot.0)) {
            until_ms.store(now.0 + LIFETIME_MS, Relaxed);
            self.latest_ms.fetch_max(now.0 + LIFETIME_MS, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_due_before_it_lapses() {
        let (awaited, slot) = (AwaitedSlots::default(), Slot(7));
        let at = |now| (awaited.any(now), awaited.has(slot, now), awaited.is_due(slot, now));
        assert_eq!(at(UnixMs(0)), (false, false, true));
        awaited.note(slot, UnixMs(0));
        assert!(!awaited.has(Slot(8), UnixMs(1)));
        assert_eq!(at(UnixMs(1)), (true, true, false));
        assert_eq!(at(UnixMs(RENEWAL_MS)), (true, true, true));
        assert_eq!(at(UnixMs(LIFETIME_MS)), (false, false, true));
    }
}
