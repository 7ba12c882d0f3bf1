//! Model-checks backups over all orders of events. Every listed mark must restore to a state that existed.
//!
//! - `instants` takes a mark of two shards during a `story`: writes, a transaction or a migration. It uses the real
//!   `Holdings`, `Locks`, agreement and resolution.
//! - `chain` follows one shard's log into the archive, through power losses, elections, purges, upgrades and retention.
//!
//! The search is breadth-first, so a violation is reported with a shortest trace.

mod chain;
mod instants;
mod story;

use std::fmt::Debug;
use std::hash::Hash;

use hashbrown::HashSet;

use chain::Budget;
use story::Story;

/// A deliberate bug that the search must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    NoSecondAnswer,
    DeposedLeaderAnswers,
    GivenSlotsLeftOut,
    PreparedAlwaysDropped,
    FollowerPurgesEarly,
    UploadBeforeSync,
    ManifestFirst,
    RetentionRemovesNeededSegment,
    HandlerChangedWithoutLevel,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    /// The restored state did not exist while the mark was taken.
    StateNeverExisted,
    SlotWithoutSource,
    /// The leader has purged an entry that is not archived.
    Gap,
    ArchivedEntryLost,
    IncompleteBackup,
}

/// All states, or a violation with the events that lead to it.
type Explored<W> = Result<Vec<W>, (Violation, String)>;

fn explore<W: Copy + Eq + Hash, E: Copy + Debug>(
    start: W,
    events: &[E],
    mut after: impl FnMut(W, E) -> Option<W>,
    mut check: impl FnMut(&W) -> Result<(), Violation>,
) -> Explored<W> {
    let (mut worlds, mut origins, mut known) = (vec![start], vec![None], HashSet::<W>::from_iter([start]));
    let mut at = 0;
    while let Some(&world) = worlds.get(at) {
        if let Err(violation) = check(&world) {
            let way = std::iter::successors(origins[at], |(before, _): &(usize, E)| origins[*before]);
            let mut way: Vec<E> = way.map(|(_, event)| event).collect();
            way.reverse();
            return Err((violation, format!("{way:?}")));
        }
        for &event in events {
            if let Some(next) = after(world, event).filter(|next| known.insert(*next)) {
                worlds.push(next);
                origins.push(Some((at, event)));
            }
        }
        at += 1;
    }
    Ok(worlds)
}

const POWER_LOSS: Budget = Budget { power_losses: 1, fulls: 1, ..Budget::CALM };
const FAILOVER: Budget = Budget { elections: 1, fulls: 1, ..Budget::CALM };
const RETENTION: Budget = Budget { fulls: 3, ..Budget::CALM };
const UPGRADE: Budget = Budget { upgrades: 1, fulls: 1, ..Budget::CALM };

#[test]
fn a_mark_is_a_state_that_existed() {
    for story in [Story::writes(), Story::commit(), Story::abort(), Story::migration(), Story::declined_migration()] {
        let worlds = instants::search(&story, None).unwrap_or_else(|found| panic!("{}: {found:?}", story.name));
        println!("{} states in {}", worlds.len(), story.name);
        let marked: HashSet<_> = worlds.iter().filter_map(instants::World::mark).collect();
        let instants: HashSet<_> = worlds.iter().map(|world| world.applied).collect();
        assert_eq!(marked, instants, "every instant can be marked");
    }
}

#[test]
fn a_listed_mark_can_be_restored() {
    for budget in [POWER_LOSS, FAILOVER, RETENTION, UPGRADE] {
        let worlds = chain::search(budget, None).unwrap_or_else(|found| panic!("{budget:?}: {found:?}"));
        println!("{} states in {budget:?}", worlds.len());
        assert!(worlds.iter().any(chain::World::is_complete), "some way uses the budget and lists the last entry");
    }
}

#[test]
fn planted_mistakes_are_found() {
    let expect = |mistake: Mistake, found: Option<(Violation, String)>, expected| {
        let Some((violation, way)) = found else { panic!("{mistake:?} is not found") };
        println!("{mistake:?}: {violation:?} after {way}");
        assert_eq!(violation, expected, "{mistake:?}");
    };
    for (mistake, story, expected) in [
        (Mistake::NoSecondAnswer, Story::writes(), Violation::StateNeverExisted),
        (Mistake::DeposedLeaderAnswers, Story::writes(), Violation::StateNeverExisted),
        (Mistake::GivenSlotsLeftOut, Story::migration(), Violation::SlotWithoutSource),
        (Mistake::PreparedAlwaysDropped, Story::commit(), Violation::StateNeverExisted),
    ] {
        expect(mistake, instants::search(&story, Some(mistake)).err(), expected);
    }
    for (mistake, budget, expected) in [
        (Mistake::FollowerPurgesEarly, FAILOVER, Violation::Gap),
        (Mistake::UploadBeforeSync, POWER_LOSS, Violation::ArchivedEntryLost),
        (Mistake::ManifestFirst, RETENTION, Violation::IncompleteBackup),
        (Mistake::RetentionRemovesNeededSegment, RETENTION, Violation::IncompleteBackup),
        (Mistake::HandlerChangedWithoutLevel, UPGRADE, Violation::StateNeverExisted),
    ] {
        expect(mistake, chain::search(budget, Some(mistake)).err(), expected);
    }
}
