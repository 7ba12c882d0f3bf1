//! Avoids sending a node the messages of shard channels in whose slots it has no subscriber.
//!
//! A publishing node sends a peer all messages, unless it holds the peer's *slot lease*. The lease lists the slots in
//! which the peer has subscribers. Before the peer confirms a subscription in another slot, it revokes its leases. If a
//! holder does not respond, the peer waits for that lease to expire. So a lease never makes a confirmed subscription
//! miss a message.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::codec::{Decode, Encode};
use crate::limits::SLOT_LEASE;
use crate::types::{NodeId, Slot};

/// One bit for each slot. Missing bytes at the end are zero.
#[derive(Clone, Default, Encode, Decode)]
pub struct SlotBits(Vec<u8>);

impl SlotBits {
    fn contains(&self, slot: Slot) -> bool {
        self.0.get(usize::from(slot.0 / 8)).is_some_and(|byte| byte & (1 << (slot.0 % 8)) != 0)
    }

    fn toggle(&mut self, slot: Slot) {
        let at = usize::from(slot.0 / 8);
        self.0.resize(self.0.len().max(at + 1), 0);
        self.0[at] ^= 1 << (slot.0 % 8);
    }
}

/// The slots of this node's shard channels, and the leases that it has granted.
pub struct GrantedLeases {
    state: Mutex<Granted>,
    /// Leases granted by the node's previous process may be valid until this time.
    pub unknown_until: Instant,
}

#[derive(Default)]
struct Granted {
    channel_counts: BTreeMap<Slot, usize>,
    slots: SlotBits,
    /// By holder, the expiry of each lease that includes all of `slots`.
    current: BTreeMap<NodeId, Instant>,
    /// By holder, the expiry of each lease that may lack one of `slots`.
    outdated: BTreeMap<NodeId, Instant>,
}

impl Default for GrantedLeases {
    fn default() -> Self {
        Self { state: Mutex::default(), unknown_until: Instant::now() + SLOT_LEASE }
    }
}

impl GrantedLeases {
    /// Records that a shard channel has got its first subscriber.
    pub(super) fn add_channel(&self, slot: Slot) {
        let Granted { channel_counts, slots, current, outdated } = &mut *self.state.lock();
        *channel_counts.entry(slot).or_default() += 1;
        if !slots.contains(slot) {
            slots.toggle(slot);
            outdated.append(current);
        }
    }

    /// Records that a shard channel has lost its last subscriber.
    pub(super) fn remove_channel(&self, slot: Slot) {
        let mut state = self.state.lock();
        let count = state.channel_counts.get_mut(&slot).expect("the channel was added");
        *count -= 1;
        if *count == 0 {
            state.slots.toggle(slot);
        }
    }

    /// Grants a node a lease, and returns its slots.
    pub fn grant(&self, holder: NodeId) -> SlotBits {
        let mut state = self.state.lock();
        state.current.insert(holder, Instant::now() + SLOT_LEASE);
        state.slots.clone()
    }

    /// Returns the holder and expiry of each lease that must be revoked.
    pub fn outdated(&self) -> BTreeMap<NodeId, Instant> {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.outdated.retain(|_, end| *end > now);
        state.outdated.clone()
    }

    /// Records that a holder has released the lease that expires at `end`.
    pub fn note_revoked(&self, holder: NodeId, end: Instant) {
        let outdated = &mut self.state.lock().outdated;
        if outdated.get(&holder) == Some(&end) {
            outdated.remove(&holder);
        }
    }
}

/// This node's lease on one peer's slots.
#[derive(Default)]
pub struct HeldLease(Mutex<Held>);

#[derive(Default)]
struct Held {
    /// The expiry of the last requested lease. No new lease is requested before then.
    end: Option<Instant>,
    slots: Option<SlotBits>,
    /// A revocation may overtake the response that grants the lease.
    is_revoked: bool,
    /// A message was published while there was no unexpired lease.
    is_needed: bool,
}

impl HeldLease {
    /// Returns whether the peer may have a subscriber in a slot.
    pub(super) fn may_want(&self, slot: Slot, now: Instant) -> bool {
        let mut held = self.0.lock();
        held.is_needed = held.end.is_none_or(|end| end <= now);
        held.is_needed || held.is_revoked || held.slots.as_ref().is_none_or(|slots| slots.contains(slot))
    }

    /// Gets a new lease from `request` if a message has needed one. Only one task may call this.
    pub async fn renew(&self, request: impl Future<Output = Option<SlotBits>>) {
        if self.0.lock().is_needed {
            // End the lease early, because the peer's clock may run faster.
            *self.0.lock() = Held { end: Some(Instant::now() + SLOT_LEASE * 9 / 10), ..Held::default() };
            let slots = request.await;
            self.0.lock().slots = slots;
        }
    }

    /// Releases the lease, including one that is still in flight.
    pub fn revoke(&self) {
        self.0.lock().is_revoked = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_lease_counts_until_its_end_unless_a_revocation_overtakes_it() {
        for is_overtaken in [false, true] {
            let (granted, held, now) = (GrantedLeases::default(), HeldLease::default(), Instant::now());
            [7, 7, 8].into_iter().for_each(|slot| granted.add_channel(Slot(slot)));
            [7, 8].into_iter().for_each(|slot| granted.remove_channel(Slot(slot)));
            assert!(held.may_want(Slot(8), now));
            let request = async {
                if is_overtaken {
                    held.revoke();
                }
                Some(granted.grant(NodeId(1)))
            };
            held.renew(request).await;
            assert!(held.may_want(Slot(7), now));
            assert_eq!(held.may_want(Slot(8), now), is_overtaken);
            assert!(held.may_want(Slot(8), Instant::now() + SLOT_LEASE));
        }
    }
}
