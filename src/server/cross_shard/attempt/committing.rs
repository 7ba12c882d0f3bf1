//! Prepares a transaction, decides it by the votes, and commits it.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::Attempt;
use crate::clock;
use crate::cluster::participants::Patience;
use crate::fail_point::FailPoint;
use crate::limits::FORWARD_RETRY;
use crate::ordered::{IntoTree, VecMap};
use crate::server::cross_shard::division::ShardReplies;
use crate::server::cross_shard::early_replies;
use crate::server::cross_shard::failure::Failure;
use crate::server::cross_shard::kept_replies::KeptReplies;
use crate::server::cross_shard::refusal::Refusal;
use crate::server::cross_shard::routes::{patient, step_patience, until};
use crate::server::cross_shard::settling::{ask_votes, first_answer};
use crate::server::cross_shard::stalls::vote_of;
use crate::shard::locks::{
    Answer, Basis, Call, Client, Decision, Event, Operation, Response, Step, Steps, Work, decide, may_forget,
};
use crate::types::{ShardId, Slot, UnixMs};
use crate::{runtime, shard};

/// Minimum time to find a leader, even past the deadline. Covers an election. Applies separately to lost votes,
/// `Commit`, lost replies and `Forget`.
const FINISH_MIN: Duration = Duration::from_secs(5);
/// Limit on a `Prepare`'s wait if the attempt holds locks, and lacks them at most on its highest-numbered shard.
const PREPARE_WAIT_MAX: Duration = Duration::from_millis(20);
/// How long a `Commit` that no request waits for may be delayed to share its shard's next entry.
const COMMIT_DELAY_MS: u64 = 5;

#[derive(Default)]
pub(in crate::server::cross_shard) struct Proposal {
    pub(in crate::server::cross_shard) operations: VecMap<ShardId, Vec<Operation>>,
    pub(in crate::server::cross_shard) events: VecMap<ShardId, Vec<Event>>,
    /// PUBLISH and SPUBLISH commands.
    pub(in crate::server::cross_shard) messages: Vec<shard::Step>,
    /// The slots that `Prepare` has to lock on shards where the attempt holds no locks yet.
    pub(in crate::server::cross_shard) slots: VecMap<ShardId, Vec<Slot>>,
    pub(in crate::server::cross_shard) client: Client,
    /// There was no trial, so the shards produce the replies.
    pub(in crate::server::cross_shard) answers: bool,
    /// The clients' replies depend on the shards' replies to `Commit`.
    pub(in crate::server::cross_shard) needs_replies: bool,
    pub(in crate::server::cross_shard) is_admitted: bool,
    /// The transaction lets blocked clients that are about to pop from its keys go first.
    pub(in crate::server::cross_shard) yields: bool,
}

impl Proposal {
    /// Returns the additional time allowed for sending, logging and executing a large transaction.
    fn extra_time(&self) -> Duration {
        const BYTES_PER_SECOND: usize = 1 << 20;
        const OPERATION_BYTES: usize = 64;
        let bytes: usize = self.operations.values().flatten().map(|it| OPERATION_BYTES + it.bytes()).sum();
        Duration::from_secs((bytes / BYTES_PER_SECOND) as u64)
    }
}

#[derive(Default)]
struct Votes {
    answers: VecMap<ShardId, Option<Answer>>,
    failure: Option<Failure>,
    /// The replies of the only shard, if it prepared and committed in one entry.
    committed: Option<Vec<Vec<u8>>>,
}

impl Attempt {
    /// Commits a proposal, and returns the replies received. Without operations, only releases the locks and publishes
    /// the messages. Call [`finish`](Self::finish) after replying to the clients.
    pub(in crate::server::cross_shard) async fn commit(
        &mut self,
        mut proposal: Proposal,
    ) -> Result<ShardReplies, Failure> {
        if proposal.operations.is_empty() {
            self.release(&mut proposal).await?;
            self.publish(&proposal.messages).await;
            return Ok(ShardReplies::new());
        }
        let extra_time = proposal.extra_time();
        self.deadline += extra_time;
        for (&shard, held) in &self.held {
            proposal.slots.insert(shard, held.slots.clone());
        }
        let shards: Vec<(ShardId, Basis)> = proposal.slots.keys().map(|&shard| (shard, self.basis(shard))).collect();
        let cached = self.cached_keys(&proposal);
        let mut kept = KeptReplies::default();
        if proposal.needs_replies {
            kept = KeptReplies::request(&self.routes, &mut proposal.operations, proposal.client.protocol());
        }
        let begun = clock::instant();
        let mut votes = self.prepare(&shards, &mut proposal).await;
        if let Some(replies) = votes.committed.take() {
            self.note_commit();
            self.forget([shards[0].0]);
            return Ok(ShardReplies::from([(shards[0].0, replies)]));
        }
        let time = self.await_decision(&shards, votes).await?;
        FailPoint::DriverAllPrepared.reach();
        self.note_commit();
        let tracking = &self.routes.server.pubsub.tracking;
        match cached.as_deref() {
            Some([]) => {}
            Some(keys) => {
                tracking.invalidate(proposal.client.tracker(), &Vec::from_iter(keys.iter().map(Vec::as_slice)))
            }
            None => tracking.invalidate_all(),
        }
        self.publish(&proposal.messages).await;
        let mut calls = Vec::with_capacity(shards.len());
        for &(shard, _) in &shards {
            let steps = vec![Step::Commit { id: self.id, time }];
            let events = proposal.events.remove(&shard).unwrap_or_default();
            calls.push((shard, Steps { steps, client: proposal.client, events, ..Steps::default() }));
        }
        let server = &self.routes.server;
        if !proposal.needs_replies
            && extra_time.is_zero()
            && let Some(permit) = server.driver.early_replies.permit(server)
        {
            server.counters.cross_shard.early_replies.fetch_add(1, Relaxed);
            self.deferred = Some((calls, permit));
            return Ok(ShardReplies::new());
        }
        let prepared = clock::instant();
        let mut replies = self.send_commits(calls).await;
        self.work = prepared.elapsed().saturating_sub(prepared - begun);
        kept.recover(&self.routes, &mut replies, self.finish_by()).await;
        Ok(replies)
    }

    /// Returns the keys to invalidate in client-side caches before the messages are published; `None` for all keys. The
    /// shards invalidate them only later, when they execute the writes.
    fn cached_keys(&self, proposal: &Proposal) -> Option<Vec<Vec<u8>>> {
        let (server, mut keys) = (&self.routes.server, Vec::new());
        if !proposal.messages.is_empty() && server.pubsub.tracking.is_wanted() {
            for operation in proposal.operations.values().flatten() {
                keys.extend(operation.written_keys()?.into_iter().map(|(_, key)| key.to_vec()));
            }
        }
        Some(keys)
    }

    /// Sends the `Commit` calls that follow an early reply. `is_awaited` says that a request waits for the locks.
    pub(in crate::server::cross_shard) async fn finish(mut self, is_awaited: bool) {
        let Some((mut calls, permit)) = self.deferred.take() else { return };
        for (shard, call) in &mut calls {
            // Delay only at a local leader: a remote one cannot be told when a request starts to wait for the locks.
            if !is_awaited && self.routes.participants().local(*shard).is_some_and(|replica| replica.is_leader()) {
                call.wait_ms = COMMIT_DELAY_MS;
            }
        }
        let mut sending = std::pin::pin!(self.send_commits(calls));
        if tokio::time::timeout(early_replies::WAIT_MAX, &mut sending).await.is_err() {
            drop(permit);
            sending.await;
        }
    }

    /// Publishes the messages. A transaction that writes still holds its locks, so its messages precede the next one's.
    async fn publish(&self, messages: &[shard::Step]) {
        let server = &self.routes.server;
        for shard::Step { spec, args, .. } in messages {
            server.pubsub.publish_to(spec.is_sharded_message(), &args[1], &args[2]);
        }
        if let Some(node) = server.cluster.as_ref().filter(|_| !messages.is_empty()) {
            node.flush_messages().await;
        }
    }

    async fn send_commits(&self, calls: Vec<(ShardId, Steps)>) -> ShardReplies {
        let calls = calls.into_iter().map(|(shard, call)| (shard, Call::Steps(call))).collect();
        // An unresponsive shard keeps its locks until it commits, so it is safe to report the commit anyway.
        let patience = patient(self.finish_by());
        let responses = self.routes.call_all(calls, patience, Some(FailPoint::DriverFirstCommitted)).await;
        if may_forget(responses.iter().map(|(_, response)| first_answer(response))) {
            self.forget(responses.iter().map(|(shard, _)| *shard));
        }
        let mut all = ShardReplies::new();
        for (shard, response) in responses {
            if let Response::Stepped { replies, .. } = response {
                all.insert(shard, replies);
            }
        }
        all
    }

    fn finish_by(&self) -> Instant {
        self.deadline.max(clock::instant() + FINISH_MIN)
    }

    fn basis(&self, shard: ShardId) -> Basis {
        if let Some(held) = self.held.get(&shard) {
            return Basis { epoch: held.epoch, is_locked: true };
        }
        let told = self.routes.server.driver.epochs.lock().get(&shard).copied();
        let applied = self.routes.participants().local(shard).map(|replica| replica.locks.epoch());
        Basis { epoch: told.max(applied).unwrap_or(0), is_locked: false }
    }

    /// Returns how long a `Prepare` may wait in the lock queues of several shards at once; 0 if it locks whole slots.
    /// The attempt keeps the locks that it gets meanwhile. So the wait ends before the leaders would consider those
    /// locks abandoned, and before `lag_max` has passed.
    fn ranked_wait_ms(&self) -> u64 {
        let holding_max =
            self.lag_max.unwrap_or(Duration::MAX).min(self.routes.server.counters.cross_shard.overdue_after()) / 2;
        if self.locks_keys() { self.wait_ms(holding_max).min(holding_max.as_millis() as u64) } else { 0 }
    }

    async fn prepare(&mut self, shards: &[(ShardId, Basis)], proposal: &mut Proposal) -> Votes {
        let (id, time, is_alone) =
            (self.id, self.time().unwrap_or_default(), shards.len() == 1 && proposal.messages.is_empty());
        let may_wait = shards.split_last().is_some_and(|(_, lower)| lower.iter().all(|(_, basis)| basis.is_locked));
        let wait_ms = if may_wait { self.wait_ms(PREPARE_WAIT_MAX) } else { self.ranked_wait_ms() };
        let lag_max = self.lag_max.filter(|_| !is_alone).map(|lag_max| lag_max + proposal.extra_time());
        let mut calls = Vec::with_capacity(shards.len());
        for &(shard, basis) in shards {
            let operations = proposal.operations.remove(&shard).unwrap_or_default();
            let (slots, work) = (proposal.slots[&shard].clone(), Work { operations, answers: proposal.answers });
            let steps = vec![Step::Prepare { id, slots, basis, shards: shards.to_vec(), work, not_before: time }];
            let (client, is_admitted) = (proposal.client, proposal.is_admitted);
            let mut call = Steps { steps, wait_ms, client, events: Vec::new(), is_admitted };
            if is_alone {
                call.steps.push(Step::Commit { id, time });
                call.events = proposal.events.remove(&shard).unwrap_or_default();
            } else if lag_max.is_some() {
                call.steps.push(Step::MarkPipeline { id });
                self.marked.push((shard, basis));
            }
            call.steps = self.with_keys(shard, call.steps);
            calls.push((shard, if proposal.yields { Call::YieldingSteps(call) } else { Call::Steps(call) }));
        }
        self.renewing.set_scope(Some(shards.iter().map(|&(shard, _)| shard).into_set()));
        let begun = clock::instant();
        let patience = Patience { answer_by: patient(self.deadline).answer_by, ..step_patience() };
        let fail_point = Some(FailPoint::DriverFirstPrepared);
        let responses = match lag_max {
            Some(lag_max) => self.routes.call_all_within(lag_max, calls, patience, fail_point).await,
            None => self.routes.call_all(calls, patience, fail_point).await,
        };
        self.excuse(begun, wait_ms, &responses);
        let mut votes = Votes::default();
        for (shard, response) in responses {
            let vote = match response {
                Response::Stepped { answers, replies, .. } => {
                    if is_alone && answers.get(1) == Some(&Answer::Done) {
                        votes.committed = Some(replies);
                    }
                    answers.first().copied()
                }
                Response::Unknown if lag_max.is_some() => {
                    votes.failure = Some(Failure::NoLeader(shard).or_worse(votes.failure.take()));
                    None
                }
                Response::Unknown => None,
                Response::Occupied => {
                    self.renew_deadline();
                    votes.failure = Some(Failure::Conflict.or_worse(votes.failure.take()));
                    Some(Answer::No)
                }
                Response::Outranked(number) => {
                    self.routes.server.driver.attempts.catch_up_with(number);
                    self.is_outranked = true;
                    votes.failure = Some(Failure::Conflict.or_worse(votes.failure.take()));
                    Some(Answer::No)
                }
                Response::TooLarge => {
                    votes.failure = Some(Failure::Refused(Refusal::EntryTooLarge));
                    Some(Answer::No)
                }
                refusal => {
                    votes.failure = Some(self.routes.failure(shard, refusal).or_worse(votes.failure.take()));
                    Some(Answer::No)
                }
            };
            match vote {
                Some(answer @ (Answer::Busy { .. } | Answer::Refused { .. } | Answer::NotOwned)) => {
                    let failure = self.refusal(shard, answer);
                    votes.failure = Some(failure.or_worse(votes.failure.take()));
                }
                Some(Answer::No) => {}
                _ => {
                    self.abortable.insert(shard);
                }
            }
            if !matches!(vote, None | Some(Answer::Prepared { .. })) {
                self.marked.retain(|&(other, _)| other != shard);
            }
            votes.answers.insert(shard, vote);
        }
        votes
    }

    /// Asks the shards whose votes were lost until the transaction is decided. Returns its time if it commits.
    async fn await_decision(&mut self, shards: &[(ShardId, Basis)], mut votes: Votes) -> Result<UnixMs, Failure> {
        let (deadline, mut has_asked) = (self.finish_by(), false);
        loop {
            let decision = decide(votes.answers.values().copied());
            match decision {
                Decision::Commit(time) => return Ok(time),
                Decision::Retry => return Err(votes.failure.unwrap_or(Failure::Void)),
                Decision::Unknown => return Err(Failure::Unknown),
                Decision::AskAgain if clock::instant() >= deadline => {
                    // All shards may have prepared, so the driver must not abort. Only the leaders can finish now.
                    self.abortable.clear();
                    return Err(Failure::Unknown);
                }
                Decision::AskAgain => {}
            }
            // A shard may be lost. Stop renewing, or requests for these locks would mistake the wait for progress.
            self.renewing.stop();
            if std::mem::replace(&mut has_asked, true) {
                tokio::time::sleep(FORWARD_RETRY).await;
            } else if !self.marked.is_empty() {
                // Discard the votes received so far: the `Withdraw` steps sent below may revoke them.
                votes.answers.values_mut().for_each(|vote| *vote = None);
            }
            let mut silent = shards.to_vec();
            silent.retain(|(shard, _)| votes.answers[shard].is_none());
            let answers = if self.marked.is_empty() {
                ask_votes(&self.routes, self.id, &silent, patient(deadline), |it| vote_of(it, self.begun)).await
            } else {
                self.withdraw(&silent, deadline).await
            };
            votes.answers.extend(answers);
        }
    }

    fn note_commit(&mut self) {
        self.abortable.clear();
        self.routes.server.counters.cross_shard.commits.fetch_add(1, Relaxed);
    }

    /// Sends `Forget` in the background, after all shards have committed.
    fn forget(&self, shards: impl IntoIterator<Item = ShardId>) {
        FailPoint::DriverAllCommitted.reach();
        let (id, mut calls) = (self.id, Vec::new());
        for shard in shards {
            if !self.routes.participants().local(shard).is_some_and(|replica| replica.forget_soon(id, false)) {
                calls.push((shard, Call::Forget { id }));
            }
        }
        if !calls.is_empty() {
            let (routes, patience) = (self.routes.clone(), until(self.finish_by()));
            runtime::spawn(async move {
                routes.call_all(calls, patience, None).await;
            });
        }
    }

    /// Releases all locks. Fails unless every shard confirms that the attempt still held its locks there.
    async fn release(&mut self, proposal: &mut Proposal) -> Result<(), Failure> {
        let (id, time, mut calls) = (self.id, self.time().unwrap_or_default(), Vec::new());
        for (shard, held) in std::mem::take(&mut self.held) {
            let steps = self.with_keys(shard, vec![Step::Release { id, time, slots: held.slots }]);
            let events = proposal.events.remove(&shard).unwrap_or_default();
            calls.push((shard, Call::Steps(Steps { steps, events, ..Steps::default() })));
        }
        let responses = self.routes.call_all(calls, step_patience(), None).await;
        let mut failure = None;
        for (shard, response) in responses {
            if first_answer(&response) == Some(Answer::Done) {
                self.abortable.remove(&shard);
            } else {
                failure = Some(self.routes.failure(shard, response).or_worse(failure));
            }
        }
        failure.map_or(Ok(()), Err)
    }
}
