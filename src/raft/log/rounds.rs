//! Aligns the proposals of the groups that a node leads, so that their entries share syncs and bus writes.
//!
//! A *round* is a set of entries that were proposed together. Later proposals wait until the round is applied, for at
//! most `ROUND_MAX`, so a stuck entry delays the other groups only once. A group that is alone in the round does not
//! wait unless another group is waiting, so a single shard can keep several entries in flight.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::types::ShardId;

const ROUND_MAX: Duration = Duration::from_millis(5);

#[derive(Default)]
struct Round {
    number: u64,
    entries: usize,
    /// The only group in the round, as long as no other group has entered or is waiting.
    sole: Option<ShardId>,
    /// When the round ends at the latest. `None` until it has an entry.
    deadline: Option<Instant>,
}

#[derive(Default)]
pub struct Rounds {
    current: Mutex<Round>,
    ended: Notify,
}

impl Rounds {
    /// Waits for the current round to end, unless it is empty, or `group` is alone in it and no other group is waiting.
    pub(crate) async fn wait(&self, group: ShardId) {
        let ended = self.ended.notified();
        let (number, deadline) = {
            let mut round = self.current.lock();
            round.sole.take_if(|sole| *sole != group);
            let Round { number, deadline: Some(deadline), sole: None, .. } = *round else { return };
            (number, deadline)
        };
        if deadline <= Instant::now() || tokio::time::timeout_at(deadline, ended).await.is_err() {
            self.leave_with(number, usize::MAX);
        }
    }

    /// Adds an entry to the current round, and returns that round's number.
    pub(crate) fn enter(&self, group: ShardId) -> u64 {
        let mut round = self.current.lock();
        round.sole = (round.entries == 0 || round.sole == Some(group)).then_some(group);
        round.entries += 1;
        round.deadline.get_or_insert_with(|| Instant::now() + ROUND_MAX);
        round.number
    }

    /// Records that an entry of round `number` was applied or has failed.
    pub(crate) fn leave(&self, number: u64) {
        self.leave_with(number, 1);
    }

    fn leave_with(&self, number: u64, entries: usize) {
        let mut round = self.current.lock();
        if round.number != number {
            return;
        }
        round.entries = round.entries.saturating_sub(entries);
        if round.entries == 0 {
            *round = Round { number: number + 1, ..Round::default() };
            drop(round);
            self.ended.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_free(rounds: &Rounds) -> bool {
        rounds.current.lock().deadline.is_none()
    }

    #[test]
    fn a_round_ends_with_its_last_entry() {
        let rounds = Rounds::default();
        let (first, second) = (rounds.enter(ShardId(1)), rounds.enter(ShardId(1)));
        rounds.leave(first);
        assert!(!is_free(&rounds));
        rounds.leave(second);
        assert!(is_free(&rounds));
    }

    #[tokio::test]
    async fn a_stuck_entry_delays_the_others_once() {
        let rounds = Rounds::default();
        let stuck = rounds.enter(ShardId(1));
        rounds.wait(ShardId(1)).await;
        assert!(!is_free(&rounds), "its own group did not wait");
        rounds.wait(ShardId(2)).await;
        assert!(is_free(&rounds));
        let later = rounds.enter(ShardId(1));
        rounds.leave(stuck);
        assert!(!is_free(&rounds));
        rounds.leave(later);
        assert!(is_free(&rounds));
    }
}
