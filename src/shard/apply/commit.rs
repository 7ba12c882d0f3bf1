//! Applies the steps of transactions across shards, and executes the work of a commit.
//!
//! The work goes through the ordinary write path, at the transaction's time. Its replies never affect the lock state.

use std::sync::atomic::Ordering;

use smallvec::{SmallVec, smallvec};

use super::guard::{NOT_OWNED, owns_keys};
use super::outcome::SKIPPED_AFTER_PANIC;
use super::{Execution, UNREAD_REPLY_MAX_BYTES};
use crate::clock::Tick;
use crate::command::events::EventFilter;
use crate::command::{CommandSpec, Shared, table};
use crate::fail_point::FailPoint;
use crate::level::Level;
use crate::limits::{BULK_MAX_BYTES_MAX, KEPT_REPLIES_MAX_BYTES, LOOK_AHEAD_COMMANDS_MAX, SHORT_WRITE_MAX_BYTES};
use crate::pubsub::Channels;
use crate::pubsub::TrackerId;
use crate::resp::{Protocol, Reply, ReplyBuffer};
use crate::shard::ChangedKeys;
use crate::shard::locks::{Answer, Client, Command, Operation, PendingSteps, Phase, Step, TransactionId, Work};
use crate::shard::log_entry::{Header, Record};
use crate::shard::queue::Settings;
use crate::shard::recovery::panics::Part;
use crate::shard::space::free_memory::limit_replies;
use crate::stats::planted::Bug;
use crate::storage::hash::IgnoredAccesses;
use crate::storage::{Address, LookUp, StorageError, StorageResult};
use crate::types::UnixMs;
use crate::types::slot::slot_of;

/// Replaces a commit's reply that exceeds the client's output buffer limit.
const REPLY_OVER_LIMIT: &[u8] =
    b"-ERR the reply is longer than client-output-buffer-limit allows; the command was executed all the same\r\n";

fn too_new(detail: String) -> StorageError {
    StorageError::TooNew { what: "log entry", detail }
}

/// Returns the probable keys of the first few operations, for prefetching.
fn look_ups(operations: &[Operation]) -> SmallVec<[LookUp<'_>; LOOK_AHEAD_COMMANDS_MAX]> {
    let keys = operations.iter().take(LOOK_AHEAD_COMMANDS_MAX).filter_map(|operation| match operation {
        Operation::Command { db, args } => Some(LookUp { at: Address::new(*db, args.get(1)?), member: None }),
        Operation::Put { .. } | Operation::EndArrivals | Operation::EndRequest | Operation::KeepReplies { .. } => None,
    });
    keys.collect()
}

impl Execution<'_, '_> {
    /// Executes a record of transaction steps.
    #[inline(never)]
    pub(super) fn lock_steps(&mut self, encoded: &[u8]) -> StorageResult<()> {
        debug_assert!(self.undo.is_none(), "a rollback cannot undo transaction steps");
        let mut steps: Vec<Step> = crate::codec::decode_large(encoded).map_err(|error| too_new(error.to_string()))?;
        let (keys, mut call) = (Step::take_keys(&mut steps), self.calls.pop_front());
        for step in steps {
            let id = step.id();
            let is_forget = matches!(step, Step::Forget { .. });
            let takes_effect = matches!(step, Step::Commit { .. } | Step::Release { .. });
            // A plain pipeline need not be atomic. `MarkPipeline` has already moved it out of phase `Prepared`.
            let is_atomic = matches!(step, Step::Commit { .. })
                && self.shard.locks.with_locks(|locks| locks.get(id).is_some_and(|it| it.phase == Phase::Prepared));
            let (answer, committed) = self.shard.apply_lock_step(self.store, step, &keys, self.header.now);
            let has_committed = committed.is_some();
            if let Some((work, time)) = committed {
                let mut commit = |this: &mut Self| this.commit(id, &work, time, call.as_mut());
                self.shard.search.set_is_committing(is_atomic);
                let result = if work.bytes() > SHORT_WRITE_MAX_BYTES { self.aside(commit) } else { commit(self) };
                self.shard.search.set_is_committing(false);
                result?;
            }
            if is_forget && answer == Answer::Done && self.shard.queue.is_own(&self.header) {
                FailPoint::TransactionForgotten.reach();
            }
            if let Some(call) = &mut call {
                if takes_effect && answer == Answer::Done {
                    self.shard.publish_events(&std::mem::take(&mut call.events));
                }
                call.answers.push(answer);
            }
            if has_committed && self.is_commit_awaited() {
                self.serve_after_operations(TrackerId::NONE)?;
            }
        }
        self.executed_calls.extend(call);
        self.begun = Tick::now();
        Ok(())
    }

    fn commit(
        &mut self,
        id: TransactionId,
        work: &Work,
        time: UnixMs,
        call: Option<&mut PendingSteps>,
    ) -> StorageResult<()> {
        let (header, shared) = (self.header, self.shared);
        let mut client = call.as_ref().map_or_else(Client::default, |call| call.client);
        let kept = work.operations.iter().find_map(|operation| match *operation {
            Operation::KeepReplies { id, is_resp3 } if self.keeps_outcomes() => Some((id, is_resp3)),
            _ => None,
        });
        if let Some((_, is_resp3)) = kept {
            // Take the protocol from the log: followers have no call, and the call of a leader that is settling the
            // transaction has no client information.
            let max_bytes = if call.is_some() { client.room_behind(0) } else { KEPT_REPLIES_MAX_BYTES };
            let protocol = if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
            client = Client::new(protocol, client.touch(), client.tracker(), max_bytes);
        }
        self.shard.events.invalidations().report(TrackerId::NONE);
        self.send_effects();
        (self.scope, self.only_whole) = (None, false);
        // Up to release 0.8.0, a new leader could log a commit before it had learned the cluster's feature level.
        let at_its_time = Header { now: time, level: header.level.max(Level::TRANSACTIONS), ..header };
        let as_tried = Shared { events: EventFilter::OFF, bulk_max_bytes: BULK_MAX_BYTES_MAX, ..shared };
        self.set_context(at_its_time, if work.answers { shared } else { as_tried });
        self.is_committing = true;
        let mut only_kept = kept.map(|_| Vec::new());
        let mut replies = call.filter(|_| work.answers).map(|call| &mut call.replies).or(only_kept.as_mut());
        let result = self.operate_all(work, header, client, replies.as_deref_mut());
        self.is_committing = false;
        self.set_context(header, shared);
        result?;
        if let Some(((id, _), replies)) = kept.zip(replies) {
            self.record_each(
                id,
                replies.iter().all(|reply| reply != REPLY_OVER_LIMIT).then_some(&replies[..]),
                &Channels::default(),
            );
        }
        if let Some(effects) = &mut self.effects {
            let shards = self
                .shard
                .locks
                .with_locks(|locks| Vec::from_iter(locks.get(id).into_iter().flat_map(|it| &it.shards).map(|it| it.0)));
            self.shard.events.feeds().send(self.shard.id, effects, Some((id, shards)));
        }
        self.shard.events.invalidations().report(client.tracker());
        if self.shard.counters.planted.has(Bug::NoWakeAfterUnlock) {
            self.shard.events.blocked().take_changed();
        }
        Ok(())
    }

    fn set_context(&mut self, header: Header, shared: Shared) {
        (self.header, self.shared) = (header, shared);
        if self.is_captured {
            let settings = Settings { bulk_max_bytes: shared.bulk_max_bytes, ..self.settings.clone() };
            self.shard.slots.with_capture(|capture| capture.set_context(&header, &settings));
        }
    }

    /// Executes the operations in order. If `replies` is `None`, replies are discarded and reads are skipped.
    fn operate_all(
        &mut self,
        work: &Work,
        of_entry: Header,
        client: Client,
        mut replies: Option<&mut Vec<Vec<u8>>>,
    ) -> StorageResult<()> {
        let _ignored = (!client.touch()).then(IgnoredAccesses::begin);
        let (mut reply_bytes, mut buffer) = (0, ReplyBuffer::default());
        for (position, operation) in work.operations.iter().enumerate() {
            if position.is_multiple_of(LOOK_AHEAD_COMMANDS_MAX) {
                self.store.prefetch(&look_ups(&work.operations[position..]));
            }
            if *operation == Operation::EndRequest && self.is_commit_awaited() {
                // Serve blocked clients at the entry's time: their other keys may be unlocked, and may have been read
                // after the transaction's time.
                let of_commit = self.header;
                self.set_context(of_entry, self.shared);
                self.serve_after_operations(client.tracker())?;
                self.set_context(of_commit, self.shared);
            }
            buffer.take_back(0, false);
            buffer.limit(if replies.is_some() { client.room_behind(reply_bytes) } else { UNREAD_REPLY_MAX_BYTES });
            limit_replies(self.store, &mut buffer);
            self.operate(operation, replies.is_some().then_some(client), &mut buffer.reply(client.protocol()))?;
            let has_reply = !matches!(operation, Operation::EndArrivals | Operation::KeepReplies { .. });
            if let Some(replies) = replies.as_mut().filter(|_| has_reply) {
                let reply =
                    if buffer.is_cut() { REPLY_OVER_LIMIT.to_vec() } else { std::mem::take(&mut buffer).into_vec() };
                reply_bytes += reply.len();
                replies.push(reply);
            }
        }
        Ok(())
    }

    /// Executes one operation. `reader` is the client for which the reply is built, or `None` if it is discarded.
    fn operate(&mut self, operation: &Operation, reader: Option<Client>, reply: &mut Reply<'_>) -> StorageResult<()> {
        self.operations += 1;
        let part = Part::Operation(self.operations);
        if self.shard.recovery.panics().leave_out(self.index, part) {
            self.shard.note_skipped_part(self.index);
            reply.error(SKIPPED_AFTER_PANIC);
            return Ok(());
        }
        let begun = self.shard.queue.is_own(&self.header).then(Tick::now);
        // The ownership checks below fail only if the shard has lost log entries: a locked slot is never given away.
        match operation {
            Operation::Command { db, args } => {
                let command = Command::parse(*db, args).ok_or_else(|| too_new("a prepared command".to_owned()))?;
                let (spec, args) = (command.spec, &command.args[..]);
                if !spec.is_about_all_keys() && !owns_keys(self.store, spec, args, false) {
                    reply.error(NOT_OWNED);
                } else if command.is_write() {
                    // Derive seeds downwards from the entry's seed, because the entry's own commands count upwards.
                    let seed = self.header.seed.wrapping_sub(self.operations);
                    self.change(part, spec, *db, args, seed, reply)?;
                } else if let Some(client) = reader.filter(|_| self.shard.queue.is_own(&self.header)) {
                    self.read(spec, *db, args, client.touch(), reply)?;
                } else if reader.is_some() {
                    self.read_uncounted(spec, *db, args, reply)?;
                }
                // A trial has timed its commands itself, and its commit builds no replies.
                if let Some(nanos) = self.sample(spec, args, begun).filter(|_| reader.is_some()) {
                    self.shard.counters.of(spec).record_part(nanos, self.shard.counters.tracks_latency());
                }
            }
            Operation::EndRequest | Operation::KeepReplies { .. } => {}
            Operation::EndArrivals => self.shard.slots.decline_arrivals(self.store),
            Operation::Put { key, .. } if !self.store.owns(slot_of(key)) => {
                reply.error(NOT_OWNED);
            }
            Operation::Put { db, key, expires_at, object } => {
                self.part = part;
                self.internal(Record::Put { db: *db, key, expires_at: *expires_at, object })?;
                self.part = Part::Other;
                if let Some(waiters) = self.waiters.as_mut().filter(|_| self.header.level >= Level::ORDER) {
                    waiters.note_change(ChangedKeys::Keys(smallvec![(*db, &key[..])]));
                }
                self.shard.stats.dirty.fetch_add(1, Ordering::Relaxed);
                reply.ok();
                if let Some(restore) = table::find(b"restore") {
                    self.sample(restore, &[b"restore", key, b"0", object], begun);
                }
            }
        }
        Ok(())
    }

    /// Reports an operation's load to the balancer. `begun` is `Some` only on the leader, which gets the nanoseconds.
    fn sample(&self, spec: &CommandSpec, args: &[&[u8]], begun: Option<Tick>) -> Option<u64> {
        let nanos = begun.map(|begun| Tick::now().nanos_since(begun))?;
        self.shard.counters.load.observe(spec, args, nanos, || true);
        Some(nanos)
    }
}
