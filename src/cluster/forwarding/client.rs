//! Sends a batch to the leader of its shard, and retries where that is safe.
//!
//! # Retry rules
//! - A batch that was certainly not executed (it was never sent, or the receiver is not the leader) is retried on the
//!   next leader until the `LeaderSearch` times out.
//! - A batch that the leader cannot use as it was sent is resent to that leader, within the same time limit.
//! - A batch of reads is retried if its response was lost, but not if it panicked. If its cost depends on the data and
//!   it ran for a long time, it is retried only once, because it may have caused the failure.
//! - A batch whose shard does not own its slots was not executed. [`reroute`] sends its commands to the owners.
//! - A write whose reply was lost is retried only if [`recover`] confirms that it was not executed.
//! - No attempt of a write starts after its client has given up.
//! - Reads that the leader returns after a long wait are sent again, unless their client has left.

use std::sync::Arc;
use std::time::Duration;

use super::call::{call_with_batch, connect};
use super::recovery::{cancel, recover};
use super::reroute::{Hints, Rerouting};
use super::wire::{Answered, read_logged_answer, request, request_with_texts};
use crate::bus::BusError;
use crate::clock;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::errors::{LOST_READ, NO_LEADER, PANICKED, REPLIES_OVER_LIMIT, TOO_LARGE, UNKNOWN};
use crate::cluster::node::leader::{LeaderSearch, NoLeader, Replica};
use crate::cluster::node::router::Target;
use crate::command::CommandOutcome;
use crate::limits::FORWARD_TIMEOUT;
use crate::runtime::join_all;
use crate::shard::outcomes::Fate;
use crate::shard::{CLIENT_LEFT, CommandBatch, ExecuteOptions, Executed, Mailbox, Moved, Replies, Shard};
use crate::stats::command_log::{LogKind, Relayed};
use crate::types::{LogIndex, NodeId, ReadPolicy, ShardId};

/// If slow reads fail twice after being in flight for longer than this, the batch is not retried again.
const SHORT_READ: Duration = Duration::from_secs(1);

/// Executes a batch on an eligible replica and returns its replies. Commands whose slots have migrated are rerouted.
///
/// There are fewer replies than requests if a script was undone, or if [`reroute`] stops early.
pub(crate) async fn execute(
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

/// Executes a batch that a shard rejected with `Moved`, on the current owners of its slots.
///
/// If `takes_back` is set or the batch has an undoable script, stops before the first request that may use a second
/// slot. The caller must execute the rest.
pub(crate) async fn reroute(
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
        // The batch depends on a WATCH that only the old shard has, so EXEC fails.
        bytes.reply(options.protocol).null_array();
        return Replies::single(bytes, CommandOutcome::Nothing);
    }
    let deadline = clock::instant() + FORWARD_TIMEOUT;
    let (mut rerouting, mut hints) = (Rerouting::new(batch, moved.shard), Hints::default());
    if takes_back || batch.may_be_handed_back() {
        rerouting.hand_back();
    }
    hints.learn(moved);
    while !rerouting.is_done() && clock::instant() < deadline {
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
        for (share, executed) in join_all(executing).await {
            match executed {
                // Replies truncated at the size limit have no known boundaries. Return their buffer, because the caller
                // checks only that it was truncated.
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

/// Executes a batch on an eligible replica of one shard and returns its replies. If the mailbox says that the batch [is
/// lost](Mailbox::is_lost), the caller has already submitted it once, and this first finds out that attempt's outcome.
///
/// Returns `Moved`, with nothing executed, if the shard does not own all slots of the batch. Also if the shard has no
/// leader, and the metadata shows it as deleted or assigns one of the slots elsewhere.
pub(crate) async fn execute_at(
    node: &ClusterNode,
    target: &Target,
    batch: &mut CommandBatch,
    mailbox: &Arc<Mailbox>,
    options: ExecuteOptions,
) -> Result<Replies, Moved> {
    (batch.tracker, batch.waited) = (mailbox.tracker(), Duration::ZERO);
    let mut search = LeaderSearch::for_client(Some(node), target);
    let mut lane = if batch.is_read_only() { None } else { target.lane() };
    let mut delivery =
        Delivery { node, target, batch, mailbox, options, has_texts: false, was_lost: false, is_cancelled: false };
    let mut last = mailbox.take_lost().map(Outcome::Lost);
    // Try a read on the local replica only once: a follower may keep refusing if it lags or awaits a rebuild.
    if let Some(shard) =
        target.local().filter(|_| delivery.batch.is_read_only() && target.may_read_here(options.policy))
    {
        last = Some(delivery.execute_here(shard).await);
    }
    loop {
        match last {
            Some(Outcome::Done(replies)) => return Ok(replies),
            Some(Outcome::Moved(moved)) => return Err(moved),
            Some(Outcome::Refused(text)) => return Ok(delivery.error(text)),
            None | Some(Outcome::NotLeader(_) | Outcome::Resend(_) | Outcome::Unanswered) => {}
            Some(Outcome::Lost(after)) => {
                mailbox.requester().filter(|_| !delivery.is_cancelled).inspect(|requester| requester.note_fault());
                if let Some(replies) = Box::pin(delivery.recover(after)).await {
                    mailbox.requester().inspect(|requester| requester.note_failure(target.heard().failed_us()));
                    return Ok(replies);
                }
                if !std::mem::replace(&mut delivery.was_lost, true) {
                    search.until = clock::instant() + FORWARD_TIMEOUT;
                }
            }
        }
        let replica = match search.next(|| is_outdated(node, target.id(), delivery.batch)).await {
            Ok(replica) => replica,
            Err(NoLeader::Moved) => return Err(Moved { shard: target.id(), slots: Vec::new() }),
            Err(NoLeader::TimedOut) => {
                mailbox.requester().inspect(|requester| requester.note_fault());
                return Ok(delivery.error(NO_LEADER));
            }
        };
        if !delivery.batch.is_read_only() {
            if let Replica::At(leader) = replica
                && !connect(&node.bus, target, leader).await
            {
                search.missed(&replica, None);
                last = Some(Outcome::Unanswered);
                continue;
            }
            mailbox.requester().inspect(|requester| requester.note_failure(target.heard().failed_us()));
            if mailbox.drops_write() {
                return Ok(delivery.error(CLIENT_LEFT));
            }
        }
        delivery.batch.attempt = lane.as_mut().map(|lane| search.attempt(lane, &replica));
        let outcome = match &replica {
            Replica::Here(shard) => delivery.execute_here(shard).await,
            Replica::At(leader) => delivery.forward(*leader).await,
        };
        match outcome {
            Outcome::NotLeader(_) | Outcome::Resend(_) | Outcome::Unanswered
                if delivery.is_cancelled && mailbox.drops_write() =>
            {
                return Ok(delivery.error(CLIENT_LEFT));
            }
            Outcome::NotLeader(leader) => search.missed(&replica, leader),
            Outcome::Resend(leader) => search.retry_at(leader),
            Outcome::Unanswered => search.missed(&replica, None),
            Outcome::Lost(_) if !delivery.is_cancelled => search.missed(&replica, None),
            Outcome::Done(_) | Outcome::Moved(_) | Outcome::Refused(_) | Outcome::Lost(_) => {}
        }
        last = Some(outcome);
    }
}

/// The result of one attempt to have a batch executed.
enum Outcome {
    Done(Replies),
    /// The shard does not own all slots of the batch. Nothing was executed.
    Moved(Moved),
    /// Each request gets this error.
    Refused(&'static str),
    /// The replica does not serve the batch, and names the leader if it knows one. No write was executed.
    NotLeader(Option<NodeId>),
    /// The leader needs the batch again, with the scripts' sources or a newer log position. Nothing was executed.
    Resend(NodeId),
    /// There is no response, and a retry is safe: the batch was not delivered, or it only reads.
    Unanswered,
    /// The batch may be in the log, after this entry.
    Lost(LogIndex),
}

impl From<Executed> for Outcome {
    fn from(executed: Executed) -> Self {
        match executed {
            Executed::Done(replies) => Self::Done(replies),
            Executed::Moved(moved) => Self::Moved(moved),
            Executed::Refused(text) => Self::Refused(text),
            Executed::NotLeader(leader) => Self::NotLeader(leader),
            Executed::Lost(after) => Self::Lost(after),
        }
    }
}

struct Delivery<'a> {
    node: &'a ClusterNode,
    target: &'a Target,
    batch: &'a mut CommandBatch,
    mailbox: &'a Arc<Mailbox>,
    options: ExecuteOptions,
    /// Whether to include the scripts' source code in the request.
    has_texts: bool,
    /// Whether an earlier attempt of a write, or of a slow read (see `SHORT_READ`), got no response.
    was_lost: bool,
    /// Whether the client gave up on an attempt in flight. That does not count as a failure of the leader.
    is_cancelled: bool,
}

impl Delivery<'_> {
    fn error(&self, text: &str) -> Replies {
        Replies::error(text, self.batch.len(), self.options.protocol)
    }

    async fn execute_here(&mut self, shard: &Arc<Shard>) -> Outcome {
        let must_flush = super::server::must_flush_messages(shard, self.batch);
        let executed = Box::pin(shard.execute(self.batch, self.mailbox, self.options)).await;
        if must_flush && matches!(executed, Executed::Done(_)) {
            Box::pin(self.node.flush_messages()).await;
        }
        executed.into()
    }

    async fn forward(&mut self, leader: NodeId) -> Outcome {
        loop {
            if let Some(outcome) = self.send(leader).await {
                return outcome;
            }
            if self.mailbox.requester().is_some_and(|requester| requester.drops_read(self.batch.waited)) {
                return Outcome::Refused(CLIENT_LEFT);
            }
        }
    }

    /// Sends the batch once. Returns `None` if the leader has returned it because it is still waiting.
    async fn send(&mut self, leader: NodeId) -> Option<Outcome> {
        let Self { node, target, mailbox, options, .. } = *self;
        let sent = clock::instant();
        let payload =
            if self.has_texts { request_with_texts(self.batch, options) } else { request(self.batch, options) };
        node.forwarding.count_forwarded();
        let (batch, is_cancelled) = (&*self.batch, &mut self.is_cancelled);
        let dropped = async {
            match (mailbox.requester(), batch.attempt) {
                (Some(requester), Some(attempt)) => {
                    requester.wait_given_up().await;
                    *is_cancelled = true;
                    // The write's own response is still awaited. It comes first if the leader cannot commit the fence,
                    // as behind a long script.
                    Box::pin(cancel(node, target, attempt)).await;
                    Outcome::Lost(LogIndex(0))
                }
                (Some(requester), None) if batch.has_no_effect() => {
                    requester.wait_read_dropped().await;
                    Outcome::Refused(CLIENT_LEFT)
                }
                _ => std::future::pending().await,
            }
        };
        let answer = tokio::select! {
            biased;
            answer = call_with_batch(&node.bus, target, leader, (batch, options.policy), payload) => answer,
            outcome = dropped => return Some(outcome),
        };
        let bytes = match answer {
            Ok(bytes) => bytes,
            Err(error) => return Some(self.without_answer(&error, sent.elapsed())),
        };
        Some(match read_logged_answer(&bytes, self.batch.len(), |entry| log_here(node, entry, mailbox)) {
            Ok(Answered::Done(replies, work)) => {
                mailbox.note_work(work);
                self.batch.note_stayed(replies.ends.len());
                target.heard().note(leader);
                Outcome::Done(replies)
            }
            Ok(Answered::Moved(slots)) => Outcome::Moved(Moved { shard: target.id(), slots }),
            Ok(Answered::Refused(text)) => Outcome::Done(self.error(&text)),
            Ok(Answered::NotLeader(other)) => Outcome::NotLeader(other),
            Ok(Answered::Lost) => Outcome::Lost(LogIndex(0)),
            Ok(Answered::StillWaiting) => {
                self.batch.waited += sent.elapsed();
                return None;
            }
            Ok(Answered::LacksText) => {
                self.has_texts = true;
                Outcome::Resend(leader)
            }
            Ok(Answered::Outdated(position)) => {
                target.heard().lanes.note_position(position);
                Outcome::Resend(leader)
            }
            Err(error) => {
                tracing::error!(%error, "invalid response to forwarded commands");
                Outcome::Lost(LogIndex(0))
            }
        })
    }

    fn without_answer(&mut self, error: &BusError, waited: Duration) -> Outcome {
        match error {
            BusError::TooLarge => Outcome::Refused(TOO_LARGE),
            _ if error.is_unsent() || matches!(error, BusError::Refused(_)) => Outcome::Unanswered,
            _ if !self.batch.is_read_only() => {
                tracing::debug!(%error, "the response to a forwarded batch was lost");
                Outcome::Lost(LogIndex(0))
            }
            BusError::Panicked => Outcome::Refused(PANICKED),
            _ if !self.batch.is_short() && waited > SHORT_READ && std::mem::replace(&mut self.was_lost, true) => {
                tracing::warn!(shard = self.target.id().0, %error, "a slow read is not retried on another leader");
                Outcome::Refused(LOST_READ)
            }
            _ => Outcome::Unanswered,
        }
    }

    /// Returns the last attempt's replies, errors if its outcome is unknown, or `None` if it was not executed.
    async fn recover(&self, after: LogIndex) -> Option<Replies> {
        let Self { node, target, mailbox, options, .. } = *self;
        let kept = match recover(node, target, (self.batch.attempt, after), FORWARD_TIMEOUT).await {
            Fate::Executed { replies, .. } => replies,
            Fate::NotExecuted => return None,
            Fate::Unknown => return Some(self.error(UNKNOWN)),
        };
        let outcome = kept.last().map_or(CommandOutcome::Done, |last| Replies::outcome_of(last));
        let mut replies = Replies { outcome, ..Replies::default() };
        for reply in kept {
            replies.bytes.push(reply);
            replies.ends.push(replies.bytes.len());
        }
        let mut reads = self.batch.trailing_reads();
        if !reads.is_empty() && replies.ends.len() + reads.len() == self.batch.len() {
            // No replies are kept for the reads after the last write, so execute them now. They must see the writes.
            let options = ExecuteOptions { policy: options.policy.stricter(ReadPolicy::Lease), ..options };
            let mut rest = execute_boxed(node, target, &mut reads, mailbox, options).await;
            replies.ends.extend(rest.ends.iter().map(|end| replies.bytes.len() + end));
            replies.bytes.append(&mut rest.bytes);
            replies.outcome = rest.outcome;
        }
        Some(replies)
    }
}

/// Boxes the future, because the compiler cannot otherwise prove that the recursion is `Send`.
fn execute_boxed<'a>(
    node: &'a ClusterNode,
    target: &'a Target,
    batch: &'a mut CommandBatch,
    mailbox: &'a Arc<Mailbox>,
    options: ExecuteOptions,
) -> futures_util::future::BoxFuture<'a, Replies> {
    Box::pin(execute(node, target, batch, mailbox, options, false))
}

/// Logs a slow or large command that another node executed for a client of this node.
fn log_here(node: &ClusterNode, entry: Relayed, mailbox: &Mailbox) {
    let counters = &node.factory.counters;
    let log = match entry.kind {
        LogKind::Slow => &counters.slowlog.executions,
        LogKind::LargeRequest => &counters.traffic.large_requests,
        LogKind::LargeReply => &counters.traffic.large_replies,
    };
    log.adopt(entry, mailbox.origin());
}

/// Returns whether the metadata no longer has the shard, or assigns one of the batch's slots to another shard.
/// The slots of a batch with an unscoped write do not count.
fn is_outdated(node: &ClusterNode, shard: ShardId, batch: &CommandBatch) -> bool {
    let state = node.state().unwrap_or_default();
    let is_elsewhere = |slot| state.owners.of(slot).is_some_and(|owner| owner != shard);
    node.is_deleted(shard) || (!batch.has_unscoped_write() && batch.needs().to_set().iter().any(is_elsewhere))
}
