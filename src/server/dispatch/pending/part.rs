//! One shard's part of a connection's pending commands, and its submission to that shard.

use std::sync::Arc;

use super::How;
use crate::cluster::forwarding;
use crate::cluster::node::lanes::Lane;
use crate::cluster::node::router::Target;
use crate::command::error::OUT_OF_MEMORY;
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::resp::ReplyBuffer;
use crate::server::dispatch::driven::is_whole;
use crate::server::dispatch::plan::Place;
use crate::server::replies::CANNOT_SERVE_TEXT;
use crate::shard::outcomes::Position;
use crate::shard::{
    CLIENT_LEFT, CommandBatch, ExecuteOptions, Executed, Mailbox, Refusal, Submission, needs_memory_check, wait_done,
    wait_done_or_give_up,
};
use crate::types::ReadPolicy;

#[derive(Clone, Copy, Default)]
pub(super) enum State {
    /// Queued at the local replica.
    Submitted,
    /// Not submitted: the batch must go to another node, or take the slow path in `finish`.
    #[default]
    Elsewhere,
    /// Rejected, with the error to return for each command.
    Refused(&'static str),
}

pub(in crate::server::dispatch) struct ShardBatch {
    pub(super) place: Place,
    pub(super) batch: CommandBatch,
    /// The strictest read policy that its commands have demanded.
    pub(super) policy: ReadPolicy,
    /// The mailbox for the replies. The first part uses the client's own.
    pub(super) mailbox: Option<Arc<Mailbox>>,
    pub(super) state: State,
    /// Identifies the submitted batch, so that its outcome can be looked up if a failover loses the replies.
    pub(super) lane: Option<Lane>,
    pub(super) replies: ReplyBuffer,
    /// The end offset of each reply.
    pub(super) ends: Vec<usize>,
    pub(super) taken: usize,
}

impl Default for ShardBatch {
    fn default() -> Self {
        Self {
            place: Place::Driver,
            batch: CommandBatch::default(),
            policy: ReadPolicy::Stale,
            mailbox: None,
            state: State::default(),
            lane: None,
            replies: ReplyBuffer::default(),
            ends: Vec::new(),
            taken: 0,
        }
    }
}

impl ShardBatch {
    #[inline]
    pub(in crate::server::dispatch) fn demand(&mut self, policy: ReadPolicy) {
        self.policy = self.policy.stricter(policy);
    }

    /// Calls `CommandBatch::be_part`. Used for a pipelined block that includes PUBLISH or SPUBLISH.
    pub(in crate::server::dispatch) fn be_part(&mut self) {
        self.batch.be_part();
    }

    /// Returns the range of the next reply in `replies`.
    pub(super) fn next(&mut self) -> std::ops::Range<usize> {
        let start = if self.taken == 0 { 0 } else { self.ends[self.taken - 1] };
        self.taken += 1;
        start..self.ends[self.taken - 1]
    }

    /// Returns whether the part's last requests have no reply because they were not executed. Also true for a part that
    /// was never submitted, so that the driver gets all its requests.
    #[inline]
    pub(super) fn is_handed_back(&self) -> bool {
        self.ends.len() < self.batch.len() && is_whole(&self.replies, &self.ends)
    }

    /// Returns whether [`finish`](Self::finish) will execute reads on this thread, which may be slow.
    pub(super) fn reads_here(&self, how: &How<'_>) -> bool {
        let replica = if self.policy == ReadPolicy::Lease { Target::serving } else { Target::local };
        self.batch.is_read_only() && matches!(self.place, Place::Shard(at) if replica(how.router.target(at)).is_some())
    }

    /// Waits for the local replica's replies, and returns whether that replica executed the batch.
    #[inline]
    pub(super) async fn wait_here(&self, how: &How<'_>, mailbox: &Mailbox, out: &mut ReplyBuffer) -> bool {
        let (State::Submitted, Place::Shard(position)) = (self.state, self.place) else { return false };
        let outcome = match how.cluster.and(how.router.target(position).local()) {
            Some(shard) => wait_done_or_give_up(shard, mailbox, out).await,
            None => wait_done(mailbox, out).await,
        };
        outcome.is_some()
    }

    /// Obtains the replies of a batch that the local replica did not execute: forwards or retries the batch, or answers
    /// each command with an error. Does nothing for the transaction driver's batch, which runs later.
    pub(super) async fn finish(&mut self, how: &How<'_>, mailbox: &Arc<Mailbox>) {
        let Place::Shard(position) = self.place else { return };
        let refusal = match (self.state, how.cluster) {
            (State::Refused(text), _) => text,
            // This happens only if a shard stops during the conversion to a cluster.
            _ if self.batch.is_spent() => CANNOT_SERVE_TEXT,
            (State::Submitted | State::Elsewhere, Some(cluster)) => {
                let target = how.router.target(position);
                let options = ExecuteOptions { policy: self.policy, ..how.options };
                // A batch that was rejected because its slots have moved is rerouted directly, not logged again.
                let bounced_by =
                    target.local().filter(|_| matches!(self.state, State::Submitted) && !mailbox.is_lost());
                let delivered = match bounced_by.and_then(|shard| shard.moved(&self.batch)) {
                    Some(moved) => {
                        Box::pin(forwarding::reroute(cluster, &moved, &self.batch, mailbox, options, how.may_transact))
                            .await
                    }
                    None => {
                        forwarding::execute(cluster, target, &mut self.batch, mailbox, options, how.may_transact).await
                    }
                };
                (self.replies, self.ends) = (delivered.bytes, delivered.ends);
                return;
            }
            (State::Submitted | State::Elsewhere, None) => match how.router.target(position).local() {
                // The batch may have hit a transaction's lock, for which `Shard::execute` waits.
                Some(shard) => {
                    let options = ExecuteOptions { policy: ReadPolicy::Lease, ..how.options };
                    match Box::pin(shard.execute(&mut self.batch, mailbox, options)).await {
                        Executed::Done(replies) => {
                            (self.replies, self.ends) = (replies.bytes, replies.ends);
                            return;
                        }
                        Executed::Refused(text) => text,
                        Executed::NotLeader(_) | Executed::Moved(_) | Executed::Lost(_) => CANNOT_SERVE_TEXT,
                    }
                }
                None => CANNOT_SERVE_TEXT,
            },
        };
        for _ in 0..self.batch.len() {
            self.replies.reply(how.options.protocol).error(refusal);
            self.ends.push(self.replies.len());
        }
    }
}

/// Submits a batch to the shard's local replica, if that is the leader and the batch can go straight into its log.
pub(super) async fn submit(
    (batch, lane): (&mut CommandBatch, &mut Option<Lane>),
    how: &How<'_>,
    (place, policy): (Place, ReadPolicy),
    mailbox: &Arc<Mailbox>,
    want_ends: bool,
) -> State {
    let Place::Shard(position) = place else { return State::Elsewhere };
    let Some(shard) = how.router.target(position).serving() else { return State::Elsewhere };
    // A read-only batch would produce an empty log entry.
    if batch.is_read_only()
        || (policy == ReadPolicy::ReadIndex && batch.only_polls())
        || shard.executes_alone(batch)
        || shard.turns_away(batch)
        || shard.search.is_behind()
        || shard.events.blocked().may_be_overtaken_by(batch)
        || (how.cluster.is_some() && forwarding::must_flush_messages(shard, batch))
    {
        return State::Elsewhere;
    }
    if shard.reads.prefetches_rows() {
        Box::pin(shard.prefetch_rows(batch)).await;
    }
    if needs_memory_check(shard, batch) {
        return State::Elsewhere;
    }
    if shard.space.must_wait_for_eviction(batch) && !Box::pin(how.counters.budget.room()).await {
        return State::Refused(OUT_OF_MEMORY);
    }
    if want_ends {
        batch.want_ends();
    }
    if how.cluster.is_some() {
        *lane = how.router.target(position).lane();
        let now = Position { term: shard.group().applied_term(), index: shard.applied_index() };
        batch.attempt = lane.as_mut().map(|lane| lane.attempt(now, false));
    }
    loop {
        if mailbox.drops_write() {
            return State::Refused(CLIENT_LEFT);
        }
        // With several parts, keep the batch's commands (`Lent`): the driver may need them if one part is handed back.
        let submission = if want_ends { Submission::Lent(batch) } else { Submission::Given(batch) };
        match shard.submit(submission, mailbox, how.options.protocol, how.options.touch) {
            Ok(()) => {
                if batch.len() > LOOK_AHEAD_COMMANDS_MAX && batch.only_polls() {
                    // The replies may be ready at once, and a long pipeline must not monopolize the thread.
                    tokio::task::yield_now().await;
                }
                return State::Submitted;
            }
            Err(Refusal::Full) => shard.room().await,
            Err(Refusal::DiskFull) => return State::Refused(shard.space.refusal()),
            Err(Refusal::Stopped) if how.cluster.is_some() => return State::Elsewhere,
            Err(Refusal::Stopped) => {
                return State::Refused("ERR the server is shutting down or the shard has stopped");
            }
        }
    }
}
