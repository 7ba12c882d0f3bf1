//! Slot ownership according to the metadata.
//!
//! The shards' logs decide which shard owns a slot. Each shard's leader then writes its claims to the metadata, and the
//! claim with the highest generation wins. So shards never compete for a metadata value, and a late claim is harmless.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ring::{Ring, SlotRange};
use crate::shard::Claim;
use crate::types::{SLOT_COUNT, ShardId, Slot, SlotSet};

/// A shard's claims in the metadata, as `(first slot, last slot, generation)` ranges.
pub(crate) type Claims = Vec<(u16, u16, u64)>;

/// Merges one shard's claims into ranges. The slots must be in ascending order.
pub(crate) fn claims_of(claims: impl Iterator<Item = (Slot, Claim)>) -> Claims {
    let mut ranges = Claims::new();
    for (Slot(slot), claim) in claims {
        match ranges.last_mut() {
            Some((_, last, generation)) if *last + 1 == slot && *generation == claim.generation => *last = slot,
            _ => ranges.push((slot, slot, claim.generation)),
        }
    }
    ranges
}

/// The newest claim for each slot, indexed by slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Owners(Arc<[Claim]>);

impl Owners {
    /// Computes the owners from the cluster's first ring and the claims made since.
    pub(crate) fn new(first: &Ring, claims: &BTreeMap<ShardId, Claims>) -> Self {
        let first = (0..SLOT_COUNT).map_while(|slot| first.owner(Slot(slot)));
        let mut newest: Vec<Claim> = first.map(|owner| Claim { generation: 0, owner }).collect();
        for (&owner, claims) in claims {
            for &(first, last, generation) in claims {
                let known = newest.get_mut(usize::from(first)..=usize::from(last)).unwrap_or_default();
                known.iter_mut().for_each(|known| *known = Claim { generation, owner }.max(*known));
            }
        }
        Self(newest.into())
    }

    /// Returns the newest claim to a slot, or `None` before the cluster is created.
    pub(crate) fn claim(&self, slot: Slot) -> Option<Claim> {
        self.0.get(usize::from(slot.0)).copied()
    }

    /// Returns the owner of a slot, or `None` before the cluster is created.
    pub(crate) fn of(&self, slot: Slot) -> Option<ShardId> {
        self.claim(slot).map(|claim| claim.owner)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Slot, Claim)> + '_ {
        self.0.iter().zip(0..).map(|(claim, slot)| (Slot(slot), *claim))
    }

    pub(crate) fn slots_of(&self, shard: ShardId) -> SlotSet {
        self.iter().filter(|(_, claim)| claim.owner == shard).map(|(slot, _)| slot).collect()
    }

    /// Returns the slots that `ring` assigns to a shard other than their owner.
    pub(crate) fn misplaced(&self, ring: &Ring) -> SlotSet {
        self.iter().filter(|(slot, claim)| ring.owner(*slot) != Some(claim.owner)).map(|(slot, _)| slot).collect()
    }

    /// Returns the ranges of consecutive slots with the same owner, in ascending order.
    pub(crate) fn ranges(&self) -> Vec<SlotRange> {
        let mut ranges: Vec<SlotRange> = Vec::new();
        for (slot, Claim { owner, .. }) in self.iter() {
            match ranges.last_mut() {
                Some(last) if last.shard == owner => last.end = slot,
                _ => ranges.push(SlotRange { start: slot, end: slot, shard: owner }),
            }
        }
        ranges
    }
}
