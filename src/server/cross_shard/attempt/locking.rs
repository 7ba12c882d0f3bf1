//! Takes locks in an order that cannot deadlock, and checks watches under them.

use std::time::Duration;

use super::Attempt;
use crate::clock;
use crate::ordered::{IntoTree, VecMap};
use crate::server::cross_shard::failure::Failure;
use crate::server::cross_shard::member::Member;
use crate::server::cross_shard::routes::step_patience;
use crate::shard::WatchId;
use crate::shard::locks::{Answer, Call, Response, Step, Steps, WatchedKeys};
use crate::types::{ShardId, Slot, UnixMs};

/// If an attempt's rounds take longer, ordinary locks last as long as a script's. The attempt then does not give way to
/// a lasting lock, because a transaction with distant leaders would starve.
const QUICK_ATTEMPT_MAX: Duration = Duration::from_millis(500);
/// On slow links, an attempt that holds locks waits this many rounds for further ones. A newer transaction that has
/// taken those out of order needs two rounds to release them.
const HOLDING_ROUNDS: u32 = 8;

#[derive(Debug, PartialEq, Eq)]
struct Round {
    lock: Vec<ShardId>,
    release: Vec<ShardId>,
    /// The round has a single `Lock`, which waits if another transaction holds its locks.
    waits: bool,
}

impl Round {
    /// `missing` and `held` are in ascending order. `busy` is the lowest shard that was busy in the previous round.
    fn next(missing: Vec<ShardId>, held: &[ShardId], busy: Option<ShardId>) -> Self {
        if let Some(busy) = busy {
            let release = held.iter().copied().filter(|&shard| shard > busy).collect();
            return Self { lock: vec![busy], release, waits: true };
        }
        let waits = matches!(missing[..], [only] if held.iter().all(|&shard| shard < only));
        Self { lock: missing, release: Vec::new(), waits }
    }
}

impl Attempt {
    /// Locks the wanted slots, or the attempt's keys in them, on the shards where the attempt holds no locks yet. Call
    /// this before any read, because it may release locks and take them again.
    pub(in crate::server::cross_shard) async fn lock(
        &mut self,
        wanted: &VecMap<ShardId, Vec<Slot>>,
    ) -> Result<(), Failure> {
        let mut busy = None;
        loop {
            let is_first_round = busy.is_none() && self.held.is_empty();
            let missing: Vec<ShardId> = wanted.keys().copied().filter(|it| !self.held.contains_key(it)).collect();
            if missing.is_empty() {
                return Ok(());
            }
            let held: Vec<ShardId> = self.held.keys().copied().collect();
            let round = Round::next(missing, &held, busy);
            busy = self.take_round(&round, wanted).await?;
            if busy.is_some() {
                if round.waits {
                    self.blocked_at = busy.filter(|_| is_first_round || self.is_quick());
                    return Err(Failure::Conflict);
                }
                self.count_conflict();
            }
        }
    }

    /// Like `lock`, for only one of the wanted shards: `preferred` if it is one of them, or else the lowest.
    pub(in crate::server::cross_shard) async fn lock_first(
        &mut self,
        wanted: &VecMap<ShardId, Vec<Slot>>,
        preferred: Option<ShardId>,
    ) -> Result<(), Failure> {
        let first = wanted.iter().find(|(shard, _)| Some(**shard) == preferred).or_else(|| wanted.iter().next());
        self.lock(&first.into_iter().map(|(&shard, slots)| (shard, slots.clone())).collect()).await
    }

    /// Locks additional slots. Does not wait for them, because the attempt keeps all its locks and could deadlock.
    pub(in crate::server::cross_shard) async fn extend(&mut self, slots: Vec<Slot>) -> Result<(), Failure> {
        let wanted = self.routes.divide(slots);
        let round = Round { lock: wanted.keys().copied().collect(), release: Vec::new(), waits: false };
        if self.take_round(&round, &wanted).await?.is_some() { Err(Failure::Conflict) } else { Ok(()) }
    }

    fn is_quick(&self) -> bool {
        self.begun.elapsed() < QUICK_ATTEMPT_MAX
    }

    /// Returns the lowest shard that was busy.
    async fn take_round(
        &mut self,
        round: &Round,
        wanted: &VecMap<ShardId, Vec<Slot>>,
    ) -> Result<Option<ShardId>, Failure> {
        let (id, mut calls) = (self.id, Vec::new());
        for &shard in &round.release {
            self.held.remove(&shard);
            // Not `Abort`: a delayed `Abort` could remove this transaction after its `Prepare`.
            calls.push((shard, Call::from(Step::Release { id, time: UnixMs::default(), slots: Vec::new() })));
        }
        let counters = &self.routes.server.counters.cross_shard;
        let slow_holding_max = (counters.overdue_after() / 2).max(HOLDING_ROUNDS * self.slowest_round);
        let holding_max = if self.is_quick() { counters.brief_wait() } else { slow_holding_max };
        let wait_ms = if round.waits { self.wait_ms(holding_max) } else { 0 };
        for &shard in &round.lock {
            let steps = self.with_keys(shard, vec![Step::Lock { id, slots: wanted[&shard].clone() }]);
            calls.push((shard, Call::Steps(Steps { steps, wait_ms, ..Steps::default() })));
        }
        if !self.is_in_trial {
            self.renewing
                .set_scope(Some(self.held.keys().chain(&round.lock).chain(&round.release).copied().into_set()));
        }
        let begun = clock::instant();
        let mut patience = step_patience();
        let responses = match self.lag_max {
            Some(lag_max) if wait_ms == 0 && calls.len() > 1 => {
                self.routes.call_all_within(lag_max, calls, patience, None).await
            }
            Some(lag_max) => {
                patience.answer_by = clock::instant() + Duration::from_millis(wait_ms) + 2 * lag_max;
                self.routes.call_all(calls, patience, None).await
            }
            None => self.routes.call_all(calls, patience, None).await,
        };
        self.excuse(begun, wait_ms, &responses);
        let (mut busy, mut failure) = (None, None);
        for (shard, response) in responses {
            if response == Response::Occupied {
                self.renew_deadline();
                busy = busy.or(Some(shard));
                continue;
            }
            let Response::Stepped { answers, index, .. } = response else {
                if response == Response::Unknown {
                    self.abortable.insert(shard);
                }
                failure = Some(self.routes.failure(shard, response).or_worse(failure));
                continue;
            };
            let slots = wanted.get(&shard).map_or(&[][..], Vec::as_slice);
            match answers.first().copied().unwrap_or(Answer::No) {
                Answer::Locked { time, epoch } => {
                    self.abortable.insert(shard);
                    let held = self.held.entry(shard).or_default();
                    held.slots.extend_from_slice(slots);
                    (held.time, held.epoch, held.index) = (time, epoch, index);
                }
                Answer::Done => {
                    self.abortable.remove(&shard);
                }
                answer => match self.refusal(shard, answer) {
                    Failure::Conflict => busy = busy.or(Some(shard)),
                    other => failure = Some(other.or_worse(failure)),
                },
            }
        }
        failure.map_or(Ok(busy), Err)
    }

    /// Returns each member's watched keys, or `None` if one of them has changed. Their slots must be locked.
    pub(in crate::server::cross_shard) async fn check_watches(
        &self,
        members: &[Member],
        time: UnixMs,
    ) -> Result<Vec<Option<WatchedKeys>>, Failure> {
        let mut asked = VecMap::<ShardId, (Vec<usize>, Vec<WatchId>)>::new();
        for (position, member) in members.iter().enumerate() {
            for watched in &member.watches {
                let (positions, watches) = asked.entry(watched.shard).or_default();
                positions.push(position);
                watches.push(watched.watch);
            }
        }
        let mut calls = Vec::new();
        for (&shard, (_, watches)) in &asked {
            calls.push((shard, Call::Holds { watches: watches.clone(), time }));
        }
        let responses = self.routes.call_all(calls, step_patience(), None).await;
        let mut keys = vec![Some(WatchedKeys::new()); members.len()];
        for (shard, response) in responses {
            let positions = &asked[&shard].0;
            let held = match response {
                Response::Held(held) if held.len() == positions.len() => held,
                // The shard is deleted, and its watches with it.
                Response::Moved(_) => vec![None; positions.len()],
                other => return Err(self.routes.failure(shard, other)),
            };
            for (&position, held) in positions.iter().zip(held) {
                keys[position] = keys[position].take().zip(held).map(|(mut all, more)| {
                    all.extend(more);
                    all
                });
            }
        }
        Ok(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shards(numbers: &[u32]) -> Vec<ShardId> {
        numbers.iter().copied().map(ShardId).collect()
    }

    #[test]
    fn a_transaction_waits_only_above_all_its_locks() {
        let next = |missing: &[u32], held: &[u32], busy: Option<u32>| {
            Round::next(shards(missing), &shards(held), busy.map(ShardId))
        };
        let round =
            |lock: &[u32], release: &[u32], waits| Round { lock: shards(lock), release: shards(release), waits };
        assert_eq!(next(&[1, 2, 3], &[], None), round(&[1, 2, 3], &[], false));
        assert_eq!(next(&[2, 4], &[1, 3, 5], Some(2)), round(&[2], &[3, 5], true));
        assert_eq!(next(&[3, 4], &[1, 2], None), round(&[3, 4], &[], false));
        assert_eq!(next(&[3], &[1, 2], None), round(&[3], &[], true));
        assert_eq!(next(&[2], &[1, 3], None), round(&[2], &[], false));
    }
}
