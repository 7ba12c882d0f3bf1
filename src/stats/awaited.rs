//! The keys on which a client of any node has recently blocked together with keys in other slots.
//!
//! Such a client pops only after a push is applied, so a pipeline pauses after the push to let it go first. The table
//! affects only ordering: a stale or colliding entry costs a round trip, and a missing one lets the pipeline overtake.

use std::sync::OnceLock;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use crate::codec::{Decode, Encode};
use crate::types::UnixMs;
use crate::types::slot::crc16;

const LIFETIME_MS: i64 = 12_000;
/// An entry is renewed once it is this old. The remaining lifetime is longer than one long poll at the key's leader.
const RENEWAL_MS: i64 = 4_000;

/// Identifies a key in any database. Sent over the bus.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct KeyHash(u16);

impl KeyHash {
    pub(crate) fn of(key: &[u8]) -> Self {
        Self(crc16(key))
    }
}

#[derive(Default)]
pub(crate) struct AwaitedKeys {
    latest_ms: AtomicI64,
    until_ms: OnceLock<Box<[AtomicI64]>>,
    /// The keys that are about to be announced to the other nodes.
    pub(crate) unsent: Mutex<Vec<KeyHash>>,
}

impl AwaitedKeys {
    #[inline]
    pub(crate) fn any(&self, now: UnixMs) -> bool {
        now.0 < self.latest_ms.load(Relaxed)
    }

    pub(crate) fn has(&self, key: KeyHash, now: UnixMs) -> bool {
        self.until_ms.get().is_some_and(|all| now.0 < all[usize::from(key.0)].load(Relaxed))
    }

    /// Returns whether an awaited key's entry must be renewed.
    pub(crate) fn is_due(&self, key: KeyHash, now: UnixMs) -> bool {
        !self.has(key, UnixMs(now.0 + LIFETIME_MS - RENEWAL_MS))
    }

    pub(crate) fn note(&self, key: KeyHash, now: UnixMs) {
        let all = self.until_ms.get_or_init(|| (0..=u16::MAX).map(|_| AtomicI64::new(0)).collect());
        all[usize::from(key.0)].store(now.0 + LIFETIME_MS, Relaxed);
        self.latest_ms.fetch_max(now.0 + LIFETIME_MS, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_due_before_it_lapses() {
        let (awaited, key) = (AwaitedKeys::default(), KeyHash(7));
        let at = |now| (awaited.any(now), awaited.has(key, now), awaited.is_due(key, now));
        assert_eq!(at(UnixMs(0)), (false, false, true));
        awaited.note(key, UnixMs(0));
        assert!(!awaited.has(KeyHash(8), UnixMs(1)));
        assert_eq!(at(UnixMs(1)), (true, true, false));
        assert_eq!(at(UnixMs(RENEWAL_MS)), (true, true, true));
        assert_eq!(at(UnixMs(LIFETIME_MS)), (false, false, true));
    }
}
