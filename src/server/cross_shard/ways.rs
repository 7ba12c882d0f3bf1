//! Runs requests as one transaction, which locks in `Prepare` or beforehand. Retries only if nothing was written.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::access::{Access, RetryHints};
use super::attempt::{Attempt, Proposal};
use super::division::{Assembly, Division};
use super::failure::{Failure, REPLY_LOST};
use super::member::{
    Answered, Member, client_of, deadline_of, error_reply, has_client_left, is_any_abandoned, names_of, size_of_all,
    slots_of, stalls_of,
};
use super::places::{OVERLOAD_PATIENCE, patience};
use super::refusal::Refusal;
use super::routes::{Rounds, Routes};
use super::running::is_overloaded;
use super::stalls::{self, STALLS_MAX, Stall};
use super::trial::{self, Ran};
use super::turns::first_delays_others;
use crate::clock;
use crate::fail_point::FailPoint;
use crate::ordered::VecMap;
use crate::server::Server;
use crate::shard::locks::{Client, LockName};
use crate::stats::planted::Bug;
use crate::types::{ShardId, Slot, SlotSet};

/// All slots are locked after this many runs have used unlocked slots although their predictions were correct.
const RUNS_MAX: u32 = 4;
/// After this many failed attempts, locks are always taken before `Prepare`.
const OPTIMISTIC_ATTEMPTS_MAX: u32 = 2;
/// After this many failed attempts, the duration of runs counts towards the deadline.
const EXCUSED_ATTEMPTS_MAX: u32 = 16;
/// How often a `Prepare` that would have to wait for a newer transaction is retried with a new ID. After that, the
/// transaction takes its locks first.
const OUTRANKED_MAX: u32 = 8;
/// After the first attempt that is void or gets no response from a leader, the deadline is at least this far away.
/// Covers a reconnect and an election.
const RETRY_TIME_MIN: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    Nothing,
    Locks,
    Trial,
}

impl Need {
    /// Takes, for each member, whether it is divisible, whether it has watches, and its client.
    fn of(members: impl Iterator<Item = (bool, bool, Client)>) -> Self {
        let (mut need, mut first) = (Self::Nothing, None);
        for (position, (is_divisible, has_watches, client)) in members.enumerate() {
            // A commit builds replies for only one kind of client, and cannot tell whether an earlier member has
            // changed a watched key.
            let kind = (client.protocol(), client.touch());
            if !is_divisible || *first.get_or_insert(kind) != kind || (has_watches && position > 0) {
                return Self::Trial;
            }
            if has_watches {
                need = Self::Locks;
            }
        }
        need
    }

    fn of_batch(batch: &[Member]) -> Self {
        Self::of(batch.iter().map(|member| (member.is_divisible, !member.watches.is_empty(), member.client)))
    }

    /// Returns whether an attempt takes its locks before `Prepare`. On one shard, `Prepare` itself can wait for them.
    fn locks_first(self, shards: usize, has_conflicted: bool, failed_attempts: u32) -> bool {
        self != Self::Nothing || failed_attempts >= OPTIMISTIC_ATTEMPTS_MAX || (has_conflicted && shards > 1)
    }
}

struct Transaction<'a> {
    server: &'a Arc<Server>,
    batch: &'a mut Vec<Member>,
    /// Whether waiters for the same locks may still join.
    may_grow: bool,
    /// The position of the first member that a trial stops after its [turn](super::turns).
    first_limited: usize,
    /// The declared slots and those that runs have discovered, in ascending order.
    slots: Vec<Slot>,
    /// No member uses undeclared keys, so it is enough to lock the declared ones.
    locks_keys: bool,
    has_conflicted: bool,
    /// See [`Attempt::blocked_at`].
    blocked_at: Option<ShardId>,
    failed_attempts: u32,
    runs: u32,
    /// Number of runs that have used unlocked slots although their predictions were correct.
    strayed_runs: u32,
    hints: RetryHints,
}

/// Executes a batch as one transaction. Returns the replies of its leading members, at least one; the others are not
/// executed.
///
/// `behind` and `names` are the group's remaining members and its lock names.
///
/// `width` is set for a group of several clients (`places.rs`). A transient failure is returned only after the earliest
/// deadline, or once such a group has waited so long that it should be split. With `may_grow`, members may be appended.
/// The caller must [finish](Attempt::finish) the attempt.
pub(super) async fn drive(
    server: &Arc<Server>,
    batch: &mut Vec<Member>,
    (behind, names): (&[Member], &[LockName]),
    may_grow: bool,
    width: Option<usize>,
) -> Result<(Vec<Answered>, Attempt), Failure> {
    let (slots, mut deadline, counters) = (slots_of(batch), deadline_of(batch), &server.counters.cross_shard);
    let mut transaction = Transaction {
        server,
        locks_keys: batch.iter().all(|member| member.locks_keys),
        first_limited: usize::from(!first_delays_others(names, batch.iter().chain(behind))),
        batch,
        may_grow,
        slots,
        has_conflicted: false,
        blocked_at: None,
        failed_attempts: 0,
        runs: 0,
        strayed_runs: 0,
        hints: RetryHints::default(),
    };
    let (mut rounds, begun, mut was_lost) = (Rounds::default(), clock::instant(), false);
    let (mut outranked, mut slowest_round) = (0, Duration::ZERO);
    loop {
        let wait_max = width.map_or(Duration::MAX, |width| patience(width) + server.driver.tolerance.extra());
        let routes = rounds.next(server, &transaction.slots, deadline).await;
        // A single lost response is no reason to split the group: the next round searches for that leader.
        let (mut is_held_up, mut may_queue) = (routes.is_err(), false);
        let failure = match routes {
            Ok(routes) => {
                let mut attempt = Attempt::new(routes, deadline);
                (attempt.wait_max, attempt.slowest_round) = (wait_max, slowest_round);
                let failure = match transaction.attempt(&mut attempt).await {
                    Ok(answers) => return Ok((answers, attempt)),
                    Err(failure) => failure,
                };
                counters.aborts.fetch_add(u64::from(failure != Failure::Unknown), Relaxed);
                (deadline, transaction.blocked_at) = (attempt.deadline, attempt.blocked_at);
                slowest_round = attempt.slowest_round;
                outranked += u32::from(attempt.is_outranked);
                may_queue = attempt.is_outranked && failure == Failure::Conflict && outranked <= OUTRANKED_MAX;
                // Do not split the group under overload: its parts would cost far more, and slow down other groups.
                let stays_whole = || begun.elapsed() < OVERLOAD_PATIENCE && is_overloaded(server);
                is_held_up = failure == Failure::Conflict && !may_queue && !stays_whole();
                // Waiting for the lost response may have used up most of the time, so leave enough for another attempt.
                if matches!(failure, Failure::NoLeader(_) | Failure::Void) && !std::mem::replace(&mut was_lost, true) {
                    deadline = deadline.max(clock::instant() + RETRY_TIME_MIN);
                }
                let lag_max = attempt.lag_max.filter(|_| !matches!(failure, Failure::NoLeader(_)));
                let unconfirmed = attempt.abort_parts(lag_max.unwrap_or_default()).await;
                let failure = transaction.stall(&attempt.routes, failure, unconfirmed, deadline);
                attempt.abort().await;
                failure
            }
            Err(failure) => transaction.stall(&Routes::new(server), failure, VecMap::new(), deadline),
        };
        if failure == Failure::Conflict {
            counters.conflicts.fetch_add(1, Relaxed);
            transaction.has_conflicted |= !may_queue;
        }
        let is_final =
            !failure.is_transient() || clock::instant() >= deadline || (is_held_up && begun.elapsed() >= wait_max);
        if is_final || is_any_abandoned(behind) {
            // The parts of a split group keep its extended deadline.
            transaction.batch.iter_mut().for_each(|member| member.deadline = member.deadline.max(deadline));
            return Err(if is_final { failure } else { Failure::ClientLeft });
        }
        transaction.failed_attempts += u32::from(!may_queue);
        rounds.learn(&failure);
    }
}

impl Transaction<'_> {
    async fn attempt(&mut self, attempt: &mut Attempt) -> Result<Vec<Answered>, Failure> {
        let (server, wanted) = (self.server, attempt.routes.divide(self.slots.iter().copied()));
        self.check_clients(&attempt.routes, &wanted)?;
        let (mut need, begun, tolerance) = (Need::of_batch(self.batch), clock::instant(), &server.driver.tolerance);
        let lag_max = |stalls| stalls::lag_max(stalls) + tolerance.extra();
        attempt.lag_max = stalls_of(self.batch).map(lag_max);
        if self.locks_keys {
            attempt.restrict_to(&names_of(self.batch));
        }
        let locks_first = need.locks_first(wanted.len(), self.has_conflicted, self.failed_attempts);
        if locks_first {
            if self.has_conflicted {
                attempt.lock_first(&wanted, self.blocked_at).await?;
            } else {
                attempt.lock(&wanted).await?;
            }
            self.grow();
            attempt.lag_max = stalls_of(self.batch).map(lag_max);
            need = Need::of_batch(self.batch);
            attempt.lock(&wanted).await?;
            FailPoint::DriverLocked.reach();
            // This is the last check. If a client disconnects after it, the client's later writes wait for these locks.
            self.check_clients(&attempt.routes, &wanted)?;
        }
        let answers = match need {
            Need::Trial => self.commit_tried(attempt).await?,
            Need::Nothing | Need::Locks => {
                self.commit_untried(attempt, wanted).await.inspect(|_| tolerance.note_success(begun.elapsed()))?
            }
        };
        let counters = &server.counters.cross_shard;
        let way = if locks_first { &counters.locked } else { &counters.direct };
        way.fetch_add(answers.len() as u64, Relaxed);
        Ok(answers)
    }

    fn check_clients(&self, routes: &Routes, wanted: &VecMap<ShardId, Vec<Slot>>) -> Result<(), Failure> {
        let targets = wanted.keys().filter_map(|&shard| routes.participants().target(shard));
        let failed_us = targets.map(|target| target.heard().failed_us()).max().unwrap_or_default();
        if has_client_left(self.batch, failed_us) { Err(Failure::ClientLeft) } else { Ok(()) }
    }

    /// Makes pipelines of single-slot requests wait for silent shards. Returns `Stalled` if so, or else `failure`.
    fn stall(
        &mut self,
        routes: &Routes,
        failure: Failure,
        mut awaited: VecMap<ShardId, Stall>,
        deadline: Instant,
    ) -> Failure {
        if let Failure::NoLeader(shard) = failure
            && stalls_of(self.batch).is_some_and(|stalls| stalls < STALLS_MAX)
        {
            awaited.entry(shard).or_insert_with(|| stalls::probe(routes.clone(), shard, deadline));
        }
        if awaited.is_empty() || failure == Failure::Unknown {
            return failure;
        }
        for member in self.batch.iter_mut() {
            member.stall = awaited.get(&routes.shard_of(member.slots[0])).cloned();
            member.stalls = member.stalls.saturating_add(1);
        }
        Failure::Stalled
    }

    /// Adds the requests that arrived for the same locks while the batch was waiting for them.
    fn grow(&mut self) {
        let size = size_of_all(self.batch);
        if std::mem::take(&mut self.may_grow) {
            let may_join = |job: &Vec<Member>| !self.locks_keys || job.iter().all(|member| member.locks_keys);
            let joined = self.server.driver.groups.lock().take_within(&names_of(self.batch), size, may_join);
            self.batch.extend(joined.into_iter().flatten());
        }
    }

    /// Commits without a trial: the shards execute the commands unchanged, and return the replies. Nothing is copied
    /// between shards, so `cross-shard-max-bytes` does not apply.
    async fn commit_untried(
        &self,
        attempt: &mut Attempt,
        slots: VecMap<ShardId, Vec<Slot>>,
    ) -> Result<Vec<Answered>, Failure> {
        let batch = self.batch.as_slice();
        let watched = attempt.check_watches(batch, attempt.time().unwrap_or_default()).await?;
        let (mut division, mut assemblies) = (Division::default(), Vec::with_capacity(batch.len()));
        for (member, keys) in batch.iter().zip(&watched) {
            let shard_of = |slot| attempt.routes.shard_of(slot);
            assemblies.push(keys.is_some().then(|| division.add(&member.request, &shard_of)));
        }
        let client = client_of(self.server, batch);
        let (operations, needs_replies) =
            (division.operations, assemblies.iter().flatten().any(Assembly::needs_replies));
        let proposal = Proposal {
            operations,
            messages: division.messages,
            slots,
            client,
            answers: true,
            needs_replies,
            yields: batch.iter().any(|member| member.yields),
            ..Proposal::default()
        };
        let replies = attempt.commit(proposal).await?;
        let answers = batch.iter().zip(assemblies).map(|(member, assembly)| match assembly {
            Some(assembly) => assembly.reply(&replies, client.protocol()).unwrap_or_else(|| error_reply(REPLY_LOST)),
            None => member.nil(),
        });
        Ok(answers.map(Answered::from).collect())
    }

    /// Runs a trial, which yields the replies, and commits its writes.
    async fn commit_tried(&mut self, attempt: &mut Attempt) -> Result<Vec<Answered>, Failure> {
        let Ran { mut answers, results } = loop {
            let ran = self.run_within_locks(attempt).await?;
            let Some(position) = ran.results.overtaking.first(attempt).await else { break ran };
            self.hints.members_max = Some(position);
            self.batch[position..].iter_mut().for_each(|it| it.deferrals_left = it.deferrals_left.saturating_sub(1));
        };
        FailPoint::DriverTried.reach();
        let max_bytes = attempt.routes.limits().1;
        if results.writes.iter().map(|(_, operation)| operation.bytes() as u64).sum::<u64>() > max_bytes {
            return Err(Failure::Refused(Refusal::TooLarge(max_bytes)));
        }
        let client = client_of(self.server, &self.batch[..answers.len()]);
        let mut proposal =
            Proposal { client, messages: results.messages, is_admitted: !results.needs_memory, ..Proposal::default() };
        proposal.yields = self.batch.iter().any(|member| member.yields);
        for (slot, operation) in results.writes {
            proposal.operations.entry(attempt.routes.shard_of(slot)).or_default().push(operation);
        }
        for (slot, event) in results.events {
            proposal.events.entry(attempt.routes.shard_of(slot)).or_default().push(event);
        }
        if let Some(at) = results.not_before.filter(|&at| at > clock::instant()) {
            tokio::time::sleep_until(at.into()).await;
        }
        attempt.commit(proposal).await?;
        results.calls.report(self.server);
        if let Some(last) = answers.last_mut().filter(|_| results.drops_indexes)
            && let Err(error) = Box::pin(self.server.drop_all_indexes()).await
        {
            last.reply = error_reply(&error.to_string());
        }
        Ok(answers)
    }

    /// Runs the batch, with more locks each time, until a run uses only locked slots.
    async fn run_within_locks(&mut self, attempt: &mut Attempt) -> Result<Ran, Failure> {
        let (server, batch) = (self.server, self.batch.as_slice());
        let has_script = batch.iter().any(Member::has_script);
        attempt.begin_trial();
        loop {
            let watched = attempt.check_watches(batch, attempt.time().unwrap_or_else(clock::now)).await?;
            let (locked, begun) = (attempt.locked_slots(), clock::instant());
            let access =
                Access::locked(attempt, self.runs, has_script || batch.len() > 1, std::mem::take(&mut self.hints));
            let is_checked = self.strayed_runs > 0 || !server.counters.planted.has(Bug::FirstRunCounts);
            let (access, ran) = trial::run(server, access, batch, &watched, is_checked, self.first_limited).await;
            self.hints = access.hints;
            self.runs += 1;
            // The deadline limits waiting, not work. It must still end a transaction that keeps failing.
            if self.failed_attempts < EXCUSED_ATTEMPTS_MAX {
                attempt.deadline += begun.elapsed();
            }
            let found = match ran {
                Ok(ran) if !is_checked => return lock_late(attempt, ran).await,
                Err(Failure::NeedsMoreLocks(found)) if found.is_some() || !locked.is_all() => found,
                other => return other,
            };
            server.counters.cross_shard.reruns.fetch_add(u64::from(has_script), Relaxed);
            if found.as_ref().is_some_and(Vec::is_empty) {
                continue;
            }
            if attempt.locks_keys() {
                // Locks on keys cannot be extended. The next attempt takes slots.
                self.locks_keys = false;
                return Err(Failure::Void);
            }
            self.strayed_runs += u32::from(!self.hints.predictions.is_wrong());
            let found = found.filter(|_| self.strayed_runs < RUNS_MAX);
            let found = found.unwrap_or_else(|| SlotSet::all().difference(&locked).iter().collect());
            self.slots.extend_from_slice(&found);
            self.slots.sort_unstable();
            self.slots.dedup();
            let doubtful = attempt.routes.doubtful(&found);
            if let Some(&shard) = doubtful.first() {
                return Err(Failure::NoLeader(shard));
            }
            attempt.extend(found).await?;
        }
    }
}

/// Implements `FirstRunCounts`, a deliberate bug for tests: locks a run's written slots late, and keeps its results.
async fn lock_late(attempt: &mut Attempt, ran: Ran) -> Result<Ran, Failure> {
    let written: SlotSet = ran.results.writes.iter().map(|&(slot, _)| slot).collect();
    let unlocked = written.difference(&attempt.locked_slots()).iter().collect();
    attempt.extend(unlocked).await?;
    Ok(ran)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pubsub::TrackerId;
    use crate::resp::Protocol;

    #[test]
    fn a_trial_is_needed_for_what_a_commit_cannot_answer() {
        let (plain, resp3) = (Client::default(), Client::new(Protocol::Resp3, true, TrackerId::NONE, 0));
        let tracking = Client::new(Protocol::Resp2, true, TrackerId(7), 0);
        let need = |members: &[(bool, bool, Client)]| Need::of(members.iter().copied());
        assert_eq!(need(&[(true, false, plain), (true, false, tracking)]), Need::Nothing);
        assert_eq!(need(&[(true, true, plain), (true, false, plain)]), Need::Locks);
        assert_eq!(need(&[(true, false, plain), (true, true, plain)]), Need::Trial);
        assert_eq!(need(&[(true, false, plain), (true, false, resp3)]), Need::Trial);
        assert_eq!(need(&[(true, false, plain), (false, false, plain)]), Need::Trial);
    }

    #[test]
    fn conflicts_lead_to_locks() {
        assert!(!Need::Nothing.locks_first(8, false, 1));
        assert!(!Need::Nothing.locks_first(1, true, 1));
        assert!(Need::Nothing.locks_first(2, true, 1));
        assert!(Need::Nothing.locks_first(1, true, 2));
        assert!(Need::Locks.locks_first(2, false, 0));
    }
}
