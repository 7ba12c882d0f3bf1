//! Tests of the order in which the line grants tickets.

use super::*;
use crate::shard::locks::TransactionId;

/// Two slots, and two keys in the first.
const A: LockName = LockName(1 << 48);
const B: LockName = LockName(2 << 48);
const A1: LockName = LockName(A.0 | 1);
const A2: LockName = LockName(A.0 | 3);

fn enter(line: &Arc<Line>, names: &[LockName], mode: Mode) -> Ticket {
    line.enter(names.to_vec(), mode, Rank::LOWEST)
}

fn rank(number: u64) -> Rank {
    TransactionId { origin: 1, number }.rank()
}

#[test]
fn tickets_are_granted_in_the_order_of_arrival() {
    let line = &Arc::new(Line::default());
    line.set_locked(&[A], &[], true);
    let both = enter(line, &[A, B], Mode::Shared);
    let beside = enter(line, &[B], Mode::Shared);
    let lock = enter(line, &[B], Mode::Exclusive);
    let behind = [enter(line, &[B], Mode::Shared), enter(line, &[B, B], Mode::Shared)];
    assert!(!both.is_granted() && beside.is_granted());
    drop(beside);
    assert!(!lock.is_granted(), "its slot is free, but an earlier ticket waits for it");
    line.set_locked(&[], &[A], false);
    assert!(both.is_granted() && !lock.is_granted());
    drop(both);
    assert!(lock.is_granted() && !behind.iter().any(Ticket::is_granted));
    line.set_locked(&[B], &[], true);
    drop(lock);
    assert!(!behind.iter().any(Ticket::is_granted));
    line.set_locked(&[], &[B], false);
    assert!(behind.iter().all(Ticket::is_granted));
}

#[test]
fn a_slot_that_was_free_at_the_last_check_still_counts() {
    let line = &Arc::new(Line::default());
    line.set_locked(&[B], &[], true);
    let both = enter(line, &[A, B], Mode::Exclusive);
    line.set_locked(&[A], &[B], true);
    assert!(!both.is_granted());
    line.set_locked(&[], &[A], false);
    assert!(both.is_granted());
}

#[test]
fn a_ticket_behind_a_lasting_lock_reserves_nothing_and_keeps_its_place() {
    let line = &Arc::new(Line::default());
    line.set_locked(&[A], &[], true);
    let both = enter(line, &[A, B], Mode::Exclusive);
    let other = enter(line, &[B], Mode::Exclusive);
    assert!(!other.is_granted());
    line.set_lasting(LockNames::of(&[A]));
    assert!(other.is_granted());
    drop(other);
    let later = enter(line, &[A], Mode::Exclusive);
    line.set_locked(&[], &[A], false);
    assert!(both.is_granted() && !later.is_granted());
}

#[test]
fn keys_pass_each_other_but_not_a_ticket_for_their_slot() {
    let line = &Arc::new(Line::default());
    line.set_locked(&[A1], &[], true);
    let (same, other) = (enter(line, &[A1], Mode::Shared), enter(line, &[A2], Mode::Exclusive));
    assert!(!same.is_granted() && other.is_granted());
    let (slot, later) = (enter(line, &[A], Mode::Exclusive), enter(line, &[A2], Mode::Shared));
    drop(other);
    line.set_locked(&[], &[A1], false);
    assert!(same.is_granted() && !slot.is_granted() && !later.is_granted());
    drop(same);
    assert!(slot.is_granted() && !later.is_granted());
    drop(slot);
    assert!(later.is_granted());
}

#[test]
fn a_ticket_waits_for_the_ranks_that_earlier_tickets_wait_for() {
    let line = &Arc::new(Line::default());
    line.set_locked(&[A1], &[], true);
    let _command = line.enter(vec![A1, A2], Mode::Shared, rank(5));
    let first = enter(line, &[A2], Mode::Ranked(rank(7)));
    assert_eq!(first.awaited, rank(5));
    assert_eq!(enter(line, &[A2], Mode::Ranked(rank(6))).awaited, rank(7));
    assert_eq!(enter(line, &[B], Mode::Ranked(rank(6))).awaited, Rank::LOWEST);
    let _lock = enter(line, &[A], Mode::Exclusive);
    assert_eq!(enter(line, &[A2], Mode::Ranked(rank(8))).awaited, Rank::UNRANKED);
}

#[test]
fn only_a_ranked_ticket_is_granted_before_the_locks_are_free() {
    let line = &Arc::new(Line::default());
    line.set_locked(&[A1, A2], &[], true);
    let [next, behind] = [1, 2].map(|number| enter(line, &[A1], Mode::Ranked(rank(number))));
    let command = enter(line, &[A2], Mode::Shared);
    let release = line.release_early(vec![A1, A2]);
    assert!(next.is_granted() && !behind.is_granted() && !command.is_granted());
    drop((release, next));
    assert!(!behind.is_granted(), "the step was lost");
}
