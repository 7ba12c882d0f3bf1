//! Validated reads: read without locks, then check that all the values read coexisted at one moment.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::access::{Access, Stop};
use super::division::{Assembly, Division, ShardReplies};
use super::failure::Failure;
use super::member::{Answered, Member, deadline_of, slots_of, until_abandoned};
use super::refusal::Refusal;
use super::routes::{Rounds, Routes, patient};
use super::running::{put_back, renew_deadlines, take_batch};
use super::trial;
use crate::clock;
use crate::limits::FORWARD_TIMEOUT;
use crate::ordered::VecMap;
use crate::server::Server;
use crate::shard::locks::{Action, Call, Client, Event, Operation, Outcome, Response, WatchedKeys};
use crate::types::{ReadPolicy, ShardId};

/// The reads fall back to locks after this many conflicts or void attempts.
const CONFLICTS_MAX: u32 = 2;
/// A read that has taken this long is assumed to wait for a lock, and ends with its client. A read that is merely slow
/// is completed, because dropping it would also drop the later requests of a client that streams and then closes.
const WAITING_AFTER: Duration = Duration::from_secs(1);

impl Server {
    /// Returns a value that changes whenever one of the shards prepares a transaction other than a plain pipeline, or
    /// `None` if one has no leader.
    pub(in crate::server) async fn count_votes(
        self: &Arc<Self>,
        shards: &[ShardId],
        policy: ReadPolicy,
    ) -> Option<Vec<(ShardId, Response)>> {
        let calls = Vec::from_iter(shards.iter().map(|&shard| (shard, Call::CountVotes)));
        let counts = Routes::new(self)
            .with_policy(policy)
            .call_all(calls, patient(clock::instant() + FORWARD_TIMEOUT), None)
            .await;
        counts.iter().all(|(_, it)| matches!(it, Response::Votes { .. } | Response::Moved(_))).then_some(counts)
    }
}

/// Executes a job's read-only members without locks. Returns those that need locks after all, and all behind them.
pub(super) async fn read(server: &Arc<Server>, members: Vec<Member>, policy: ReadPolicy) -> Vec<Member> {
    let mut pending = VecDeque::from(members);
    while !pending.is_empty() {
        let mut batch = take_batch(&mut pending, usize::MAX);
        let (requester, waiting_at) = (batch[0].requester(), clock::instant() + WAITING_AFTER);
        let abandoned = async {
            until_abandoned(requester.as_deref()).await;
            tokio::time::sleep_until(waiting_at.into()).await;
        };
        let read = tokio::select! {
            biased;
            read = read_batch(server, &batch, policy) => read,
            () = abandoned => Err(Failure::ClientLeft),
        };
        match read {
            Ok(answers) => {
                server.counters.cross_shard.validated.fetch_add(answers.len() as u64, Relaxed);
                for (member, answered) in batch.drain(..answers.len()).zip(answers) {
                    member.answer(server, answered);
                }
            }
            Err(Failure::Stopped(position, why)) if position == 0 || !why.is_shared_limit() => {
                batch.remove(position).fail(server, &why);
            }
            Err(_) => {
                put_back(&mut pending, batch);
                break;
            }
        }
        put_back(&mut pending, batch);
        renew_deadlines(&mut pending);
    }
    pending.into()
}

async fn read_batch(server: &Arc<Server>, batch: &[Member], policy: ReadPolicy) -> Result<Vec<Answered>, Failure> {
    let (slots, deadline) = (slots_of(batch), deadline_of(batch));
    let (mut rounds, mut conflicts) = (Rounds::default(), 0);
    loop {
        let read = match rounds.next(server, &slots, deadline).await.map(|routes| routes.with_policy(policy)) {
            Ok(routes) if batch.iter().all(|member| member.is_divisible) => read_divided(routes, batch).await,
            Ok(routes) => read_by_trial(server, routes, batch).await,
            Err(failure) => Err(failure),
        };
        let failure = match read {
            Ok(answers) => return Ok(answers),
            Err(failure) => failure,
        };
        if failure == Failure::Conflict {
            server.counters.cross_shard.conflicts.fetch_add(1, Relaxed);
        }
        conflicts += u32::from(matches!(failure, Failure::Conflict | Failure::Void));
        let needs_locks = conflicts >= CONFLICTS_MAX || matches!(failure, Failure::NeedsMoreLocks(_));
        if needs_locks || !failure.is_transient() || clock::instant() >= deadline {
            return Err(failure);
        }
        rounds.learn(&failure);
    }
}

async fn read_by_trial(server: &Arc<Server>, routes: Routes, batch: &[Member]) -> Result<Vec<Answered>, Failure> {
    let watched = vec![Some(WatchedKeys::new()); batch.len()];
    let (access, ran) =
        trial::run(server, Access::unlocked(routes, deadline_of(batch)), batch, &watched, true, batch.len()).await;
    let ran = ran?;
    access.validate().await?;
    ran.results.events.iter().for_each(|(_, event)| event.publish(&server.pubsub, server.shared().events));
    ran.results.calls.report(server);
    Ok(ran.answers)
}

/// Reads all members with one call to each shard. The members must have equal [`Client`]s.
pub(super) async fn read_divided(routes: Routes, batch: &[Member]) -> Result<Vec<Answered>, Failure> {
    let (division, assemblies) = divide(&routes, batch);
    let (client, deadline) = (batch[0].client, deadline_of(batch));
    let begun = clock::instant();
    let mut access = Access::unlocked(routes.clone(), deadline);
    // Each shard gets an equal share of the client's reply limit. If one needs more, the shards are read one at a time,
    // each with the remaining budget.
    access.set_client(client.with_share(division.len()));
    let mut events = Vec::new();
    let mut read = access.act_on_shards(division).await.map(|outcomes| replies_of(outcomes, &mut events));
    if matches!(&read, Err(Stop::Failed(Refusal::ShardRepliesTooLong))) {
        let (division, _) = divide(&routes, batch);
        access = Access::unlocked(routes.clone(), deadline);
        read = read_in_turn(&mut access, client, division, &mut events).await;
    }
    let replies = match read {
        Ok(replies) => replies,
        Err(Stop::Failed(why)) if batch.len() == 1 => return Err(Failure::Stopped(0, why)),
        Err(Stop::Failed(why)) => return Err(Failure::Refused(why)),
        Err(Stop::Retry | Stop::NeedsLocks | Stop::NeedsMigration(_)) => {
            return Err(access.take_failure().unwrap_or(Failure::Void));
        }
    };
    access.validate().await?;
    events.iter().for_each(|event| event.publish(&routes.server.pubsub, routes.server.shared().events));
    let took = begun.elapsed() / batch.len() as u32;
    let answers = assemblies.iter().map(|it| Some(Answered { reply: it.reply(&replies, client.protocol())?, took }));
    answers.collect::<Option<Vec<Answered>>>().ok_or(Failure::Void)
}

/// Returns the reads for each shard, and how to assemble each member's reply.
fn divide(routes: &Routes, batch: &[Member]) -> (VecMap<ShardId, Vec<Action>>, Vec<Assembly>) {
    let mut division = Division::default();
    let assemblies = batch.iter().map(|member| division.add(&member.request, &|slot| routes.shard_of(slot))).collect();
    let action = |operation: Operation| match operation {
        Operation::Command { db, args } => Some(Action::Command { db, args }),
        Operation::Put { .. } | Operation::EndArrivals | Operation::EndRequest | Operation::KeepReplies { .. } => None,
    };
    let shares = division.operations.into_iter();
    (
        shares.map(|(shard, operations)| (shard, operations.into_iter().filter_map(action).collect())).collect(),
        assemblies,
    )
}

async fn read_in_turn(
    access: &mut Access,
    client: Client,
    shares: VecMap<ShardId, Vec<Action>>,
    events: &mut Vec<Event>,
) -> Result<ShardReplies, Stop> {
    let (mut all, mut bytes) = (ShardReplies::new(), 0);
    for share in shares {
        access.set_client(client.behind(bytes));
        let replies = replies_of(access.act_on_shards(VecMap::from([share])).await?, events);
        bytes += replies.values().flatten().map(Vec::len).sum::<usize>();
        all.extend(replies);
    }
    Ok(all)
}

fn replies_of(outcomes: VecMap<ShardId, Vec<Outcome>>, all_events: &mut Vec<Event>) -> ShardReplies {
    let mut reply = |outcome: Outcome| match outcome {
        Outcome::Replied { reply, events, .. } => {
            all_events.extend(events);
            Some(reply)
        }
        Outcome::Fetched(_) | Outcome::Stored => None,
    };
    outcomes
        .into_iter()
        .map(|(shard, outcomes)| (shard, outcomes.into_iter().filter_map(&mut reply).collect()))
        .collect()
}
