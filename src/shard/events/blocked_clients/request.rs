//! A blocking request, from its registration until it is served or stops waiting.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use tokio::sync::{Notify, watch};

use super::yielding::yield_to_consumers;
use super::{BlockedClient, Stage, may_claim};
use crate::clock;
use crate::command::error::CROSS_SLOT;
use crate::command::streams::{consumer_group, stream_wait};
use crate::command::{CommandOutcome, Waiting};
use crate::limits::{FORWARD_TIMEOUT, LOCK_WAIT_MAX};
use crate::raft::{Leadership, Role};
use crate::resp::{Protocol, ReplyBuffer};
use crate::shard::events::key_events::KeySubscriber;
use crate::shard::locks::{Mode, SLOTS_LOCKED, Ticket};
use crate::shard::outcomes::Attempt;
use crate::shard::queue::command_batch::{CommandBatch, Step};
use crate::shard::queue::mailbox::Mailbox;
use crate::shard::write::cross_engine::ScratchRun;
use crate::shard::{ExecuteOptions, Executed, SentTo, Shard, wait_done};
use crate::storage::store::Store;
use crate::storage::{EncodingSettings, Kind};
use crate::types::slot::slot_of;
use crate::types::{Db, LogIndex, NodeId, ReadPolicy};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unserved {
    TimedOut,
    Cancelled,
    /// This replica is not the leader. Contains the leader, if known.
    NotLeader(Option<NodeId>),
    /// The shard does not own the first key's slot, or has given away the slot of another key.
    Moved {
        /// The shard to try next.
        sent_to: SentTo,
        /// Whether the shard owned the slot when the client registered.
        has_waited: bool,
    },
}

#[derive(Debug)]
pub enum Blocked {
    /// The reply, possibly truncated at the output limit.
    Served(ReplyBuffer),
    Refused(&'static str),
    Unserved(Unserved),
    /// See [`Executed::Lost`].
    Lost(LogIndex),
}

#[derive(Default)]
pub struct CallOff {
    done: AtomicBool,
    changed: Notify,
}

impl CallOff {
    pub fn call_off(&self) {
        self.done.store(true, Ordering::Release);
        self.changed.notify_waiters();
        self.changed.notify_one();
    }

    pub(crate) fn is_off(&self) -> bool {
        self.done.load(Ordering::Acquire)
    }

    pub async fn wait(&self) {
        while !self.is_off() {
            self.changed.notified().await;
        }
    }
}

/// A blocked client's registration. Dropping it unregisters the client.
struct Place<'a> {
    shard: &'a Arc<Shard>,
    order: u64,
    keys: Vec<(Db, Vec<u8>)>,
    mailbox: Arc<Mailbox>,
    wake: Arc<Notify>,
    given: Arc<Notify>,
    /// False for a stream read whose `$` was not resolved, because it had data to read at once or was going to fail.
    is_prepared: bool,
    /// Whether the command has been executed here at least once.
    has_run: AtomicBool,
}

impl Place<'_> {
    /// If there are claims, makes a final attempt that ignores them, so that a stale claim cannot cause a timeout.
    fn attempt_before_timeout(&self) {
        let blocked = &self.shard.events.blocked;
        if blocked.has_claims() {
            blocked.state.lock().clients.entry(self.order).and_modify(|client| client.is_leaving = true);
            self.shard.serve_keys(&self.keys, Some(self.order));
        }
    }

    /// Resubmits the command of a client that hit a lock. Returns false if the queue is full.
    fn serve_in_turn(&self) -> bool {
        let store = self.shard.replica_unless_busy();
        let mut state = self.shard.events.blocked.state.lock();
        let Some(client) = state.clients.get_mut(&self.order) else { return false };
        client.serve(self.shard, client.needs_memory_check(store.as_deref()))
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        // Any element reserved for or left by this client goes to the next one. Readers consume nothing.
        if self.shard.events.blocked.leave(self.order).is_some_and(|left| left.stage == Stage::Served && !left.is_read)
        {
            self.shard.serve_keys(&self.keys, None);
        }
        if self.shard.events.probes.any() {
            self.keys.iter().for_each(|(db, key)| self.shard.events.probes.wake(*db, key));
        }
    }
}

impl Shard {
    /// Executes a blocking request at the leader and waits for its result. `order` is the client's previous queue
    /// position, at this leader or an earlier one. The reply is truncated at `reply_max_bytes`; 0 means no limit.
    pub async fn execute_blocking(
        self: &Arc<Self>,
        batch: &mut CommandBatch,
        options: ExecuteOptions,
        deadline: Option<Instant>,
        order: &mut Option<u64>,
        call_off: &CallOff,
        reply_max_bytes: usize,
    ) -> Blocked {
        if order.is_none() && self.events.blocked.has_claims() {
            Box::pin(yield_to_consumers(self, batch)).await;
        }
        let mut request = BlockingRequest { shard: self, batch, options, deadline, order, call_off, reply_max_bytes };
        loop {
            if let Some(blocked) = request.wait_once().await {
                return blocked;
            }
        }
    }

    /// Runs a request on an empty store, where only its arguments can be wrong. Returns the error reply if it fails.
    pub(super) fn wrong_arguments(&self, step: &Step, protocol: Protocol) -> Option<ReplyBuffer> {
        let (mut nothing, now) = (Store::scratch(&EncodingSettings::DEFAULT), self.time.of_read(clock::now()));
        let mut replies = ReplyBuffer::default();
        let reply = replies.reply(protocol);
        let tried = ScratchRun::new(self, &mut nothing, now).run_steps(0, std::slice::from_ref(step), false, reply);
        matches!(tried, Ok((_, CommandOutcome::Failed(_)))).then_some(replies)
    }
}

struct BlockingRequest<'a> {
    shard: &'a Arc<Shard>,
    batch: &'a mut CommandBatch,
    options: ExecuteOptions,
    deadline: Option<Instant>,
    order: &'a mut Option<u64>,
    call_off: &'a CallOff,
    reply_max_bytes: usize,
}

impl<'a> BlockingRequest<'a> {
    /// Returns `None` if the request must be retried from the start.
    async fn wait_once(&mut self) -> Option<Blocked> {
        let Self { shard, call_off, .. } = *self;
        if !shard.is_leader() || shard.barrier(self.policies().0).await.is_err() {
            return Some(self.not_leader());
        }
        // A client that returns to its queue position was already admitted.
        if shard.space.lacks_disk_for_batch(self.batch) && self.order.is_none() {
            return Some(Blocked::Refused(shard.space.refusal()));
        }
        let Some(step) = self.batch.single() else { return Some(Blocked::Refused("ERR this command cannot wait")) };
        let Some(waiting) = Waiting::of(step.spec, &step.borrowed()) else {
            return Some(Blocked::Refused("ERR this command cannot wait"));
        };
        if waiting.kind != Kind::Stream
            && let Some(error) = shard.wrong_arguments(&step, self.options.protocol)
        {
            return Some(Blocked::Served(error));
        }
        let leadership = shard.leadership();
        let keys: Vec<(Db, Vec<u8>)> =
            waiting.keys(step.spec, &step.borrowed()).into_iter().map(|key| (step.db, key.to_vec())).collect();
        let mut arriving = None;
        if let Some(slot) = keys.first().map(|(_, key)| slot_of(key)).filter(|&slot| !shard.slots.owns(slot)) {
            arriving = shard.events.blocked.arriving.try_read().ok();
            shard.slots.wait_for_take(&[slot]).await;
        }
        let mut ticket = None;
        if self.order.is_none() && shard.meets_lock(self.batch) {
            // The keys may look empty although the transaction that fills them is already visible on other shards.
            let turn = shard.wait_in_line(self.batch.lock_names(), Mode::Shared, clock::instant() + LOCK_WAIT_MAX);
            ticket = tokio::select! {
                ticket = turn => ticket,
                () = call_off.wait() => None,
            };
            if ticket.is_none() && !call_off.is_off() {
                return Some(if shard.is_leader() { Blocked::Refused(SLOTS_LOCKED) } else { self.not_leader() });
            }
        }
        if call_off.is_off() {
            // The client left during one of the waits above.
            return Some(Blocked::Unserved(Unserved::Cancelled));
        }
        let makes_consumer = self.order.is_none() && consumer_group(&step.borrowed()).is_some();
        let (place, stage) = match shard.wait_for_read().await.map(|store| self.block(&store, step, waiting, keys)) {
            Some(Ok(entered)) => entered,
            Some(Err(blocked)) => return Some(blocked),
            None => return Some(self.not_leader()),
        };
        // An idle client had nothing to read when it registered. A `New` client must still be tried.
        if stage == Stage::New {
            let until = clock::instant() + FORWARD_TIMEOUT;
            while !shard.serve_keys(&place.keys, Some(place.order)) && !call_off.is_off() && clock::instant() < until {
                shard.room().await;
            }
        }
        shard.events.blocked.settle(place.order);
        drop((arriving, ticket));
        let blocked = self.wait_until_served(&place, leadership).await;
        if makes_consumer && !place.has_run.load(Ordering::Relaxed) {
            // The consumer was not created. Clear the position, so that a retry counts as new and creates it.
            *self.order = None;
        }
        blocked
    }

    /// Returns the read policies that must be met before the client is registered, and before it may time out. A write
    /// that is served goes through the log, so it need not wait for a majority twice, nor let later pushes overtake it.
    fn policies(&self) -> (ReadPolicy, ReadPolicy) {
        let policy = self.options.policy.stricter(ReadPolicy::Lease);
        (if self.batch.is_read_only() { policy } else { ReadPolicy::Lease }, policy)
    }

    fn not_leader(&self) -> Blocked {
        Blocked::Unserved(Unserved::NotLeader(self.shard.leader().filter(|_| !self.shard.is_leader())))
    }

    /// Redirects the client to the shard that received the slot of its first key.
    fn moved_away(&self, keys: &[(Db, Vec<u8>)], has_waited: bool) -> Unserved {
        let (id, slots) = (self.shard.id, &self.shard.slots);
        let slot = keys.first().map(|(_, key)| slot_of(key));
        // If this shard still owns that slot, the client retries here and gets the proper error.
        let sent_to = slot.and_then(|slot| if slots.owns(slot) { Some(id) } else { slots.sent_to(slot) });
        Unserved::Moved { sent_to: SentTo(sent_to), has_waited }
    }

    /// Registers the client for its keys, if the shard owns them. Holding the store's lock prevents entries from being
    /// applied between checking the keys and registering.
    fn block(
        &mut self,
        store: &Store,
        step: Step,
        waiting: Waiting,
        keys: Vec<(Db, Vec<u8>)>,
    ) -> Result<(Place<'a>, Stage), Blocked> {
        let Self { shard, options, .. } = *self;
        let mailbox = Mailbox::new();
        mailbox.set_tracker(self.batch.tracker);
        mailbox.limit_replies(self.reply_max_bytes);
        let is_read = self.batch.is_read_only();
        let (wake, given) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let group = consumer_group(&step.borrowed());
        let writes_to_disk = !is_read && keys.iter().any(|(db, key)| !store.is_in_memory(*db, key));
        let disk_elements = if writes_to_disk { step.spec.holds.elements(&step.borrowed()) } else { 0 };
        let mut is_prepared = true;
        if !store.owns_all() {
            if keys.first().is_some_and(|(_, key)| !store.owns(slot_of(key))) {
                return Err(Blocked::Unserved(self.moved_away(&keys, false)));
            }
            // A command with keys in several slots may have been accepted while one shard owned all slots. This check
            // includes keys that are not waited for, such as BLMOVE's destination.
            if !self.batch.needs().are_owned(store) {
                return Err(Blocked::Refused(CROSS_SLOT));
            }
        }
        let (mut stage, mut first, mut later, mut reads) = (Stage::New, None, None, None);
        if waiting.kind == Kind::Stream {
            let shared = shard.shared();
            let context = shard.read_context(store, &shared, step.db, clock::now());
            let wait = stream_wait(&context, &step.borrowed()).ok().flatten();
            is_prepared = wait.is_some();
            reads = Some(Step { args: wait.map_or(step.args.clone(), |wait| wait.args), ..step });
            if let Some(step) = reads.as_ref().filter(|_| is_prepared) {
                if self.batch.is_read_only() {
                    *self.batch = batch_of(step, None);
                    stage = Stage::Idle;
                } else if self.order.is_some() && !may_claim(step) {
                    (first, stage) = (Some(batch_of(step, self.batch.attempt)), Stage::Idle);
                } else {
                    // Run the command once even if there is nothing to read. That creates the consumer, and for CLAIM
                    // an index that this replica may lack.
                    later = Some(batch_of(step, self.batch.attempt));
                }
            }
        }
        let client = BlockedClient {
            batch: first.unwrap_or_else(|| self.batch.clone()),
            reads,
            later,
            keys: keys.clone(),
            kind: waiting.kind,
            stage,
            options,
            mailbox: Arc::clone(&mailbox),
            wake: Arc::clone(&wake),
            given: Arc::clone(&given),
            is_read,
            disk_elements,
            again: false,
            is_leaving: false,
            group,
        };
        let order = *self.order.insert(shard.events.blocked.enter(client, *self.order));
        Ok((Place { shard, order, keys, mailbox, wake, given, is_prepared, has_run: AtomicBool::new(false) }, stage))
    }

    /// Waits until the client is served or stops waiting. Returns `None` if it must register again.
    async fn wait_until_served(
        &mut self,
        place: &Place<'_>,
        mut leadership: watch::Receiver<Leadership>,
    ) -> Option<Blocked> {
        let Self { shard, options, deadline, call_off, .. } = *self;
        let options = ExecuteOptions { policy: ReadPolicy::Lease, ..options };
        let mut replies = ReplyBuffer::default();
        let mut end: Option<Unserved> = None;
        // While the client holds a ticket, it counts as being served, but its command is not in flight.
        let mut ticket: Option<Ticket> = None;
        // A client that hit a lock may have an element waiting, so it does not time out before this instant.
        let mut held_until: Option<Instant> = None;
        let (met, needed) = self.policies();
        let mut confirming = (met != needed).then(|| Box::pin(shard.barrier(needed)));
        loop {
            if let Some(end) = end.filter(|_| ticket.is_some() || shard.events.blocked.leave_unless_served(place.order))
            {
                return Some(Blocked::Unserved(end));
            }
            let its_turn = async {
                match &ticket {
                    Some(ticket) => ticket.granted().await,
                    None => std::future::pending().await,
                }
            };
            let due = async {
                match deadline.map(|at| held_until.map_or(at, |until| until.max(at))) {
                    Some(at) if end.is_none() => tokio::time::sleep_until(at.into()).await,
                    _ => std::future::pending().await,
                }
            };
            let called_off = async {
                if end.is_some() {
                    std::future::pending::<()>().await;
                }
                call_off.wait().await;
            };
            let other_leads = async {
                let _ = leadership.wait_for(|now| now.role != Role::Leader).await;
                // Check this only after the wait, because the shard may have joined a cluster meanwhile.
                if end.is_some() || !shard.is_replicated() {
                    std::future::pending::<()>().await;
                }
            };
            let may_time_out = confirming.is_none();
            let confirmed = async {
                match &mut confirming {
                    Some(barrier) => barrier.await.is_ok(),
                    None => std::future::pending().await,
                }
            };
            let outcome = tokio::select! {
                biased;
                outcome = wait_done(&place.mailbox, &mut replies) => outcome,
                () = place.wake.notified() => match shard.execute(self.batch, &place.mailbox, options).await {
                    Executed::Done(done) => {
                        replies = done.bytes;
                        Some(done.outcome)
                    }
                    Executed::Refused(SLOTS_LOCKED) => {
                        place.mailbox.note_lock();
                        None
                    }
                    Executed::Refused(text) => return Some(Blocked::Refused(text)),
                    Executed::Lost(after) => return Some(Blocked::Lost(after)),
                    Executed::NotLeader(_) | Executed::Moved(_) => None,
                },
                is_confirmed = confirmed => {
                    confirming = None;
                    if !is_confirmed {
                        end.get_or_insert(Unserved::NotLeader(shard.leader().filter(|_| !shard.is_leader())));
                    }
                    continue;
                }
                () = due, if may_time_out => {
                    place.attempt_before_timeout();
                    end = Some(Unserved::TimedOut);
                    continue;
                }
                () = called_off => {
                    end = Some(Unserved::Cancelled);
                    continue;
                }
                () = place.given.notified(), if end.is_none() => {
                    end = Some(self.moved_away(&place.keys, true));
                    continue;
                }
                () = other_leads => {
                    end = Some(Unserved::NotLeader(shard.leader()));
                    continue;
                }
                () = shard.reads.stuck(), if end.is_some() => {
                    place.mailbox.give_up(shard.applied_index());
                    continue;
                }
                () = its_turn => {
                    if place.serve_in_turn() {
                        ticket = None;
                    } else if shard.lifecycle.is_out_of_service() {
                        return Some(self.not_leader());
                    } else {
                        shard.room().await;
                    }
                    continue;
                }
            };
            let Some(outcome) = outcome else {
                if let Some(after) = place.mailbox.take_lost() {
                    return Some(Blocked::Lost(after));
                }
                let is_moved = shard.moved(self.batch).is_some();
                if place.mailbox.take_met_lock() && !is_moved && shard.is_leader() {
                    let until = *held_until.get_or_insert_with(|| clock::instant() + LOCK_WAIT_MAX);
                    end = end.filter(|&end| end != Unserved::TimedOut || clock::instant() >= until);
                    ticket = Some(shard.locks.take_ticket(self.batch.lock_names(), Mode::Shared));
                    continue;
                }
                return Some(if is_moved {
                    Blocked::Unserved(self.moved_away(&place.keys, true))
                } else {
                    self.not_leader()
                });
            };
            held_until = None;
            place.has_run.store(true, Ordering::Relaxed);
            if !matches!(outcome, CommandOutcome::Nothing) {
                return Some(Blocked::Served(replies));
            }
            replies = ReplyBuffer::default();
            if let Some(end) = end {
                // Nothing was found. The client stays marked as being served, so it is not served again.
                return Some(Blocked::Unserved(end));
            }
            if !place.is_prepared {
                // The entries seen at registration are gone, and `$` was never resolved, so start over.
                return None;
            }
            if shard.events.blocked.set_idle(place.order) {
                shard.serve_keys(&place.keys, None);
            }
        }
    }
}

fn batch_of(step: &Step, attempt: Option<Attempt>) -> CommandBatch {
    let mut batch = CommandBatch::default();
    batch.attempt = attempt;
    batch.push(step.spec, step.db, &step.borrowed());
    batch
}
