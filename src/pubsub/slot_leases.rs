//! Sends a channel's messages only to the nodes that may have a subscriber in the channel's slot. A pattern counts for
//! all slots.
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
use crate::types::{NodeId, SLOT_COUNT, Slot};

/// One bit for each slot. Missing bytes at the end are zero.
#[derive(Clone, Default, Encode, Decode)]
pub(crate) struct SlotBits(Vec<u8>);

impl SlotBits {
    pub(super) fn contains(&self, slot: Slot) -> bool {
        self.0.get(usize::from(slot.0 / 8)).is_some_and(|byte| byte & (1 << (slot.0 % 8)) != 0)
    }

    fn all() -> Self {
        Self(vec![u8::MAX; usize::from(SLOT_COUNT / 8)])
    }

    fn toggle(&mut self, slot: Slot) {
        let at = usize::from(slot.0 / 8);
        self.0.resize(self.0.len().max(at + 1), 0);
        self.0[at] ^= 1 << (slot.0 % 8);
    }
}

/// The slots of this node's channels, and the leases that it has granted.
pub(crate) struct GrantedLeases {
    state: Mutex<Granted>,
    /// Leases granted by the node's previous process may be valid until this time.
    pub(crate) unknown_until: Instant,
}

#[derive(Default)]
struct Granted {
    channel_counts: BTreeMap<Slot, usize>,
    slots: SlotBits,
    patterns: usize,
    /// Whether the peers are known, so that `outdated` lists those that may hold a lease from the previous process.
    knows_holders: bool,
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
    /// Records that a channel has got its first subscriber.
    pub(super) fn add_channel(&self, slot: Slot) {
        let Granted { channel_counts, slots, patterns, current, outdated, .. } = &mut *self.state.lock();
        *channel_counts.entry(slot).or_default() += 1;
        if !slots.contains(slot) {
            slots.toggle(slot);
            if *patterns == 0 {
                outdated.append(current);
            }
        }
    }

    pub(super) fn set_patterns(&self, count: usize) {
        let Granted { patterns, current, outdated, .. } = &mut *self.state.lock();
        if std::mem::replace(patterns, count) == 0 && count > 0 {
            outdated.append(current);
        }
    }

    /// Records new peers, which may hold leases from the node's previous process.
    pub(super) fn add_peers(&self, peers: impl Iterator<Item = NodeId>) {
        let mut state = self.state.lock();
        state.knows_holders = true;
        for peer in peers {
            state.outdated.entry(peer).or_insert(self.unknown_until);
        }
    }

    /// While the peers are not known yet, returns the time until which they may hold leases from the previous process.
    pub(crate) fn unknown_holders_until(&self) -> Option<Instant> {
        (!self.state.lock().knows_holders).then_some(self.unknown_until)
    }

    /// Records that a channel has lost its last subscriber.
    pub(super) fn remove_channel(&self, slot: Slot) {
        let mut state = self.state.lock();
        let count = state.channel_counts.get_mut(&slot).expect("the channel was added");
        *count -= 1;
        if *count == 0 {
            state.slots.toggle(slot);
        }
    }

    pub(crate) fn grant(&self, holder: NodeId) -> SlotBits {
        let mut state = self.state.lock();
        state.current.insert(holder, Instant::now() + SLOT_LEASE);
        if state.patterns > 0 { SlotBits::all() } else { state.slots.clone() }
    }

    pub(super) fn note_returned(&self, holder: NodeId) {
        let mut state = self.state.lock();
        state.current.remove(&holder);
        state.outdated.remove(&holder);
    }

    /// Returns the holder and expiry of each lease that must be revoked.
    pub(crate) fn outdated(&self) -> BTreeMap<NodeId, Instant> {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.outdated.retain(|_, end| *end > now);
        state.outdated.clone()
    }

    /// Records that a holder has released the lease that expires at `end`.
    pub(crate) fn note_revoked(&self, holder: NodeId, end: Instant) {
        let outdated = &mut self.state.lock().outdated;
        if outdated.get(&holder) == Some(&end) {
            outdated.remove(&holder);
        }
    }
}

/// This node's lease on one peer's slots.
#[derive(Default)]
pub(crate) struct HeldLease(Mutex<Held>);

#[derive(Default)]
struct Held {
    /// The expiry of the last requested lease. No new lease is requested before then.
    end: Option<Instant>,
    /// A lease that has arrived, and has not taken effect yet.
    granted: Option<SlotBits>,
    slots: Option<SlotBits>,
    /// The last requested lease is revoked. This can happen before the response that grants it has arrived.
    is_revoked: bool,
    /// A message was published while there was no unexpired lease.
    is_needed: bool,
    /// The node is stopping, and requests no further lease.
    is_retired: bool,
}

impl HeldLease {
    pub(super) fn may_want(&self, slot: Slot, now: Instant) -> bool {
        let mut held = self.0.lock();
        held.is_needed = held.end.is_none_or(|end| end <= now);
        held.is_needed || held.is_revoked || held.slots.as_ref().is_none_or(|slots| slots.contains(slot))
    }

    /// Gets a new lease from `request` if a message was published while there was no unexpired lease. Only one task may
    /// call this.
    pub(crate) async fn renew(&self, request: impl Future<Output = Option<SlotBits>>) {
        {
            let mut held = self.0.lock();
            if !held.is_needed || held.is_retired {
                return;
            }
            // End the lease early, because the peer's clock may run faster.
            *held = Held { end: Some(Instant::now() + SLOT_LEASE * 9 / 10), ..Held::default() };
        }
        let slots = request.await;
        self.0.lock().granted = slots;
    }

    /// Puts a lease that has just arrived into effect, unless it is revoked or has expired. Returns its slots.
    pub(super) fn take_effect(&self) -> Option<SlotBits> {
        let mut held = self.0.lock();
        let slots = held.granted.take().filter(|_| !held.is_revoked && held.end > Some(Instant::now()))?;
        Some(held.slots.insert(slots).clone())
    }

    /// Releases the lease, including one that is still in flight.
    pub(crate) fn revoke(&self) {
        self.0.lock().is_revoked = true;
    }

    pub(super) fn retire(&self) {
        let mut held = self.0.lock();
        (held.is_revoked, held.is_retired) = (true, true);
    }

    /// Releases the lease unless it includes `slot`. With `None`, the lease is kept only if it includes all slots.
    pub(super) fn revoke_unless_it_has(&self, slot: Option<Slot>) {
        let mut held = self.0.lock();
        let has = |slots: &SlotBits| slot.map_or_else(|| slots.0 == SlotBits::all().0, |slot| slots.contains(slot));
        held.is_revoked |= !held.slots.as_ref().is_some_and(has);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_pattern_outdates_leases_and_claims_all_slots() {
        let granted = GrantedLeases::default();
        assert!(!granted.grant(NodeId(1)).contains(Slot(SLOT_COUNT - 1)));
        granted.set_patterns(1);
        assert!(granted.grant(NodeId(2)).contains(Slot(SLOT_COUNT - 1)));
        granted.add_channel(Slot(7));
        granted.set_patterns(0);
        assert_eq!(Vec::from_iter(granted.outdated().into_keys()), [NodeId(1)]);
        let slots = granted.grant(NodeId(2));
        assert!(slots.contains(Slot(7)) && !slots.contains(Slot(8)));
    }

    #[tokio::test]
    async fn a_subscriber_outside_a_lease_ends_it() {
        for (subscribed, ends) in [(Some(Slot(7)), false), (Some(Slot(9)), true), (None, true)] {
            let (granted, held) = (GrantedLeases::default(), HeldLease::default());
            granted.add_channel(Slot(7));
            assert!(held.may_want(Slot(8), Instant::now()));
            held.renew(async { Some(granted.grant(NodeId(1))) }).await;
            held.take_effect();
            held.revoke_unless_it_has(subscribed);
            assert_eq!(held.may_want(Slot(8), Instant::now()), ends);
        }
    }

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
            assert_eq!(held.take_effect().is_none(), is_overtaken);
            assert!(held.may_want(Slot(7), now));
            assert_eq!(held.may_want(Slot(8), now), is_overtaken);
            assert!(held.may_want(Slot(8), Instant::now() + SLOT_LEASE));
        }
    }
}
