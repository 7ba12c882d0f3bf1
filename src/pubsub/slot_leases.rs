//! Spares a node the messages of shard channels in whose slots it has no subscriber.
//!
//! A publishing node sends a peer all messages, unless it holds the peer's *slot lease*. The lease lists the slots in which
//! the peer has subscribers. Before the peer confirms a subscription in another slot, it revokes its leases. If a holder
//! does not answer, the peer waits for that lease to end. So a lease never costs a confirmed subscription a message.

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
    /// Leases of the node's previous process may last until then.
    pub unknown_until: Instant,
}

#[derive(Default)]
struct Granted {
    channel_counts: BTreeMap<Slot, usize>,
    slots: SlotBits,
    /// By holder, the ends of the leases that have all of `slots`.
    current: BTreeMap<NodeId, Instant>,
    /// The same for those that may lack one.
    outdated: BTreeMap<NodeId, Instant>,
}

impl Default for GrantedLeases {
    fn default() -> Self {
        Self { state: Mutex::default(), unknown_until: Instant::now() + SLOT_LEASE }
    }
}

impl GrantedLeases {
    /// Notes a shard channel that has got its first subscriber.
    pub(super) fn add_channel(&self, slot: Slot) {
        let Granted { channel_counts, slots, current, outdated } = &mut *self.state.lock();
        *channel_counts.entry(slot).or_default() += 1;
        if !slots.contains(slot) {
            slots.toggle(slot);
            outdated.append(current);
        }
    }

    /// Notes a shard channel that has lost its last subscriber.
    pub(super) fn remove_channel(&self, slot: Slot) {
        let mut state = self.state.lock();
        let count = state.channel_counts.get_mut(&slot).expect("the channel was added");
        *count -= 1;
        if *count == 0 {
            state.slots.toggle(slot);
        }
    }

    /// Grants a node a lease.
    pub fn grant(&self, holder: NodeId) -> SlotBits {
        let mut state = self.state.lock();
        state.current.insert(holder, Instant::now() + SLOT_LEASE);
        state.slots.clone()
    }

    /// The holders and the ends of the leases that have to be revoked.
    pub fn outdated(&self) -> BTreeMap<NodeId, Instant> {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.outdated.retain(|_, end| *end > now);
        state.outdated.clone()
    }

    /// Notes that a holder has given up the lease with this end.
    pub fn note_revoked(&self, holder: NodeId, end: Instant) {
        let outdated = &mut self.state.lock().outdated;
        if outdated.get(&holder) == Some(&end) {
            outdated.remove(&holder);
        }
    }
}

/// This node's lease of one peer's slots.
#[derive(Default)]
pub struct HeldLease(Mutex<Held>);

#[derive(Default)]
struct Held {
    /// The end of the lease that was requested last. No other is requested before.
    end: Option<Instant>,
    slots: Option<SlotBits>,
    /// A revocation may overtake the answer that grants the lease.
    is_revoked: bool,
    /// A message was sent after the end.
    is_needed: bool,
}

impl HeldLease {
    /// Is true if the peer may have a subscriber in a slot.
    pub(super) fn may_want(&self, slot: Slot, now: Instant) -> bool {
        let mut held = self.0.lock();
        held.is_needed = held.end.is_none_or(|end| end <= now);
        held.is_needed || held.is_revoked || held.slots.as_ref().is_none_or(|slots| slots.contains(slot))
    }

    /// Takes a new lease from `request` if a message has lacked one. One task alone may call this.
    pub async fn renew(&self, request: impl Future<Output = Option<SlotBits>>) {
        if self.0.lock().is_needed {
            // The peer's clock may be faster.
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
