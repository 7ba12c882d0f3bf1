//! Finishes the transactions that have stopped making progress on the shards that this process leads.
//!
//! Timers only choose when to ask; the votes of the transaction's shards decide the outcome. The exception is a *plain
//! pipeline* (of single-slot requests): a shard executes its part alone if the other votes stay unreachable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::routes::Routes;
use crate::clock;
use crate::cluster::node::ClusterNode;
use crate::cluster::participants::Patience;
use crate::limits::{FORGET_COMMIT_AFTER, FORWARD_TIMEOUT};
use crate::ordered::VecMap;
use crate::pubsub::Channels;
use crate::runtime;
use crate::server::Server;
use crate::shard::Shard;
use crate::shard::locks::{Answer, Basis, Call, OpenTransaction, Phase, Response, Step, TransactionId, settle};
use crate::types::ShardId;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A driver gets at least this long for a step, however small `cross-shard-max-ms` is.
const OVERDUE_MIN: Duration = Duration::from_millis(500);
/// The renewal period is `overdue_after` divided by this, to leave time for a lost or late renewal.
const RENEWALS_UNTIL_OVERDUE: u32 = 4;
/// How long a leader tries to get a plain pipeline's votes before it commits alone, at the cost of the pipeline's
/// order. Longer than a failover or a short stall.
const ALONE_AFTER: Duration = Duration::from_secs(8);
/// How long to search for another shard's leader before evaluating the other votes.
const SEARCH: Duration = Duration::from_millis(500);

pub(super) fn first_answer(response: &Response) -> Option<Answer> {
    if let Response::Stepped { answers, .. } = response { answers.first().copied() } else { None }
}

/// Sends `Settle` to some shards, and returns the vote in each response.
pub(super) async fn ask_votes(
    routes: &Routes,
    id: TransactionId,
    shards: &[(ShardId, Basis)],
    patience: Patience,
    vote_of: impl Fn(&Response) -> Option<Answer>,
) -> VecMap<ShardId, Option<Answer>> {
    let mut calls = Vec::with_capacity(shards.len());
    for &(shard, basis) in shards {
        calls.push((shard, Call::from(Step::Settle { id, basis })));
    }
    routes
        .call_all(calls, patience, None)
        .await
        .into_iter()
        .map(|(shard, response)| (shard, vote_of(&response)))
        .collect()
}

/// Runs until the process ends. Each transaction is settled in its own task, so an unavailable shard delays only the
/// transactions that involve it.
pub(in crate::server) async fn settle_forever(server: Arc<Server>) {
    let mut running = BTreeMap::<(ShardId, TransactionId), JoinHandle<()>>::new();
    // A driver counts as lost only at the second consecutive check, so that it has time to reconnect.
    let mut lost = BTreeSet::new();
    while !server.driver.is_ending.load(Relaxed) {
        super::running::unblock_waiters(&server);
        let (overdue_after, were_lost) = (server.counters.cross_shard.overdue_after(), std::mem::take(&mut lost));
        let working = server.driver.renewals.take_due(overdue_after / RENEWALS_UNTIL_OVERDUE);
        if !working.is_empty() {
            runtime::spawn(Routes::new(&server).renew(working));
        }
        running.retain(|_, task| !task.is_finished());
        for shard in server.replicas() {
            let mut overdue = shard.locks.open_transactions(OVERDUE_MIN);
            overdue.retain(|it| match it.phase {
                // The leader cannot tell that this node has restarted, so a follower acts too. `Settle` is safe however
                // far this replica lags.
                Phase::Locked => shard.is_leader() || is_of_earlier_process(&server, it.id),
                Phase::Prepared | Phase::Revocable | Phase::Promised => shard.is_leader(),
                Phase::Committed | Phase::CommittedAlone => shard.is_leader() && it.age >= FORGET_COMMIT_AFTER,
            });
            lost.extend(overdue.iter().map(|it| it.id).filter(|&id| has_lost_driver(&server, id)));
            overdue.retain(|it| it.age >= overdue_after || (lost.contains(&it.id) && were_lost.contains(&it.id)));
            for transaction in overdue {
                running.entry((shard.id(), transaction.id)).or_insert_with(|| {
                    runtime::spawn(settle_one(Routes::new(&server), Arc::clone(&shard), transaction))
                });
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    running.values().for_each(JoinHandle::abort);
}

/// Returns whether a transaction was started on this node before its last restart.
fn is_of_earlier_process(server: &Server, id: TransactionId) -> bool {
    let is_only_candidate = |node: &ClusterNode| {
        node.state().is_some_and(|state| state.nodes.keys().filter(|&&it| id.may_come_from(it)).eq([&node.number]))
    };
    !id.is_of_process(server.driver.random) && server.cluster.as_deref().is_none_or(is_only_candidate)
}

/// Returns whether a transaction's driver has exited, or no node that could be its driver is connected.
fn has_lost_driver(server: &Server, id: TransactionId) -> bool {
    if is_of_earlier_process(server, id) {
        return true;
    }
    let Some(node) = server.cluster.as_deref() else { return false };
    // A node that joined after this copy of the metadata is not listed, and must not count as lost.
    node.state().is_some_and(|state| {
        let mut drivers = state.nodes.keys().filter(|&&number| id.may_come_from(number)).peekable();
        drivers.peek().is_some() && drivers.all(|&number| !node.is_connected(number))
    })
}

async fn settle_one(routes: Routes, shard: Arc<Shard>, transaction: OpenTransaction) {
    let OpenTransaction { id, phase, time, shards: mut others, .. } = transaction;
    others.retain(|&(other, _)| other != shard.id());
    let begun = clock::instant();
    let (step, patience) = loop {
        let now = clock::instant();
        let patience = Patience { search_until: now + SEARCH, answer_by: now + FORWARD_TIMEOUT };
        let votes = ask_votes(&routes, id, &others, patience, Response::vote).await;
        match settle(id, phase, time, votes.into_values()) {
            Some(step) => break (step, patience),
            None if !matches!(phase, Phase::Revocable | Phase::Promised) || !shard.is_leader() => return,
            None if begun.elapsed() >= ALONE_AFTER => break (Step::CommitAlone { id, time }, patience),
            None => tokio::time::sleep(CHECK_INTERVAL).await,
        }
    };
    let is_commit = matches!(step, Step::Commit { .. } | Step::CommitAlone { .. });
    if phase == Phase::Locked && !shard.is_leader() {
        return drop(routes.call_all(vec![(shard.id(), step.into())], patience, None).await);
    }
    let response = shard.participate(step.into()).await;
    if !phase.is_committed() && matches!(first_answer(&response), Some(Answer::Done | Answer::No | Answer::Forgotten)) {
        routes.server.counters.cross_shard.settled.fetch_add(1, Relaxed);
        tracing::info!(shard = shard.id().0, committed = is_commit, "settled an overdue transaction across shards");
        // Only the driver has a trial's keyspace notifications, so report them as lost. Plain pipelines have no trial.
        if let Some(node) = routes.server.cluster.as_ref().filter(|_| is_commit && phase == Phase::Prepared) {
            node.report_unsent(&Channels::default());
        }
    }
}
