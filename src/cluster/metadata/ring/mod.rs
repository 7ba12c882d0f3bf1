//! The ring, which says which shard should own each slot. It moves no data and does not track migrations.
//!
//! The 16384 slots form a circle. Every shard has virtual nodes, each at a *token*, which is a slot number. A token
//! owns its *arc*: the slots from itself up to the next token. A ring with shards has a token at slot 0, so no arc
//! wraps around, and `CLUSTER SLOTS` lists at most one range per token.
//!
//! A new shard's tokens are chosen based on the ring at the time when it is added (module `grow`). A ring therefore
//! depends on its history of additions, removals and assignments, not only on its set of shards. Nodes must read it
//! from the metadata (module `format`) and never recompute it.
//!
//! Invariants, checked by `tests.rs`:
//!
//! - If the ring has shards, every slot has exactly one owner, and every shard owns at least one slot.
//! - Adding a shard moves slots only to that shard.
//! - Removing a shard moves only that shard's slots (module `dissolve`).
//!
//! A shard's weight sets its relative share: twice the weight, twice the slots.

mod dissolve;
mod format;
mod grow;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::ordered::IntoTree;
use crate::types::{SLOT_COUNT, ShardId, Slot, SlotSet};

/// The default weight of a shard. It is large enough to allow smaller weights.
pub(crate) const DEFAULT_WEIGHT: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RingError {
    #[error("shard {} is already in the ring", .0.0)]
    AlreadyMember(ShardId),
    #[error("shard {} is not in the ring", .0.0)]
    NotMember(ShardId),
    #[error("the weight of a shard must be at least 1")]
    NoWeight,
    #[error("every shard owns only one slot, so none is left for a new shard")]
    Full,
    #[error("shard {} would have no slot left", .0.0)]
    LastSlot(ShardId),
    #[error("damaged ring: {0}")]
    Damaged(&'static str),
}

/// An inclusive range of slots with one owner, as `CLUSTER SLOTS` lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotRange {
    pub(crate) start: Slot,
    pub(crate) end: Slot,
    pub(crate) shard: ShardId,
}

/// An inclusive range of slots that have the same old and new owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotMove {
    pub(crate) start: Slot,
    pub(crate) end: Slot,
    /// `None` if the old ring was empty.
    pub(crate) from: Option<ShardId>,
    /// `None` if the new ring is empty.
    pub(crate) to: Option<ShardId>,
}

/// A shard's actual and ideal share of the ring.
#[derive(Clone, Copy, Debug, PartialEq)]
#[cfg(test)]
pub(crate) struct Share {
    pub(crate) shard: ShardId,
    pub(crate) slots: u16,
    pub(crate) tokens: u16,
    /// The number of slots that its weight entitles it to.
    pub(crate) target: f64,
}

#[cfg(test)]
impl Share {
    /// Returns the ratio of owned to ideal slots: 1 is exact, 1.05 is 5% too many.
    pub(crate) fn load(&self) -> f64 {
        f64::from(self.slots) / self.target
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Member {
    weight: u32,
    /// Has no effect, but is part of the stored format.
    virtual_nodes: u16,
}

/// One virtual node: owns the slots from `slot` up to the next token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Token {
    slot: u16,
    shard: ShardId,
}

type Members = BTreeMap<ShardId, Member>;

/// The number of slots per shard, as `u64` so that products with weights cannot overflow.
type Slots = BTreeMap<ShardId, u64>;

#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct Ring {
    members: Members,
    /// Ascending; the first is at slot 0.
    tokens: Vec<Token>,
    /// The owner of every slot, or empty when there are no shards.
    owners: Box<[ShardId]>,
}

impl Ring {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Creates the ring of a new cluster: shards of equal weight with one virtual node each, whose shares differ by at
    /// most one slot. Panics if there are more shards than slots.
    pub(crate) fn even(shards: &BTreeSet<ShardId>) -> Self {
        let members = shards.iter().map(|shard| (*shard, Member { weight: DEFAULT_WEIGHT, virtual_nodes: 1 }));
        let token =
            |(index, &shard)| Token { slot: narrow(index * u64::from(SLOT_COUNT) / shards.len() as u64), shard };
        Self::from_parts(members.into_map(), (0u64..).zip(shards).map(token).collect())
    }

    /// Creates the ring of a standalone server: like [`Ring::even`], but with boundaries rounded up to match its
    /// router. Panics if there are more shards than slots.
    pub(crate) fn of_standalone(shards: &BTreeSet<ShardId>) -> Self {
        let Self { members, mut tokens, .. } = Self::even(shards);
        for (index, token) in (0u64..).zip(&mut tokens) {
            token.slot = narrow((index * u64::from(SLOT_COUNT)).div_ceil(shards.len() as u64));
        }
        Self::from_parts(members, tokens)
    }

    /// Assigns slots to a shard. Each of their ranges becomes a virtual node, and adjacent arcs of the same shard are
    /// merged. Fails if the shard is not a member, or another shard would have no slot left.
    pub(crate) fn assign(&mut self, slots: &SlotSet, shard: ShardId) -> Result<(), RingError> {
        if !self.members.contains_key(&shard) {
            return Err(RingError::NotMember(shard));
        }
        let token = |(&owner, slot)| Token { slot, shard: if slots.contains(Slot(slot)) { shard } else { owner } };
        let mut tokens: Vec<Token> = self.owners.iter().zip(0..).map(token).collect();
        tokens.dedup_by_key(|token| token.shard);
        if let Some((&empty, _)) = slots_of(&self.members, &tokens).iter().find(|(_, slots)| **slots == 0) {
            return Err(RingError::LastSlot(empty));
        }
        *self = Self::from_parts(self.members.clone(), tokens);
        Ok(())
    }

    /// Returns a ring with the given owners, listed in slot order. Shards that own no slot are dropped.
    pub(crate) fn with_owners(&self, owners: impl Iterator<Item = ShardId>) -> Self {
        let mut tokens: Vec<Token> = owners.zip(0..SLOT_COUNT).map(|(shard, slot)| Token { slot, shard }).collect();
        tokens.dedup_by_key(|token| token.shard);
        let returning = Member { weight: DEFAULT_WEIGHT, virtual_nodes: 1 };
        let member = |token: &Token| (token.shard, self.members.get(&token.shard).copied().unwrap_or(returning));
        Self::from_parts(tokens.iter().map(member).into_map(), tokens)
    }

    pub(crate) fn slots_of(&self, shard: ShardId) -> SlotSet {
        arcs(&self.tokens).filter(|arc| arc.shard == shard).flat_map(|arc| arc.start..arc.end).map(Slot).collect()
    }

    pub(crate) fn owner(&self, slot: Slot) -> Option<ShardId> {
        self.owners.get(usize::from(slot.0)).copied()
    }

    /// Returns the ring's shards in ascending order.
    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.members.keys().copied()
    }

    pub(crate) fn weight(&self, shard: ShardId) -> Option<u32> {
        self.members.get(&shard).map(|member| member.weight)
    }

    /// An upper bound on the number of [`Ring::ranges`].
    #[cfg(test)]
    pub(crate) fn token_count(&self) -> usize {
        self.tokens.len()
    }

    /// Returns the slot ranges in ascending order, merging adjacent arcs of the same shard.
    #[cfg(test)]
    pub(crate) fn ranges(&self) -> Vec<SlotRange> {
        let mut ranges: Vec<SlotRange> = Vec::with_capacity(self.tokens.len());
        for arc in arcs(&self.tokens) {
            match ranges.last_mut() {
                Some(last) if last.shard == arc.shard => last.end = Slot(arc.end - 1),
                _ => ranges.push(SlotRange { start: Slot(arc.start), end: Slot(arc.end - 1), shard: arc.shard }),
            }
        }
        ranges
    }

    #[cfg(test)]
    pub(crate) fn shares(&self) -> Vec<Share> {
        let slots = slots_of(&self.members, &self.tokens);
        let total_weight = total_weight(&self.members);
        let share = |(&shard, member): (&ShardId, &Member)| Share {
            shard,
            slots: narrow(slots[&shard]),
            tokens: narrow(self.tokens.iter().filter(|token| token.shard == shard).count() as u64),
            target: f64::from(SLOT_COUNT) * f64::from(member.weight) / total_weight as f64,
        };
        self.members.iter().map(share).collect()
    }

    /// Returns the largest [`Share::load`], or 1 if the ring is empty.
    #[cfg(test)]
    pub(crate) fn max_load(&self) -> f64 {
        self.shares().iter().map(Share::load).reduce(f64::max).unwrap_or(1.0)
    }

    fn from_parts(members: Members, tokens: Vec<Token>) -> Self {
        assert!(tokens.is_empty() == members.is_empty(), "a ring has tokens if it has shards");
        assert!(tokens.first().is_none_or(|token| token.slot == 0), "the first token is at slot 0");
        assert!(tokens.is_sorted_by(|a, b| a.slot < b.slot), "tokens ascend");
        assert!(tokens.last().is_none_or(|token| token.slot < SLOT_COUNT), "tokens are slots");
        let owners = arcs(&tokens).flat_map(|arc| std::iter::repeat_n(arc.shard, usize::from(arc.len()))).collect();
        Self { members, tokens, owners }
    }
}

/// Returns the slot ranges whose owner differs between two rings, in ascending order.
pub(crate) fn moves(old: &Ring, new: &Ring) -> Vec<SlotMove> {
    let mut moves: Vec<SlotMove> = Vec::new();
    for slot in (0..SLOT_COUNT).map(Slot) {
        let (from, to) = (old.owner(slot), new.owner(slot));
        if from == to {
            continue;
        }
        match moves.last_mut() {
            Some(last) if last.end.0 + 1 == slot.0 && last.from == from && last.to == to => last.end = slot,
            _ => moves.push(SlotMove { start: slot, end: slot, from, to }),
        }
    }
    moves
}

/// The slots that one token owns, from `start` up to but excluding `end`.
#[derive(Clone, Copy, Debug)]
struct Arc {
    start: u16,
    end: u16,
    shard: ShardId,
}

impl Arc {
    fn len(&self) -> u16 {
        self.end - self.start
    }
}

fn arcs(tokens: &[Token]) -> impl Iterator<Item = Arc> + '_ {
    let ends = tokens.iter().skip(1).map(|token| token.slot).chain([SLOT_COUNT]);
    tokens.iter().zip(ends).map(|(token, end)| Arc { start: token.slot, end, shard: token.shard })
}

/// Returns the number of slots of every member, including members with none.
fn slots_of(members: &Members, tokens: &[Token]) -> Slots {
    let mut slots: Slots = members.keys().map(|&shard| (shard, 0)).into_map();
    for arc in arcs(tokens) {
        *slots.entry(arc.shard).or_default() += u64::from(arc.len());
    }
    slots
}

fn total_weight(members: &Members) -> u64 {
    members.values().map(|member| u64::from(member.weight)).sum()
}

/// Converts a count of slots or tokens, which is at most [`SLOT_COUNT`].
fn narrow(number: u64) -> u16 {
    u16::try_from(number).expect("there are no more slots, and so no more tokens, than 16384")
}
