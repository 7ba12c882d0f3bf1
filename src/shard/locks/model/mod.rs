//! A model checker that runs transactions across shards in all event orders, using the real `Locks`, `Holdings` and
//! decision rules.
//!
//! There are up to three shards, each initially owning one slot with one key. A scenario can put the third key into the
//! first slot instead. The model's code then still says *slot* for each of the three keys. A key's data is the list of
//! its writers. In the serial order, a transaction takes effect when its first shard commits, and a reader at its last
//! read. A client may get its reply earlier, but its locks are held until its transaction takes effect. So if all data
//! and reads agree with that order, the history is strictly serializable.
//!
//! - A request is executed and answered in one event. A late response is equivalent to a driver that acts late.
//! - After a timeout the request stays in the network, and is executed at any later time or never. This also covers
//!   lost responses.
//! - Timers can fire at any moment. A `Settle` may arrive any number of times, at any point after the first `Prepare`
//!   was sent.
//! - A crashed driver or leader never acts again, and its proposals are late or lost. So a state without locks must be
//!   reachable through the actions of a new leader alone.
//! - A pipeline stays atomic, and therefore ordered, unless the scenario has an outage. Even then, no part is executed
//!   twice or lost after its reply.
//! - Faults affect only the clients that a scenario marks, which keeps the state space small.
//!
//! The search is breadth-first, so each violation is reported with a shortest trace.

mod drivers;
mod search;
mod shards;
mod world;

use search::explore;
use world::{Mistake, Plan, Scenario, Violation, Way};

/// Returns a client that uses the first two slots, has no faults and does not retry.
const fn healthy(way: Way) -> Plan {
    Plan { way, slots: 0b11, attempts: 1, has_faults: false, locks_keys: false }
}

/// Makes a client lock only its keys, given as bits.
const fn on_keys(slots: u8, plan: Plan) -> Plan {
    Plan { slots, locks_keys: true, ..plan }
}

const fn faulty(way: Way, attempts: usize) -> Plan {
    Plan { attempts, has_faults: true, ..healthy(way) }
}

const fn only(clients: &'static [Plan]) -> Scenario {
    Scenario { clients, writes: 0, migrates: false, has_outage: false, shares_slot: false }
}

const fn sharing(clients: &'static [Plan]) -> Scenario {
    Scenario { shares_slot: true, ..only(clients) }
}

const DIRECT_RETRY: Scenario = only(&[faulty(Way::Direct, 2)]);
const LOCKED_RETRY: Scenario = only(&[faulty(Way::Locked, 2)]);
const THREE_SHARDS: Scenario = only(&[Plan { slots: 0b111, ..faulty(Way::Direct, 1) }]);
const TWO_LOCKERS: Scenario = only(&[healthy(Way::Locked), healthy(Way::Locked)]);
const BOTH_BASES: Scenario = only(&[faulty(Way::Locked, 1), healthy(Way::Direct)]);
const CONFLICT: Scenario = only(&[Plan { attempts: 2, ..healthy(Way::Direct) }, healthy(Way::Direct)]);
const VALIDATED_READ: Scenario = only(&[faulty(Way::Direct, 1), healthy(Way::ValidatedRead)]);
const LOCKED_READ: Scenario = only(&[faulty(Way::LockedRead, 1), healthy(Way::Direct)]);
const LOCKED_MIGRATION: Scenario = Scenario { writes: 1, migrates: true, ..only(&[faulty(Way::Locked, 1)]) };
const DIRECT_MIGRATION: Scenario = Scenario { writes: 1, migrates: true, ..only(&[faulty(Way::Direct, 1)]) };
const PIPELINE: Scenario = Scenario { writes: 1, ..only(&[faulty(Way::Pipeline, 1)]) };
const OUTAGE: Scenario = Scenario { has_outage: true, ..PIPELINE };
const SAME_KEYS: Scenario =
    only(&[on_keys(0b011, Plan { attempts: 2, ..healthy(Way::Direct) }), on_keys(0b011, healthy(Way::Direct))]);
const QUEUE_AND_LOCKER: Scenario = only(&[on_keys(0b011, healthy(Way::Locked)), on_keys(0b011, healthy(Way::Direct))]);
const OTHER_KEYS: Scenario =
    Scenario { writes: 1, ..sharing(&[on_keys(0b110, faulty(Way::Direct, 1)), on_keys(0b011, healthy(Way::Direct))]) };
const KEY_AND_SLOT: Scenario = sharing(&[on_keys(0b110, faulty(Way::Locked, 1)), healthy(Way::Direct)]);
const KEY_AND_READER: Scenario =
    sharing(&[on_keys(0b110, faulty(Way::Direct, 1)), on_keys(0b011, healthy(Way::ValidatedRead))]);
const KEY_MIGRATION: Scenario =
    Scenario { writes: 1, migrates: true, ..sharing(&[on_keys(0b110, faulty(Way::Direct, 1))]) };

fn assert_holds(scenario: Scenario) {
    let explored = explore(scenario, None).unwrap_or_else(|(violation, way)| panic!("{violation:?} after {way:?}"));
    println!("{} states in {scenario:?}", explored.states);
    assert!(explored.all_succeed, "every client succeeds at its last attempt on some way");
}

#[test]
fn a_driver_retries_with_a_new_id() {
    assert_holds(DIRECT_RETRY);
    assert_holds(LOCKED_RETRY);
}

#[test]
fn a_pipeline_is_withdrawn_or_finished_alone() {
    assert_holds(PIPELINE);
    assert_holds(OUTAGE);
}

#[test]
fn three_leaders_settle() {
    assert_holds(THREE_SHARDS);
}

#[test]
fn two_transactions_want_the_same_slots() {
    assert_holds(TWO_LOCKERS);
    assert_holds(BOTH_BASES);
    assert_holds(CONFLICT);
}

#[test]
fn transactions_on_the_same_keys_queue() {
    assert_holds(SAME_KEYS);
    assert_holds(QUEUE_AND_LOCKER);
}

#[test]
fn keys_of_one_slot_are_locked_apart() {
    assert_holds(OTHER_KEYS);
    assert_holds(KEY_AND_SLOT);
    assert_holds(KEY_AND_READER);
    assert_holds(KEY_MIGRATION);
}

#[test]
fn readers_see_whole_transactions() {
    assert_holds(VALIDATED_READ);
    assert_holds(LOCKED_READ);
}

#[test]
fn a_slot_migrates_and_is_written_beside_a_transaction() {
    assert_holds(LOCKED_MIGRATION);
    assert_holds(DIRECT_MIGRATION);
}

#[test]
#[ignore = "a long search; run it optimised"]
fn larger_scenarios_hold() {
    const BOTH_FAULTY: &[Plan] = &[faulty(Way::Locked, 1), faulty(Way::Direct, 1)];
    const EVERYONE: &[Plan] =
        &[faulty(Way::Locked, 1), Plan { slots: 0b101, ..healthy(Way::Direct) }, healthy(Way::ValidatedRead)];
    const RETRY: &[Plan] = &[faulty(Way::Pipeline, 2)];
    const WIDE: &[Plan] = &[Plan { slots: 0b111, ..faulty(Way::Pipeline, 1) }];
    assert_holds(only(BOTH_FAULTY));
    assert_holds(Scenario { writes: 1, migrates: true, ..only(EVERYONE) });
    for has_outage in [false, true] {
        assert_holds(Scenario { has_outage, ..only(RETRY) });
        assert_holds(Scenario { has_outage, ..only(WIDE) });
    }
}

#[test]
fn planted_mistakes_are_found() {
    for (mistake, scenario, expected) in [
        (Mistake::TimerAborts, DIRECT_RETRY, Violation::PartialCommit),
        (Mistake::AnswersBeforeTheVotes, DIRECT_RETRY, Violation::PartialCommit),
        (Mistake::ForgetsEarly, DIRECT_RETRY, Violation::PartialCommit),
        (Mistake::NoKeepsTheEpoch, DIRECT_RETRY, Violation::NoIsNotFinal),
        (Mistake::NoKeepsTheLocks, LOCKED_RETRY, Violation::NoIsNotFinal),
        (Mistake::EpochIsReadForEachPrepare, DIRECT_RETRY, Violation::NoIsNotFinal),
        (Mistake::PrepareIsRepeated, DIRECT_RETRY, Violation::DoubledWrite),
        (Mistake::PrepareIgnoresLostLock, LOCKED_RETRY, Violation::NoIsNotFinal),
        (Mistake::ReleaseIgnoresLostLock, LOCKED_READ, Violation::NotSerial),
        (Mistake::RetriesAfterForgotten, DIRECT_RETRY, Violation::WrongReply),
        (Mistake::WaitsWithHigherShard, TWO_LOCKERS, Violation::Deadlock),
        (Mistake::PrepareWaitsForAnyone, SAME_KEYS, Violation::Deadlock),
        (Mistake::PrepareWaitsForAnyone, QUEUE_AND_LOCKER, Violation::Deadlock),
        (Mistake::GiveIgnoresLocks, KEY_MIGRATION, Violation::WrongData),
        (Mistake::GiveIgnoresLocks, DIRECT_MIGRATION, Violation::WrongData),
        (Mistake::WriteIgnoresLocks, DIRECT_MIGRATION, Violation::LockedSlotChanged),
        (Mistake::ReadIgnoresLocks, VALIDATED_READ, Violation::NotSerial),
        (Mistake::LeaderWaitsForTheDriver, THREE_SHARDS, Violation::StuckLocks),
        (Mistake::WithdrawsPromisedVote, PIPELINE, Violation::PartialCommit),
        (Mistake::CountsWithdrawnVote, PIPELINE, Violation::PartialCommit),
        (Mistake::RepeatsUnconfirmedPart, OUTAGE, Violation::WrongReply),
        (Mistake::LoneCommitDecides, OUTAGE, Violation::PartialCommit),
    ] {
        let Err((violation, way)) = explore(scenario, Some(mistake)) else { panic!("{mistake:?} is not found") };
        println!("{mistake:?}: {violation:?} after {way:?}");
        assert_eq!(violation, expected, "{mistake:?}");
    }
}
