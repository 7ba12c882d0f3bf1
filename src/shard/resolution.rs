//! Combines the states of all shards at one instant into a consistent data set, despite migrations and transactions in
//! progress.
//!
//! - A slot's keys come from its owner. Between `Give` and `Take` the slot has no owner and is not written. Its keys
//!   then come from the hidden keys of the shard that gave it last, because the target's copy may be incomplete.
//! - A prepared transaction commits if any shard has committed it, or if all its shards have prepared it. Its outcome
//!   is then fixed, and its client may have received a reply. Any other transaction has written nothing and is dropped.
//!   A pipeline without MULTI that all its shards have prepared could still be withdrawn or partly committed, but only
//!   if its client has no reply yet, so either outcome is valid.
//!
//! Both rules require that all states are from the same real instant. A shard forgets a commit only after all other
//! shards have applied it. So if a transaction is prepared on one shard and unknown on another, the second shard has
//! not committed it.

use std::collections::BTreeMap;

use super::locks::{Answer, Decision, Locks, Phase, TransactionId, decide};
use super::slots::Holdings;
use crate::ordered::IntoTree;
use crate::types::{ShardId, SlotSet, UnixMs};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Standing {
    /// False for a standalone server's shards, each of which owns all slots but holds only its own keys.
    in_cluster: bool,
    owned: SlotSet,
    /// The slots given away in migrations that are still open, with their generation after the hand-over.
    given: Vec<(u64, SlotSet)>,
    votes: BTreeMap<TransactionId, Vote>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Vote {
    is_committed: bool,
    time: UnixMs,
    shards: Vec<ShardId>,
}

/// One shard's contribution to the combined data set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share {
    /// The slots whose keys are taken from this shard, even if they are hidden.
    pub(crate) slots: SlotSet,
    /// The prepared transactions to commit first, with their times.
    pub(crate) commits: Vec<(TransactionId, UnixMs)>,
}

/// The shards' states are inconsistent, so they cannot be from the same instant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unresolved {
    #[error("no shard has the slots {0}")]
    Missing(Box<SlotSet>),
    #[error("shard {shard} and another both claim the slots {1}", shard = .0.0)]
    Contested(ShardId, Box<SlotSet>),
}

impl Standing {
    pub(crate) fn new(holdings: &Holdings, locks: &Locks, in_cluster: bool) -> Self {
        let voted = locks.transactions().filter(|transaction| transaction.phase != Phase::Locked);
        let votes = voted.map(|it| {
            let shards = it.shards.iter().map(|(shard, _)| *shard).collect();
            (it.id, Vote { is_committed: it.phase.is_committed(), time: it.time, shards })
        });
        Self {
            in_cluster,
            owned: holdings.owned().clone(),
            given: holdings.given().values().map(|given| (given.generation, given.slots.clone())).collect(),
            votes: votes.into_map(),
        }
    }

    /// Returns what this shard contributes, if other shards cannot affect that. [`resolve`] returns the same or fails.
    pub(crate) fn certain_share(&self) -> Option<Share> {
        let is_certain = self.given.is_empty() && self.prepared().next().is_none();
        is_certain.then(|| Share { slots: self.owned.clone(), commits: Vec::new() })
    }

    /// Returns the transactions that this shard has prepared but not committed.
    pub(crate) fn prepared(&self) -> impl Iterator<Item = TransactionId> + '_ {
        self.votes.iter().filter(|(_, vote)| !vote.is_committed).map(|(id, _)| *id)
    }
}

/// Computes what each shard contributes to the data set. In a cluster, fails unless each slot has exactly one source.
pub(crate) fn resolve(shards: &BTreeMap<ShardId, Standing>) -> Result<BTreeMap<ShardId, Share>, Unresolved> {
    let mut slots = sources(shards)?;
    let shares = shards.iter().map(|(id, standing)| {
        let commits = standing.prepared().filter_map(|it| Some((it, commit_time(shards, it, &standing.votes[&it])?)));
        (*id, Share { slots: slots.remove(id).unwrap_or_default(), commits: commits.collect() })
    });
    Ok(shares.into_map())
}

fn sources(shards: &BTreeMap<ShardId, Standing>) -> Result<BTreeMap<ShardId, SlotSet>, Unresolved> {
    if !shards.is_empty() && shards.values().all(|standing| !standing.in_cluster) {
        return Ok(shards.iter().map(|(id, standing)| (*id, standing.owned.clone())).into_map());
    }
    // The owner takes precedence over any shard that has given the slot away.
    let mut claims: BTreeMap<u64, Vec<(ShardId, &SlotSet)>> = BTreeMap::new();
    for (id, standing) in shards {
        claims.entry(u64::MAX).or_default().push((*id, &standing.owned));
        standing.given.iter().for_each(|(generation, slots)| claims.entry(*generation).or_default().push((*id, slots)));
    }
    let (mut sources, mut open) = (BTreeMap::<ShardId, SlotSet>::new(), SlotSet::all());
    for equals in claims.into_values().rev() {
        let mut taken = SlotSet::new();
        for (id, slots) in equals {
            let slots = slots.intersection(&open);
            if !slots.is_disjoint(&taken) {
                return Err(Unresolved::Contested(id, Box::new(slots.intersection(&taken))));
            }
            taken.insert_all(&slots);
            sources.entry(id).or_default().insert_all(&slots);
        }
        open.remove_all(&taken);
    }
    if open.is_empty() { Ok(sources) } else { Err(Unresolved::Missing(Box::new(open))) }
}

/// Returns the time at which the shards' votes would commit the transaction, or `None` if it is to be dropped.
fn commit_time(shards: &BTreeMap<ShardId, Standing>, id: TransactionId, own: &Vote) -> Option<UnixMs> {
    let answers = own.shards.iter().map(|shard| {
        Some(match shards.get(shard).and_then(|standing| standing.votes.get(&id)) {
            Some(&Vote { is_committed: true, time, .. }) => Answer::Committed { time },
            Some(&Vote { time, .. }) => Answer::Prepared { time },
            None => Answer::No,
        })
    });
    match decide(answers) {
        Decision::Commit(time) => Some(time),
        Decision::Retry | Decision::Unknown | Decision::AskAgain => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::locks::{self, Basis, Work};
    use crate::shard::slots::{Migration, MigrationId, Step};
    use crate::types::Slot;

    const IDS: [ShardId; 3] = [ShardId(1), ShardId(2), ShardId(3)];
    const TRANSACTION: TransactionId = TransactionId { origin: 1, number: 1 };

    fn slots(first: u16, last: u16) -> SlotSet {
        SlotSet::range(Slot(first), Slot(last))
    }

    struct World([(Holdings, Locks); 3]);

    impl World {
        fn new() -> Self {
            let owned = [slots(0, 99), slots(100, 199), slots(200, 16383)];
            Self([0, 1, 2].map(|at| (Holdings::new(IDS[at], owned[at].clone()), Locks::default())))
        }

        fn standings(&self, in_cluster: bool) -> BTreeMap<ShardId, Standing> {
            let standings = self.0.iter().map(|(holdings, locks)| Standing::new(holdings, locks, in_cluster));
            IDS.into_iter().zip(standings).collect()
        }

        fn shares(&self) -> Vec<Share> {
            let standings = self.standings(true);
            let shares = resolve(&standings).unwrap();
            for (id, standing) in &standings {
                assert!(standing.certain_share().is_none_or(|share| share == shares[id]));
            }
            shares.into_values().collect()
        }

        fn source(&self) -> usize {
            let shares = self.shares();
            assert_eq!(shares.iter().map(|share| share.slots.len()).sum::<usize>(), 16384);
            shares.iter().position(|share| share.slots.contains(Slot(0))).unwrap()
        }

        /// Hands slot 0 over without closing the migration, and returns its source after each step.
        fn migrate(&mut self, from: usize, to: usize, generation: u64) -> [usize; 3] {
            let (source, id, slots) = (IDS[from], MigrationId(1, generation), slots(0, 9));
            let migration = Migration { id, slots: slots.clone(), generation };
            let steps = [
                (to, Step::Expect { source, slots, generation }),
                (from, Step::Give { target: IDS[to], migration }),
                (to, Step::Take { source, id, parts: 0 }),
            ];
            steps.map(|(at, step)| {
                self.0[at].0.apply(&step, id);
                self.source()
            })
        }

        fn step(&mut self, at: usize, step: locks::Step, now: i64) -> Vec<Option<i64>> {
            let (holdings, locks) = &mut self.0[at];
            locks.apply(step, UnixMs(now), holdings.owned());
            self.shares().iter().map(|share| share.commits.first().map(|(_, time)| time.0)).collect()
        }

        /// Prepares one part of a transaction across the first two shards. Returns each shard's commit time.
        fn prepare(&mut self, at: usize, now: i64) -> Vec<Option<i64>> {
            let basis = Basis { epoch: 0, is_locked: false };
            let (slots, shards) = (vec![Slot(100 * at as u16)], vec![(IDS[0], basis), (IDS[1], basis)]);
            let (id, work, not_before) = (TRANSACTION, Work::default(), UnixMs(0));
            self.step(at, locks::Step::Prepare { id, slots, basis, shards, work, not_before }, now)
        }
    }

    #[test]
    fn a_slot_comes_from_its_owner_or_else_from_its_last_giver() {
        let mut world = World::new();
        assert_eq!(world.migrate(0, 1, 2), [0, 0, 1]);
        assert_eq!(world.migrate(1, 2, 4), [1, 1, 2], "the first giver still has its outdated keys");
    }

    #[test]
    fn a_slot_without_exactly_one_source_is_an_error() {
        let mut standings = World::new().standings(true);
        let second = standings.remove(&IDS[1]).unwrap();
        assert_eq!(resolve(&standings).unwrap_err().to_string(), "no shard has the slots 100-199");
        standings.insert(IDS[1], Standing { owned: slots(99, 199), ..second });
        assert_eq!(resolve(&standings), Err(Unresolved::Contested(IDS[1], Box::new(slots(99, 99)))));
        assert!(resolve(&BTreeMap::new()).is_err());
    }

    #[test]
    fn all_shards_of_a_standalone_server_count_whole() {
        let world = World(IDS.map(|id| (Holdings::new(id, SlotSet::all()), Locks::default())));
        assert!(resolve(&world.standings(false)).unwrap().values().all(|share| share.slots.is_all()));
        assert!(resolve(&world.standings(true)).is_err());
    }

    #[test]
    fn a_transaction_counts_from_its_last_vote_on() {
        let mut world = World::new();
        assert_eq!(world.prepare(0, 7), [None, None, None]);
        assert_eq!(world.prepare(1, 5), [Some(7), Some(7), None]);
        let commit = locks::Step::Commit { id: TRANSACTION, time: UnixMs(9) };
        assert_eq!(world.step(0, commit.clone(), 10), [None, Some(9), None]);
        assert_eq!(world.step(1, commit, 10), [None, None, None]);
    }

    #[test]
    fn a_lock_is_no_vote() {
        let mut world = World::new();
        world.step(1, locks::Step::Lock { id: TRANSACTION, slots: vec![Slot(100)] }, 1);
        assert_eq!(world.prepare(0, 7), [None, None, None]);
    }
}
