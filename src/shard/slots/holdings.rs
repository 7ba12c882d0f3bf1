//! The slots that a shard holds, and the steps that change them.
//!
//! Only steps in the logs of the two shards decide who owns a slot: the source gives it, then the target takes it. A step whose
//! condition does not hold does nothing, on every replica alike.
//!
//! ```text
//! source   ── image, captured writes ──► Give ═══ nobody serves ═══╗              Close ─ Clear … Cleared
//! target   Expect ─ Part ─ Part …                       last Part ─ Take ──► serves ──┘
//! ```
//!
//! The driver on the source's leader keeps these rules:
//! - It sends `Take` only after its own machine has applied `Give`, and after every part was answered with `Done`.
//! - It closes a migration as taken after the answer `Taken`, and as not taken only after the answer `NotTaken`, which only `Settle`
//!   gives. A `Take` that was refused or not answered says nothing: another copy of it may still succeed.
//! - A leader that finds a migration open which it has not begun asks `Settle`.
//!
//! Nothing here depends on what the engines hold. Their files may be ahead of the entry that is replayed.

use std::collections::BTreeMap;

use crate::codec::{Decode, Encode};
use crate::types::{ShardId, Slot, SlotSet};

/// Names a migration: the term and the index of its `Expect` in the target's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct MigrationId(pub u64, pub u64);

/// A shard's claim to a slot. Of two claims the greater is the newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Claim {
    /// Grows with each hand-over of the slot; 0 for its first owner.
    pub generation: u64,
    /// The shard.
    pub owner: ShardId,
}

/// A migration, as both sides know it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Migration {
    /// Its name.
    pub id: MigrationId,
    /// Its slots.
    pub slots: SlotSet,
    /// The generation that they have once they are taken.
    pub generation: u64,
}

/// A step in a shard's log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Step {
    /// The target begins an arrival, if the slots are free. It declines an older arrival from the same source.
    Expect {
        /// The source.
        source: ShardId,
        /// The slots.
        slots: SlotSet,
        /// The generation that they will have.
        generation: u64,
    },
    /// The target accepts a part of the image or of the captured writes, if it is the next one.
    Part {
        /// The source.
        source: ShardId,
        /// The migration.
        id: MigrationId,
        /// The number of parts before it.
        number: u64,
    },
    /// The source stops serving slots, if it owns them and has no other migration to the target open.
    Give {
        /// The target.
        target: ShardId,
        /// The migration.
        migration: Migration,
    },
    /// The target begins to serve an arrival, if it has all parts.
    Take {
        /// The source.
        source: ShardId,
        /// The migration.
        id: MigrationId,
        /// The number of parts.
        parts: u64,
    },
    /// The target declines an arrival that it has not taken, and tells which of the two it has done.
    Settle {
        /// The source.
        source: ShardId,
        /// The migration.
        id: MigrationId,
    },
    /// The source ends a migration: the slots are leftover if they were taken, else it owns them again.
    Close {
        /// The target.
        target: ShardId,
        /// The migration.
        id: MigrationId,
        /// The target's answer.
        is_taken: bool,
    },
    /// The engines remove some keys of leftover slots.
    Clear {
        /// The most keys of each engine.
        limit: u32,
    },
    /// Leftover slots are free.
    Cleared {
        /// The slots.
        slots: SlotSet,
    },
    /// The shard bows to a newer claim in the metadata. It meets one only after it has lost entries of its log.
    Learn {
        /// The slots.
        slots: SlotSet,
        /// The claim to each of them.
        claim: Claim,
    },
    /// The shard expects nothing any more, if it has no slots.
    Retire,
    /// The source ends a migration that the target took and then lost from its log. It owns the slots again, except those
    /// that the target had passed on. Needs feature level 5.
    Reclaim {
        /// The target.
        target: ShardId,
        /// The migration.
        id: MigrationId,
        /// The slots that have a newer claim than the migration's. They become leftover.
        passed_on: SlotSet,
    },
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Answer {
    /// The step has taken effect.
    Done,
    /// Its condition does not hold.
    Refused,
    /// The arrival has begun.
    Expected(MigrationId),
    /// The target has taken the slots, now or before.
    Taken,
    /// The target has not taken the slots and never will.
    NotTaken,
}

/// The slots of one shard. A slot is owned, given, arriving, leftover or free.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Holdings {
    shard: ShardId,
    owned: SlotSet,
    /// By target.
    given: BTreeMap<ShardId, Migration>,
    /// By source, with the number of parts so far.
    arriving: BTreeMap<ShardId, (Migration, u64)>,
    leftover: SlotSet,
    /// By source, the last migration that was taken. A source gives nothing more to a target before it has closed that.
    taken: BTreeMap<ShardId, MigrationId>,
    /// By slot, the newest claim that the shard knows, unless that is its own first one.
    claims: BTreeMap<u16, Claim>,
    is_retired: bool,
}

impl Holdings {
    /// The holdings with which a shard begins.
    pub fn new(shard: ShardId, owned: SlotSet) -> Self {
        let (given, arriving, taken, claims) = Default::default();
        Self { shard, owned, given, arriving, leftover: SlotSet::new(), taken, claims, is_retired: false }
    }

    /// The slots for which the shard executes commands.
    pub fn owned(&self) -> &SlotSet {
        &self.owned
    }

    /// By target, the migrations that are given and not closed.
    pub fn given(&self) -> &BTreeMap<ShardId, Migration> {
        &self.given
    }

    /// The migrations that arrive, each with its source and the number of its parts so far.
    pub fn arrivals(&self) -> impl Iterator<Item = (ShardId, &Migration, u64)> {
        self.arriving.iter().map(|(source, (migration, parts))| (*source, migration, *parts))
    }

    /// The slots whose keys are to be removed.
    pub fn leftover(&self) -> &SlotSet {
        &self.leftover
    }

    /// The slots that are not owned and may have keys.
    pub fn hidden(&self) -> SlotSet {
        let mut hidden = self.leftover.clone();
        let open = self.given.values().chain(self.arriving.values().map(|(migration, _)| migration));
        open.for_each(|migration| hidden.insert_all(&migration.slots));
        hidden
    }

    /// Whether a slot is arriving.
    pub fn is_arriving(&self, slot: Slot) -> bool {
        self.arrivals().any(|(_, migration, _)| migration.slots.contains(slot))
    }

    /// Whether no slot is given, arriving or leftover.
    pub fn is_quiet(&self) -> bool {
        self.given.is_empty() && self.arriving.is_empty() && self.leftover.is_empty()
    }

    /// Whether the shard will never have a slot again.
    pub fn is_retired(&self) -> bool {
        self.is_retired
    }

    /// The newest claim to a slot that the shard knows.
    pub fn claim(&self, slot: Slot) -> Option<Claim> {
        let is_first = || self.owned.contains(slot) || self.given.values().any(|given| given.slots.contains(slot));
        self.claims.get(&slot.0).copied().or_else(|| is_first().then_some(Claim { generation: 0, owner: self.shard }))
    }

    /// The shard that got a slot from this one last, if this one does not own it. It may have passed it on.
    pub fn sent_to(&self, slot: Slot) -> Option<ShardId> {
        let given = self.given.iter().find(|(_, migration)| migration.slots.contains(slot)).map(|(target, _)| *target);
        given.or_else(|| Some(self.claims.get(&slot.0)?.owner).filter(|owner| *owner != self.shard))
    }

    /// The lowest generation that slots may have after their next hand-over.
    pub fn next_generation(&self, slots: &SlotSet) -> u64 {
        slots.iter().filter_map(|slot| self.claims.get(&slot.0)).map(|claim| claim.generation).max().unwrap_or(0) + 1
    }

    /// Takes a step. `place` is its place in the log, which no other step has.
    pub fn apply(&mut self, step: &Step, place: MigrationId) -> Answer {
        let done_if = |holds| if holds { Answer::Done } else { Answer::Refused };
        match *step {
            Step::Expect { source, ref slots, generation } => {
                self.expect(source, Migration { id: place, slots: slots.clone(), generation })
            }
            Step::Part { source, id, number } => {
                let arrival = self.arriving.get_mut(&source).filter(|(it, parts)| (it.id, *parts) == (id, number));
                done_if(arrival.map(|(_, parts)| *parts += 1).is_some())
            }
            Step::Give { target, ref migration } => done_if(self.give(target, migration)),
            Step::Take { source, id, parts } => self.take(source, id, parts),
            Step::Settle { source, id } => {
                if self.arriving.get(&source).is_some_and(|(migration, _)| migration.id == id) {
                    self.decline(source);
                }
                if self.taken.get(&source) == Some(&id) { Answer::Taken } else { Answer::NotTaken }
            }
            Step::Close { target, id, is_taken: true } => done_if(self.close(target, id, &SlotSet::all())),
            Step::Close { target, id, is_taken: false } => done_if(self.close(target, id, &SlotSet::new())),
            Step::Reclaim { target, id, ref passed_on } => done_if(self.close(target, id, passed_on)),
            Step::Clear { .. } => Answer::Done,
            Step::Cleared { ref slots } => {
                done_if(slots.is_subset(&self.leftover).then(|| self.leftover.remove_all(slots)).is_some())
            }
            Step::Learn { ref slots, claim } => {
                slots.iter().for_each(|slot| self.learn(slot, claim));
                Answer::Done
            }
            Step::Retire => {
                self.is_retired |= self.owned.is_empty() && self.given.is_empty() && self.arriving.is_empty();
                done_if(self.is_retired)
            }
        }
    }

    /// Declines all arrivals. The target may do that at any time.
    pub fn decline_all(&mut self) {
        while let Some(&source) = self.arriving.keys().next() {
            self.decline(source);
        }
    }

    /// Whether [`Step::Learn`] would change something for a slot.
    pub fn is_news(&self, slot: Slot, claim: Claim) -> bool {
        let is_free = || {
            let is_given = self.given.values().any(|migration| migration.slots.contains(slot));
            !self.is_retired && !is_given && !self.is_arriving(slot) && !self.leftover.contains(slot)
        };
        (self.owned.contains(slot) || (claim.owner == self.shard && is_free())) && self.claim(slot) < Some(claim)
    }

    fn expect(&mut self, source: ShardId, migration: Migration) -> Answer {
        self.decline(source);
        let is_free = migration.slots.is_disjoint(&self.owned) && migration.slots.is_disjoint(&self.hidden());
        if self.is_retired || !is_free {
            return Answer::Refused;
        }
        let id = migration.id;
        self.arriving.insert(source, (migration, 0));
        Answer::Expected(id)
    }

    fn decline(&mut self, source: ShardId) {
        if let Some((migration, _)) = self.arriving.remove(&source) {
            self.leftover.insert_all(&migration.slots);
        }
    }

    fn give(&mut self, target: ShardId, migration: &Migration) -> bool {
        let may_give = migration.slots.is_subset(&self.owned)
            && !self.given.contains_key(&target)
            && migration.generation >= self.next_generation(&migration.slots);
        if may_give {
            self.owned.remove_all(&migration.slots);
            self.given.insert(target, migration.clone());
        }
        may_give
    }

    fn take(&mut self, source: ShardId, id: MigrationId, parts: u64) -> Answer {
        if self.arriving.get(&source).is_some_and(|(migration, has)| (migration.id, *has) == (id, parts))
            && let Some((migration, _)) = self.arriving.remove(&source)
        {
            self.owned.insert_all(&migration.slots);
            self.note(&migration.slots, Claim { generation: migration.generation, owner: self.shard });
            self.taken.insert(source, id);
        }
        if self.taken.get(&source) == Some(&id) { Answer::Taken } else { Answer::Refused }
    }

    /// Ends a migration. Its slots in `gone` become leftover, and the others are owned again.
    fn close(&mut self, target: ShardId, id: MigrationId, gone: &SlotSet) -> bool {
        let is_open = self.given.get(&target).is_some_and(|migration| migration.id == id);
        let Some(Migration { slots, generation, .. }) = is_open.then(|| self.given.remove(&target)).flatten() else {
            return false;
        };
        let (gone, kept) = (slots.intersection(gone), slots.difference(gone));
        self.leftover.insert_all(&gone);
        self.note(&gone, Claim { generation, owner: target });
        // A target that has lost its log may have claimed them before. The keys are here.
        self.owned.insert_all(&kept);
        self.note(&kept, Claim { generation: generation + 1, owner: self.shard });
        true
    }

    fn learn(&mut self, slot: Slot, claim: Claim) {
        if !self.is_news(slot, claim) {
            return;
        }
        if claim.owner == self.shard {
            self.owned.insert(slot);
        } else {
            self.owned.remove(slot);
            self.leftover.insert(slot);
        }
        self.claims.insert(slot.0, claim);
    }

    fn note(&mut self, slots: &SlotSet, claim: Claim) {
        self.claims.extend(slots.iter().map(|slot| (slot.0, claim)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: ShardId = ShardId(2);
    const ID: MigrationId = MigrationId(1, 1);

    fn slots(first: u16, last: u16) -> SlotSet {
        SlotSet::range(Slot(first), Slot(last))
    }

    /// Shard 3, which has given its ten slots away in generation 2.
    fn after_give() -> Holdings {
        let mut source = Holdings::new(ShardId(3), slots(0, 9));
        let migration = Migration { id: ID, slots: slots(0, 9), generation: 2 };
        assert_eq!(source.apply(&Step::Give { target: TARGET, migration }, ID), Answer::Done);
        source
    }

    #[test]
    fn slots_that_were_passed_on_are_not_reclaimed() {
        let mut source = after_give();
        let reclaim = Step::Reclaim { target: TARGET, id: ID, passed_on: slots(0, 3) };
        assert_eq!(source.apply(&reclaim, ID), Answer::Done);
        assert_eq!((source.owned(), source.leftover()), (&slots(4, 9), &slots(0, 3)));
        assert_eq!(source.apply(&reclaim, ID), Answer::Refused, "the migration is closed");
    }

    #[test]
    fn a_slot_that_is_taken_back_loses_to_the_next_hand_over() {
        let mut source = after_give();
        source.apply(&Step::Close { target: TARGET, id: ID, is_taken: false }, ID);
        assert!(source.is_news(Slot(0), Claim { generation: 4, owner: ShardId(1) }));
        assert!(!source.is_news(Slot(0), Claim { generation: 2, owner: TARGET }));
    }

    #[test]
    fn the_encoding_of_steps_is_stable() {
        let encode = |step| crate::codec::encode(&step).unwrap();
        assert_eq!(encode(Step::Retire), [1, 9]);
        assert_eq!(encode(Step::Reclaim { target: TARGET, id: ID, passed_on: slots(0, 3) }), [1, 10, 2, 1, 1, 1, 0, 3]);
    }
}
