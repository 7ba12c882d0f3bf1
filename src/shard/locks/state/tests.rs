//! Tests of individual steps. The model in `locks/model` covers their interleavings.

use super::super::step::Operation;
use super::*;
use crate::codec::{decode, encode};
use crate::types::Db;

const A: TransactionId = TransactionId { origin: 7, number: 1 };
const B: TransactionId = TransactionId { origin: 7, number: 2 };
const LOCKED: Basis = Basis { epoch: 0, is_locked: true };
const REFUSED: Answer = Answer::Refused { epoch: 0 };

fn direct(epoch: u64) -> Basis {
    Basis { epoch, is_locked: false }
}

fn slots(numbers: &[u16]) -> Vec<Slot> {
    numbers.iter().copied().map(Slot).collect()
}

fn work() -> Work {
    let put = Operation::Put { db: Db(1), key: b"k".to_vec(), expires_at: Some(UnixMs(3)), object: b"v".to_vec() };
    Work { operations: vec![Operation::Command { db: Db(0), args: vec![b"X".to_vec()] }, put], answers: true }
}

fn lock(id: TransactionId, numbers: &[u16]) -> Step {
    Step::Lock { id, slots: slots(numbers) }
}

fn prepare(id: TransactionId, numbers: &[u16], basis: Basis) -> Step {
    let shards = vec![(ShardId(1), basis)];
    Step::Prepare { id, slots: slots(numbers), basis, shards, work: work(), not_before: UnixMs(5) }
}

/// Applies a step on a shard that owns all slots but 99, and checks that a snapshot restores the result.
fn apply(locks: &mut Locks, step: Step, now: i64) -> Applied {
    let mut owned = SlotSet::all();
    owned.remove(Slot(99));
    let applied = locks.apply(step, UnixMs(now), &owned);
    assert_eq!(&decode::<Locks>(&encode(locks).unwrap()).unwrap(), locks);
    applied
}

#[test]
fn keys_of_a_slot_are_locked_apart_and_the_slot_is_free_after_the_last() {
    const C: TransactionId = TransactionId { origin: 7, number: 3 };
    let [a, b] = [2, 4].map(|hash| LockName::of_slot(Slot(1)).with_hash(hash));
    let mut locks = Locks::default();
    let mut apply = |step, keys: &[LockName]| {
        let applied = locks.apply_to_keys(step, keys, UnixMs(1), &SlotSet::all());
        let stored = decode(&encode(&locks).unwrap()).unwrap();
        assert_eq!(Locks::restore(stored, locks.key_locks()).as_ref(), Ok(&locks));
        applied
    };
    assert_eq!(apply(lock(A, &[1]), &[a]).taken, slots(&[1]));
    let second = apply(prepare(B, &[1], direct(0)), &[b]);
    assert!(matches!(second.answer, Answer::Prepared { .. }) && second.taken.is_empty());
    for keys in [&[a][..], &[b], &[]] {
        assert_eq!(apply(lock(C, &[1]), keys), Answer::Busy { epoch: 0 }.into());
    }
    assert_eq!(apply(Step::Commit { id: B, time: UnixMs(5) }, &[]).freed, []);
    assert_eq!(apply(prepare(A, &[1], LOCKED), &[a, b]), REFUSED.into(), "it does not hold the second key");
    assert_eq!(apply(Step::Abort { id: A }, &[]).freed, slots(&[1]));
    apply(lock(C, &[1]), &[]);
    assert_eq!(apply(lock(A, &[1]), &[a]), Answer::Busy { epoch: 0 }.into());
}

#[test]
fn a_lock_takes_all_slots_or_none() {
    let locks = &mut Locks::default();
    assert_eq!(apply(locks, lock(A, &[2, 1, 2]), 10).taken, slots(&[2, 1]));
    let before = locks.clone();
    assert_eq!(apply(locks, lock(B, &[3, 2]), 11), Answer::Busy { epoch: 0 }.into());
    for slot in [99, SLOT_COUNT, u16::MAX] {
        assert_eq!(apply(locks, lock(B, &[3, slot]), 11), Answer::NotOwned.into());
        assert_eq!(apply(locks, prepare(B, &[3, slot], direct(0)), 11), Answer::NotOwned.into());
    }
    assert_eq!(*locks, before);
    assert_eq!(apply(locks, lock(A, &[1, 3]), 12).taken, slots(&[3]));
    assert_eq!((locks.holder(Slot(3)), locks.is_locked(Slot(4)), locks.locked_slots().len()), (Some(A), false, 3));
}

#[test]
fn a_vote_has_the_time_of_the_latest_lock_and_sweeps_stop_at_the_first() {
    let locks = &mut Locks::default();
    apply(locks, lock(A, &[1]), 10);
    apply(locks, lock(B, &[2]), 20);
    assert_eq!(apply(locks, lock(A, &[3]), 30).answer, Answer::Locked { time: UnixMs(30), epoch: 0 });
    assert_eq!(apply(locks, prepare(A, &[1], LOCKED), 40), Answer::Prepared { time: UnixMs(30) }.into());
    assert_eq!((locks.oldest(), locks.prepared_bytes()), (Some(UnixMs(10)), 3));

    let commit = Step::Commit { id: A, time: UnixMs(35) };
    let done = Applied { freed: slots(&[1, 3]), work: Some(work()), ..Answer::Done.into() };
    assert_eq!(apply(locks, commit.clone(), 50), done);
    assert_eq!((locks.oldest(), locks.prepared_bytes()), (Some(UnixMs(20)), 0));
    for step in [commit, Step::Abort { id: A }, prepare(A, &[1], direct(0))] {
        assert_eq!(apply(locks, step, 60), Answer::Committed { time: UnixMs(35) }.into());
    }
}

#[test]
fn a_commit_is_never_earlier_than_its_vote() {
    let locks = &mut Locks::default();
    assert_eq!(apply(locks, prepare(A, &[1], direct(0)), 2).answer, Answer::Prepared { time: UnixMs(5) });
    apply(locks, Step::Commit { id: A, time: UnixMs(0) }, 2);
    assert_eq!(locks.get(A).unwrap().time, UnixMs(5));
}

#[test]
fn a_lost_lock_is_noticed_after_others_were_added() {
    let locks = &mut Locks::default();
    apply(locks, lock(A, &[1]), 10);
    assert_eq!(apply(locks, Step::Settle { id: A, basis: LOCKED }, 11).freed, slots(&[1]));
    assert_eq!(apply(locks, prepare(A, &[], LOCKED), 12), REFUSED.into());
    apply(locks, lock(A, &[2]), 12);
    assert_eq!(apply(locks, prepare(A, &[1, 2], LOCKED), 13), REFUSED.into());
    let release = Step::Release { id: A, time: UnixMs(12), slots: slots(&[1, 2]) };
    assert_eq!(apply(locks, release, 14), Applied { freed: slots(&[2]), ..REFUSED.into() });
    assert_eq!(*locks, Locks::default());
}

#[test]
fn only_a_decision_ends_a_prepared_transaction() {
    let locks = &mut Locks::default();
    apply(locks, prepare(A, &[1], direct(0)), 10);
    let release = Step::Release { id: A, time: UnixMs(10), slots: slots(&[1]) };
    for step in [release, lock(A, &[2]), Step::Forget { id: A, is_by_leader: true }] {
        assert_eq!(apply(locks, step, 11), REFUSED.into());
    }
    assert_eq!(apply(locks, Step::Abort { id: A }, 12), Applied { freed: slots(&[1]), ..Answer::Done.into() });
    assert_eq!(*locks, Locks::default());
}

#[test]
fn only_a_leader_that_forgets_makes_absence_doubtful() {
    for (is_by_leader, answer) in [(false, Answer::No), (true, Answer::Forgotten)] {
        let locks = &mut Locks::default();
        apply(locks, prepare(A, &[1], direct(0)), 10);
        apply(locks, Step::Commit { id: A, time: UnixMs(10) }, 10);
        apply(locks, Step::Forget { id: A, is_by_leader }, 10);
        assert_eq!((locks.is_empty(), locks.epoch()), (true, u64::from(is_by_leader)));
        assert_eq!(apply(locks, Step::Settle { id: A, basis: direct(0) }, 11).answer, answer);
        assert_eq!(apply(locks, Step::Settle { id: B, basis: direct(1) }, 11).answer, Answer::No);
    }
}

#[test]
fn no_is_final_in_any_epoch() {
    for epoch in [0, 5, u64::MAX] {
        let locks = &mut Locks::default();
        assert_eq!(apply(locks, Step::Settle { id: A, basis: direct(epoch) }, 10).answer, Answer::No);
        let refused = Answer::Refused { epoch: epoch.saturating_add(1) };
        assert_eq!(apply(locks, prepare(A, &[1], direct(epoch)), 11), refused.into());
    }
}

#[test]
fn a_transaction_locks_every_slot() {
    let (mut locks, all) = (Locks::default(), SlotSet::all());
    for slot in all.iter() {
        locks.apply(Step::Lock { id: A, slots: vec![slot] }, UnixMs(1), &all);
    }
    let release = Step::Release { id: A, time: UnixMs(1), slots: all.iter().collect() };
    let applied = locks.apply(release, UnixMs(2), &all);
    assert_eq!((applied.answer, applied.freed.len(), locks), (Answer::Done, all.len(), Locks::default()));
}

#[test]
fn a_snapshot_that_contradicts_itself_is_refused() {
    let locks = &mut Locks::default();
    apply(locks, lock(A, &[1]), 10);
    for (id, slot, is_valid) in [(B, 2, true), (B, 1, false), (A, 2, false), (B, SLOT_COUNT, false)] {
        let first = locks.get(A).unwrap().clone();
        let second = Transaction { id, slots: slots(&[slot]), ..first.clone() };
        let bytes = encode(&(0u64, None::<u64>, vec![first, second])).unwrap();
        assert_eq!(decode::<Locks>(&bytes).is_ok(), is_valid, "{id:?} {slot}");
    }
}

#[test]
fn the_encoding_is_stable() {
    let work = [2, 0, 0, 1, 1, b'X', 1, 1, 1, b'k', 1, 6, 1, b'v', 1];
    let step = prepare(A, &[4], direct(0));
    assert_eq!(encode(&step).unwrap(), [&[1, 2, 7, 1, 1, 4, 0, 0, 1, 1, 0, 0][..], &work, &[10]].concat());
    assert_eq!(encode(&Step::Forget { id: A, is_by_leader: true }).unwrap(), [1, 6, 7, 1, 1]);
    let locks = &mut Locks::default();
    apply(locks, step, 2);
    assert_eq!(encode(locks).unwrap(), [&[1, 0, 0, 1, 7, 1, 1, 1, 4, 1, 1, 0, 0, 4, 10][..], &work].concat());
}
