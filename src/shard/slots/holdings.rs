//! The slots that a shard holds, and the steps that change them.
//!
//! Only steps in the two shards' logs determine who owns a slot: the source gives it, and then the target takes it. A
//! step whose precondition fails is a no-op on every replica.
//!
//! ```text
//! source   ── image, captured writes ──► Give ═════ no owner ══════╗              Close ─ Clear … Cleared
//! target   Expect ─ Part ─ Part …                       last Part ─ Take ──► serves ──┘
//! ```
//!
//! The source's leader drives the migration, and follows these rules:
//! - It sends `Take` only after its own state machine has applied `Give`, and every part was answered with `Done`.
//! - It closes a migration as taken after the answer `Taken`, and as not taken only after `NotTaken`, which only
//!   `Settle` returns. A refused or unanswered `Take` proves nothing, because a duplicate of it may still succeed. If
//!   the target is retired, the claims in the metadata give the answer instead.
//! - If it finds an open migration that it did not start, it sends `Settle`.
//!
//! Nothing here depends on the engines' contents, because their files may be ahead of the entry being replayed.

use std::collections::BTreeMap;

use crate::codec::{Decode, Encode};
use crate::types::{ShardId, Slot, SlotSet};

/// Identifies a migration by the term and index of its `Expect` in the target's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub(crate) struct MigrationId(pub u64, pub u64);

/// A shard's claim to a slot. The greater of two claims is the newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub(crate) struct Claim {
    /// Starts at 0, and increases each time the slot is handed over or taken back.
    pub(crate) generation: u64,
    pub(crate) owner: ShardId,
}

/// The description of a migration that source and target share.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) struct Migration {
    pub(crate) id: MigrationId,
    pub(crate) slots: SlotSet,
    /// The slots' generation once they are taken.
    pub(crate) generation: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) enum Step {
    /// The target aborts any incoming migration from the same source, and then starts this one if the slots are free.
    Expect {
        source: ShardId,
        slots: SlotSet,
        /// The slots' generation once they are taken.
        generation: u64,
    },
    /// The target accepts a part of the image or of the captured writes, if it is the next in sequence.
    Part {
        source: ShardId,
        id: MigrationId,
        /// The number of earlier parts.
        number: u64,
    },
    /// The source stops serving the slots, if it owns them, the migration's generation is newer than theirs, and it has
    /// no other open migration to the target.
    Give { target: ShardId, migration: Migration },
    /// The target starts serving the slots, if it has received all parts.
    Take { source: ShardId, id: MigrationId, parts: u64 },
    /// The target aborts the migration unless it has already taken the slots, and answers `Taken` or `NotTaken`.
    Settle { source: ShardId, id: MigrationId },
    /// The source ends a migration. If the slots were taken, they become leftover; otherwise it owns them again.
    Close {
        target: ShardId,
        id: MigrationId,
        /// Whether the target took the slots.
        is_taken: bool,
    },
    /// The engines delete some keys of leftover slots.
    Clear {
        /// Maximum number of keys to delete per engine.
        limit: u32,
    },
    /// Deletes any remaining keys of leftover slots, and marks the slots as free.
    Cleared { slots: SlotSet },
    /// The shard adopts a newer claim from the metadata. Needed only after this or another shard has lost log entries.
    Learn { slots: SlotSet, claim: Claim },
    /// The shard permanently stops accepting migrations, if it has no slots.
    Retire,
    /// Since level 5: the source ends a migration that the target took and then lost from its log. The source owns the
    /// slots again, except those that the target had passed on.
    Reclaim {
        target: ShardId,
        id: MigrationId,
        /// The slots that have a newer claim than the migration's. They become leftover.
        passed_on: SlotSet,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) enum Answer {
    Done,
    Refused,
    /// The incoming migration has started, with this ID.
    Expected(MigrationId),
    /// The target has taken the slots, now or earlier.
    Taken,
    /// The target has not taken the slots and never will.
    NotTaken,
}

/// The slots of one shard. Each slot is owned, given, arriving, leftover (its keys await deletion) or free.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) struct Holdings {
    shard: ShardId,
    owned: SlotSet,
    /// Keyed by target.
    given: BTreeMap<ShardId, Migration>,
    /// Keyed by source, with the number of parts received.
    arriving: BTreeMap<ShardId, (Migration, u64)>,
    leftover: SlotSet,
    /// For each source, the last migration that was taken. One is enough, because a source gives nothing more to a
    /// target until it has closed that migration.
    taken: BTreeMap<ShardId, MigrationId>,
    /// For each slot, the newest claim known to this shard, except for its own initial claims.
    claims: BTreeMap<u16, Claim>,
    is_retired: bool,
}

impl Holdings {
    pub(crate) fn new(shard: ShardId, owned: SlotSet) -> Self {
        let (given, arriving, taken, claims) = Default::default();
        Self { shard, owned, given, arriving, leftover: SlotSet::new(), taken, claims, is_retired: false }
    }

    /// Returns the slots for which the shard executes commands.
    pub(crate) fn owned(&self) -> &SlotSet {
        &self.owned
    }

    /// Returns the migrations that are given but not closed, by target.
    pub(crate) fn given(&self) -> &BTreeMap<ShardId, Migration> {
        &self.given
    }

    /// Returns each incoming migration with its source and the number of parts received.
    pub(crate) fn arrivals(&self) -> impl Iterator<Item = (ShardId, &Migration, u64)> {
        self.arriving.iter().map(|(source, (migration, parts))| (*source, migration, *parts))
    }

    pub(crate) fn leftover(&self) -> &SlotSet {
        &self.leftover
    }

    /// Returns the slots that are not owned but may still have keys.
    pub(crate) fn hidden(&self) -> SlotSet {
        let mut hidden = self.leftover.clone();
        let open = self.given.values().chain(self.arriving.values().map(|(migration, _)| migration));
        open.for_each(|migration| hidden.insert_all(&migration.slots));
        hidden
    }

    pub(crate) fn is_arriving(&self, slot: Slot) -> bool {
        self.arrivals().any(|(_, migration, _)| migration.slots.contains(slot))
    }

    /// Returns whether the shard will never own a slot again.
    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired
    }

    /// Returns the newest claim to a slot that this shard knows.
    pub(crate) fn claim(&self, slot: Slot) -> Option<Claim> {
        let is_first = || self.owned.contains(slot) || self.given.values().any(|given| given.slots.contains(slot));
        self.claims.get(&slot.0).copied().or_else(|| is_first().then_some(Claim { generation: 0, owner: self.shard }))
    }

    /// Returns the shard to which a slot last went, if this shard does not own it. It may have been passed on since.
    pub(crate) fn sent_to(&self, slot: Slot) -> Option<ShardId> {
        let given = self.given.iter().find(|(_, migration)| migration.slots.contains(slot)).map(|(target, _)| *target);
        given.or_else(|| Some(self.claims.get(&slot.0)?.owner).filter(|owner| *owner != self.shard))
    }

    /// Returns the lowest generation that `slots` may have after their next hand-over.
    pub(crate) fn next_generation(&self, slots: &SlotSet) -> u64 {
        slots.iter().filter_map(|slot| self.claims.get(&slot.0)).map(|claim| claim.generation).max().unwrap_or(0) + 1
    }

    /// Applies a step. `place` is its position in the log, which is unique to it.
    pub(crate) fn apply(&mut self, step: &Step, place: MigrationId) -> Answer {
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

    /// Aborts all incoming migrations, which a target may do at any time.
    pub(crate) fn decline_all(&mut self) {
        while let Some(&source) = self.arriving.keys().next() {
            self.decline(source);
        }
    }

    /// Returns whether [`Step::Learn`] with `claim` would change anything for a slot.
    pub(crate) fn is_news(&self, slot: Slot, claim: Claim) -> bool {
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

    /// Ends a migration. Its slots in `gone` become leftover, and the rest are owned again.
    fn close(&mut self, target: ShardId, id: MigrationId, gone: &SlotSet) -> bool {
        let is_open = self.given.get(&target).is_some_and(|migration| migration.id == id);
        let Some(Migration { slots, generation, .. }) = is_open.then(|| self.given.remove(&target)).flatten() else {
            return false;
        };
        let (gone, kept) = (slots.intersection(gone), slots.difference(gone));
        self.leftover.insert_all(&gone);
        self.note(&gone, Claim { generation, owner: target });
        // Kept slots get a generation above the migration's, because a target that lost its log may have claimed them.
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

    /// Returns shard 3 after it has given away its ten slots with generation 2.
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
