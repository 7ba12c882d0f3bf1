//! Sends a batch to the leader of its shard, and retries where that is safe.
//!
//! # What is executed how often
//! A batch that was certainly not executed (the request was not sent, or its receiver is not the leader) is retried at the next
//! leader until the client's timeout. A batch of reads is retried after any failure, unless its cost depends on the data and it has
//! run for long: it may have caused the loss of leadership, and would do so again. A batch whose shard does not own its slots was
//! not executed either: [`reroute`] sends its commands to their owners. Writes whose reply was lost are never retried: their
//! clients are told that the outcome is unknown.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::reroute::{Hints, Rerouting};
use super::wire::{Answered, read_logged_answer, request, request_with_texts};
use crate::bus::{Body, Bus, BusError, Class, Urgency};
use crate::cluster::node::errors::{LOST_READ, NO_LEADER, PANICKED, REPLIES_OVER_LIMIT, TOO_LARGE, UNKNOWN};
use crate::cluster::node::router::Target;
use crate::cluster::node::{ClusterNode, services};
use crate::command::CommandOutcome;
use crate::limits::{FORWARD_RETRY, FORWARD_TIMEOUT};
use crate::shard::{CommandBatch, ExecuteOptions, Executed, Mailbox, Moved, Replies, Shard};
use crate::stats::command_log::{LogKind, Relayed};
use crate::types::{NodeId, ShardId};

/// How long to wait for the former leader's reply once a new leader is known.
const GRACE: Duration = Duration::from_millis(500);

/// The first pause before a batch is sent again. A hand-over takes a few of them.
const FIRST_RETRY: Duration = Duration::from_millis(1);

/// A batch of reads that has been in flight for longer is not retried.
const SHORT_READ: Duration = Duration::from_secs(1);

/// Executes a batch on whatever replica may, and waits for its replies. Commands whose slots have migrated follow them.
///
/// There are fewer replies than requests if a script was undone, or if the caller `takes_back` and [`reroute`] hands some back.
pub async fn execute(
    node: &ClusterNode,
    target: &Target,
    batch: &mut CommandBatch,
    mailbox: &Arc<Mailbox>,
    options: ExecuteOptions,
    takes_back: bool,
) -> Replies {
    match execute_at(node, target, batch, mailbox, options).await {
        Ok(replies) => replies,
        Err(moved) => Box::pin(reroute(node, &moved, batch, mailbox, options, takes_back)).await,
    }
}

/// Executes a batch that a shard has given back, at the owners of its slots.
///
/// If the caller `takes_back`, only the requests before the first that may need a second slot are executed and answered.
pub async fn reroute(
    node: &ClusterNode,
    moved: &Moved,
    batch: &CommandBatch,
    mailbox: &Arc<Mailbox>,
    options: ExecuteOptions,
    takes_back: bool,
) -> Replies {
    node.forwarding.count_rerouted();
    let mut bytes = mailbox.take_buffer();
    if batch.condition.is_some() {
        // No other shard knows its watch.
        bytes.reply(options.protocol).null_array();
        return Replies::single(bytes, CommandOutcome::Nothing);
    }
    let deadline = Instant::now() + FORWARD_TIMEOUT;
    let (mut rerouting, mut hints) = (Rerouting::new(batch, moved.shard), Hints::default());
    if takes_back || batch.may_be_handed_back() {
        rerouting.hand_back();
    }
    hints.learn(moved);
    while !rerouting.is_done() && Instant::now() < deadline {
        hints.next_round().await;
        let state = node.state().unwrap_or_default();
        let shares = rerouting.divide(|slot| hints.shard_of(&state, slot).unwrap_or(moved.shard));
        let executing = shares.into_iter().map(|(shard, mut share)| async move {
            let executed = match node.newest_target(shard) {
                Some(target) => execute_at(node, &target, &mut share.batch, &mailbox.sibling(), options).await,
                None => Err(Moved { shard, slots: Vec::new() }),
            };
            (share, executed)
        });
        for (share, executed) in futures_util::future::join_all(executing).await {
            match executed {
                // Where cut replies end is not known. They are all that the caller looks at.
                Ok(replies) if replies.bytes.is_cut() => {
                    bytes = replies.bytes;
                    rerouting.answer(&share, Replies::error(REPLIES_OVER_LIMIT, share.batch.len(), options.protocol));
                }
                Ok(replies) => rerouting.answer(&share, replies),
                Err(moved) => hints.learn(&moved),
            }
        }
    }
    rerouting.finish(bytes, options.protocol)
}

/// Executes a batch on whatever replica of one shard may, and waits for its replies.
///
/// # Errors
/// When nothing was executed because the shard does not own all slots of the batch. Also when the shard has no leader, and
/// the metadata says that it is deleted or lacks one of them.
pub async fn execute_at(
    node: &ClusterNode,
    target: &Target,
    batch: &mut CommandBatch,
    mailbox: &Arc<Mailbox>,
    options: ExecuteOptions,
) -> Result<Replies, Moved> {
    let deadline = Instant::now() + FORWARD_TIMEOUT;
    batch.tracker = mailbox.tracker();
    let commands = batch.len();
    let refused = |text: &str| Ok(Replies::error(text, commands, options.protocol));
    let only_reads = batch.is_read_only();
    let is_long_read = only_reads && !batch.is_short();
    let mut encoded: Option<Bytes> = None;
    let (mut avoid, mut pause) = (None, FIRST_RETRY);
    // A replica that has come to this node after the routing table was made.
    let mut opened_since: Option<Arc<Shard>> = None;
    // A follower may refuse for a long time, because it lags or is waiting to be rebuilt.
    let mut may_ask_replica = only_reads && target.may_read_here(options.policy);
    loop {
        let local = target.local().filter(|shard| shard.is_leader() || may_ask_replica);
        let local = local.or(opened_since.as_ref().filter(|shard| shard.is_leader()));
        let not_leader = if let Some(shard) = local {
            let must_flush = super::server::must_flush_messages(shard, batch);
            match Box::pin(shard.execute(batch, mailbox, options)).await {
                Executed::Done(replies) => {
                    if must_flush {
                        Box::pin(node.flush_messages()).await;
                    }
                    return Ok(replies);
                }
                Executed::Moved(moved) => return Err(moved),
                Executed::Refused(text) => return refused(text),
                Executed::NotLeader(leader) => {
                    may_ask_replica = false;
                    Some(leader)
                }
            }
        } else if let Some(leader) = target.leader(node.number, avoid) {
            let payload = encoded.get_or_insert_with(|| request(batch, options).into()).clone();
            node.forwarding.count_forwarded();
            let sent = Instant::now();
            match call(&node.bus, target, leader, payload, only_reads).await {
                Ok(bytes) => match read_logged_answer(&bytes, commands, |entry| log_here(node, entry, mailbox)) {
                    Ok(Answered::Done(replies, work)) => {
                        mailbox.note_work(work);
                        batch.note_stayed(replies.ends.len());
                        target.heard().note(leader);
                        return Ok(replies);
                    }
                    Ok(Answered::Moved(slots)) => {
                        target.heard().note(leader);
                        return Err(Moved { shard: target.id(), slots });
                    }
                    Ok(Answered::Refused(text)) => return refused(&text),
                    Ok(Answered::LacksText) => {
                        encoded = Some(request_with_texts(batch, options).into());
                        Some(Some(leader))
                    }
                    Ok(Answered::NotLeader(other)) => {
                        target.heard().note_in_vain(leader);
                        avoid = Some(leader);
                        Some(other)
                    }
                    Err(error) => {
                        tracing::error!(%error, "invalid response to forwarded commands");
                        return refused(UNKNOWN);
                    }
                },
                Err(BusError::Panicked) if only_reads => return refused(PANICKED),
                Err(BusError::TooLarge) => return refused(TOO_LARGE),
                Err(error) if is_long_read && !error.is_unsent() && sent.elapsed() > SHORT_READ => {
                    tracing::warn!(shard = target.id().0, %error, "a slow read is not retried on another leader");
                    return refused(LOST_READ);
                }
                Err(error) if error.is_unsent() || only_reads || matches!(error, BusError::Refused(_)) => {
                    target.heard().note_in_vain(leader);
                    avoid = Some(leader);
                    None
                }
                Err(error) => {
                    target.heard().note_in_vain(leader);
                    tracing::debug!(%error, "the response to a forwarded batch was lost");
                    return refused(UNKNOWN);
                }
            }
        } else {
            avoid = None;
            None
        };
        if let Some(Some(leader)) = not_leader {
            target.heard().note(leader);
            if avoid == Some(leader) {
                avoid = None;
            } else if Instant::now() < deadline {
                // Somebody else leads: at once.
                avoid = None;
                tokio::task::yield_now().await;
                if leader != node.number {
                    continue;
                }
            }
        }
        if Instant::now() >= deadline {
            return refused(NO_LEADER);
        }
        tokio::time::sleep(pause).await;
        pause = FORWARD_RETRY.min(pause * 2);
        opened_since = node.shard(target.id());
        if pause == FORWARD_RETRY && is_outdated(node, target.id(), batch) {
            return Err(Moved { shard: target.id(), slots: Vec::new() });
        }
    }
}

/// Logs a slow or large command that another node has executed for a client of this one.
fn log_here(node: &ClusterNode, entry: Relayed, mailbox: &Mailbox) {
    let counters = &node.factory.counters;
    let log = match entry.kind {
        LogKind::Slow => &counters.slowlog.executions,
        LogKind::LargeRequest => &counters.traffic.large_requests,
        LogKind::LargeReply => &counters.traffic.large_replies,
    };
    log.adopt(entry, mailbox.origin());
}

/// Whether the metadata no longer has a shard, or assigns a slot of a batch to another.
fn is_outdated(node: &ClusterNode, shard: ShardId, batch: &CommandBatch) -> bool {
    let state = node.state().unwrap_or_default();
    let is_elsewhere = |slot| state.owners.of(slot).is_some_and(|owner| owner != shard);
    node.is_deleted(shard) || (!batch.has_unscoped_write() && batch.needs().to_set().iter().any(is_elsewhere))
}

/// Sends a batch to a node; gives up soon after it is known that another leads.
async fn call(bus: &Bus, target: &Target, leader: NodeId, payload: Bytes, only_reads: bool) -> Result<Bytes, BusError> {
    let peer = leader.into();
    let asked = async {
        let room = std::future::poll_fn(|context| bus.poll_room(&peer, Class::Forward, context));
        if tokio::time::timeout(FORWARD_TIMEOUT, room).await.is_err() {
            return Err(BusError::Unreachable(
                "the leader in time: too many requests are waiting for the connection".to_owned(),
            ));
        }
        // The bus ends the call if the leader falls silent. As long as it is there, a command takes as long as it takes.
        bus.start_call(&peer, Class::Forward, services::FORWARD, target.id().0, payload.into(), Urgency::Now)?.await
    };
    let Some(shard) = target.local() else { return asked.await };
    let mut leadership = shard.leadership();
    let term = leadership.borrow().term;
    let other_leads = async {
        let elected =
            |now: &crate::raft::Leadership| now.term > term && now.leader.is_some_and(|other| other != leader);
        let elected = leadership.wait_for(elected).await.is_ok();
        if !elected {
            std::future::pending::<()>().await;
        }
        // A leader that has handed over still learns what became of the writes, and answers.
        if !only_reads {
            Box::pin(until_silent(bus, leader)).await;
        }
    };
    tokio::select! {
        biased;
        answer = asked => answer,
        () = other_leads => Err(BusError::Timeout),
    }
}

async fn until_silent(bus: &Bus, node: NodeId) {
    let peer = node.into();
    let sign_of_life = || bus.call(&peer, Class::Raft, services::PRESENCE, 0, Body::default(), GRACE);
    while tokio::join!(sign_of_life(), tokio::time::sleep(GRACE)).0.is_ok() {}
}
