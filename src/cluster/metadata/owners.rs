//! The owners of the slots, according to the metadata.
//!
//! The shards' logs decide who owns a slot. Each shard's leader writes its claims into the metadata afterwards, and the newest claim to
//! a slot wins. So shards never compete for a value, and a claim that comes late does no harm.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ring::{Ring, SlotRange};
use crate::shard::Claim;
use crate::types::{SLOT_COUNT, ShardId, Slot, SlotSet};

/// A shard's claims in the metadata: ranges of slots as first slot, last slot and generation.
pub type Claims = Vec<(u16, u16, u64)>;

/// The ranges of some claims of one shard, whose slots ascend.
pub fn claims_of(claims: impl Iterator<Item = (Slot, Claim)>) -> Claims {
    let mut ranges = Claims::new();
    for (Slot(slot), claim) in claims {
        match ranges.last_mut() {
            Some((_, last, generation)) if *last + 1 == slot && *generation == claim.generation => *last = slot,
            _ => ranges.push((slot, slot, claim.generation)),
        }
    }
    ranges
}

/// By slot, the newest claim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owners(Arc<[Claim]>);

impl Owners {
    /// The owners after some claims, in a cluster that began with a ring.
    pub fn new(first: &Ring, claims: &BTreeMap<ShardId, Claims>) -> Self {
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

    /// The newest claim to a slot; none before the cluster was created.
    pub fn claim(&self, slot: Slot) -> Option<Claim> {
        self.0.get(usize::from(slot.0)).copied()
    }

    /// The owner of a slot; none before the cluster was created.
    pub fn of(&self, slot: Slot) -> Option<ShardId> {
        self.claim(slot).map(|claim| claim.owner)
    }

    /// Every slot with its newest claim, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (Slot, Claim)> + '_ {
        self.0.iter().zip(0..).map(|(claim, slot)| (Slot(slot), *claim))
    }

    /// The slots of a shard.
    pub fn slots_of(&self, shard: ShardId) -> SlotSet {
        self.iter().filter(|(_, claim)| claim.owner == shard).map(|(slot, _)| slot).collect()
    }

    /// The slots that a ring wants with another shard.
    pub fn misplaced(&self, ring: &Ring) -> SlotSet {
        self.iter().filter(|(slot, claim)| ring.owner(*slot) != Some(claim.owner)).map(|(slot, _)| slot).collect()
    }

    /// The runs of slots that have one owner, in ascending order.
    pub fn ranges(&self) -> Vec<SlotRange> {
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
