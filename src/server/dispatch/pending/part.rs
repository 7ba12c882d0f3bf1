//! One shard's part of a connection's pending commands, and its submission to that shard.

use std::sync::Arc;

use super::How;
use crate::cluster::forwarding;
use crate::cluster::node::lanes::Lane;
use crate::cluster::node::router::Target;
use crate::command::error::OUT_OF_MEMORY;
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::resp::ReplyBuffer;
use crate::server::dispatch::plan::Place;
use crate::server::replies::CANNOT_SERVE_TEXT;
use crate::shard::outcomes::Position;
use crate::shard::{
    CLIENT_LEFT, CommandBatch, ExecuteOptions, Executed, Mailbox, Refusal, Replies, Submission, needs_memory_check,
    wait_done, wait_done_or_give_up,
};
use crate::types::ReadPolicy;

#[derive(Clone, Copy)]
pub(super) enum State {
    /// Queued at the local replica.
    Submitted,
    /// Not submitted: the batch must go to another node, or take the slow path in `finish`.
    Elsewhere,
    /// Rejected, with the error to return for each command.
    Refused(&'static str),
}

/// The destination of some pending requests, and what they require of it.
#[derive(Clone, Copy)]
pub(in crate::server::dispatch) struct Part {
    pub(super) place: Place,
    /// The strictest read policy that its commands have demanded.
    pub(super) policy: ReadPolicy,
    has_message: bool,
}

impl Part {
    pub(super) fn new(place: Place) -> Self {
        Self { place, policy: ReadPolicy::Stale, has_message: false }
    }

    #[inline]
    pub(in crate::server::dispatch) fn demand(&mut self, policy: ReadPolicy) {
        self.policy = self.policy.stricter(policy);
    }

    /// Records that a block includes PUBLISH or SPUBLISH; see `CommandBatch::be_part`.
    pub(in crate::server::dispatch) fn be_part(&mut self) {
        self.has_message = true;
    }

    /// Waits for the replies to a batch that was submitted with `want_ends`, and then frees its lane.
    pub(super) async fn replies(
        self,
        how: &How<'_>,
        (state, _lane): (State, Option<Lane>),
        batch: &mut CommandBatch,
        mailbox: Arc<Mailbox>,
    ) -> Replies {
        let mut replies = Replies::default();
        if self.wait_here(how, state, &mailbox, &mut replies.bytes).await {
            replies.ends = mailbox.take_ends();
        } else {
            if how.cluster.is_some() && self.reads_here(how, batch) {
                // Another part may have woken a bus connection's task, which runs next and only on this thread. Yield,
                // so that its request is sent before the local reads occupy the thread.
                tokio::task::yield_now().await;
            }
            replies = self.finish(how, state, batch, &mailbox).await;
        }
        how.note_slowest(&mailbox);
        replies
    }

    /// Returns whether [`finish`](Self::finish) will execute reads on this thread, which may be slow.
    fn reads_here(self, how: &How<'_>, batch: &CommandBatch) -> bool {
        let replica = if self.policy == ReadPolicy::Lease { Target::serving } else { Target::local };
        batch.is_read_only() && matches!(self.place, Place::Shard(at) if replica(how.router.target(at)).is_some())
    }

    /// Waits for the local replica's replies, and returns whether that replica executed the batch.
    #[inline]
    pub(super) async fn wait_here(self, how: &How<'_>, state: State, mailbox: &Mailbox, out: &mut ReplyBuffer) -> bool {
        let (State::Submitted, Place::Shard(position)) = (state, self.place) else { return false };
        let outcome = match how.cluster.and(how.router.target(position).local()) {
            Some(shard) => wait_done_or_give_up(shard, mailbox, out).await,
            None => wait_done(mailbox, out).await,
        };
        outcome.is_some()
    }

    /// Obtains the replies of a batch that the local replica did not execute: forwards or retries the batch, or answers
    /// each command with an error. Returns no replies for the transaction driver's part, which runs later.
    pub(super) async fn finish(
        self,
        how: &How<'_>,
        state: State,
        batch: &mut CommandBatch,
        mailbox: &Arc<Mailbox>,
    ) -> Replies {
        let Place::Shard(position) = self.place else { return Replies::default() };
        let refusal = match (state, how.cluster) {
            (State::Refused(text), _) => text,
            // This happens only if a shard stops during the conversion to a cluster.
            _ if batch.is_spent() => CANNOT_SERVE_TEXT,
            (State::Submitted | State::Elsewhere, Some(cluster)) => {
                let target = how.router.target(position);
                let options = ExecuteOptions { policy: self.policy, ..how.options };
                // A batch that was rejected because its slots have moved is rerouted directly, not logged again.
                let bounced_by = target.local().filter(|_| matches!(state, State::Submitted) && !mailbox.is_lost());
                return match bounced_by.and_then(|shard| shard.moved(batch)) {
                    Some(moved) => {
                        Box::pin(forwarding::reroute(cluster, &moved, batch, mailbox, options, how.may_transact)).await
                    }
                    None => forwarding::execute(cluster, target, batch, mailbox, options, how.may_transact).await,
                };
            }
            (State::Submitted | State::Elsewhere, None) => match how.router.target(position).local() {
                // The batch may have hit a transaction's lock, for which `Shard::execute` waits.
                Some(shard) => {
                    let options = ExecuteOptions { policy: ReadPolicy::Lease, ..how.options };
                    match Box::pin(shard.execute(batch, mailbox, options)).await {
                        Executed::Done(replies) => return replies,
                        Executed::Refused(text) => text,
                        Executed::NotLeader(_) | Executed::Moved(_) | Executed::Lost(_) => CANNOT_SERVE_TEXT,
                    }
                }
                None => CANNOT_SERVE_TEXT,
            },
        };
        Replies::error(refusal, batch.len(), how.options.protocol)
    }
}

/// Submits a batch to the shard's local replica, if that is the leader and the batch can go straight into its log.
///
/// `lane` identifies the submitted batch, so that its outcome can be looked up if a failover loses the replies. The
/// caller must keep it until the replies have arrived.
pub(super) async fn submit(
    how: &How<'_>,
    (part, batch, lane): (Part, &mut CommandBatch, &mut Option<Lane>),
    mailbox: &Arc<Mailbox>,
    want_ends: bool,
) -> State {
    let Place::Shard(position) = part.place else { return State::Elsewhere };
    if part.has_message {
        batch.be_part();
    }
    let Some(shard) = how.router.target(position).serving() else { return State::Elsewhere };
    // A read-only batch would produce an empty log entry.
    if batch.is_read_only()
        || (part.policy == ReadPolicy::ReadIndex && batch.only_polls())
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
