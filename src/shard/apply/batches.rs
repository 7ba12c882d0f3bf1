//! Executes the batches of an entry whose clients wait on this node, and delivers their replies.

use std::sync::atomic::Ordering::Relaxed;

use super::Execution;
use super::commands::Commands;
use super::outcome::{fail, stopped_by};
use crate::command::{CommandError, CommandOutcome, CommandSpec, Flags};
use crate::resp::ReplyBuffer;
use crate::script::as_sent;
use crate::shard::Replies;
use crate::shard::log_entry::Records;
use crate::shard::queue::Proposal;
use crate::shard::queue::command_batch::Op;
use crate::shard::queue::submitted::Submitted;
use crate::shard::space::free_memory::limit_replies;
use crate::storage::StorageResult;
use crate::storage::hash::IgnoredAccesses;

/// Reply buffer capacity reserved per command. Most write replies are shorter.
const TYPICAL_REPLY_BYTES: usize = 8;

/// A command whose client waits on this node.
#[derive(Clone, Copy)]
struct OwnOp {
    op: Op,
    /// Whether to defer the command's statistics until its request can no longer be undone.
    counts_later: bool,
}

impl<'p> Execution<'_, 'p> {
    pub(super) fn run_proposal(&mut self, proposal: &mut Proposal) -> StorageResult<()> {
        let Proposal { batches, ops, local, answers, notifications, messages, step, .. } = proposal;
        let mut local = Commands::new(Records::over(local), 0);
        let (mut args, mut local_args) = (Vec::new(), Vec::new());
        let mut ops = ops.iter();
        let mut failure = None;
        for batch in &*batches {
            let all_own = &ops.as_slice()[..batch.ops];
            let mut own = ops.by_ref().take(batch.ops);
            if batch.is_guarded && failure.is_none() {
                match self.pass_next_guard(&mut args) {
                    Ok(true) => {}
                    Ok(false) => {
                        for _ in own.filter(|op| matches!(op, Op::Read { .. })) {
                            local.next(self.store, &mut local_args)?;
                        }
                        if self.store.has_locks() {
                            batch.mailbox.note_lock();
                        }
                        self.wakers.extend(batch.give_back());
                        continue;
                    }
                    Err(error) => failure = Some(error),
                }
            }
            self.shard.events.invalidations().begin_batch(batch.mailbox.tracker());
            let mut replies = batch.mailbox.take_buffer();
            limit_replies(self.store, &mut replies);
            replies.open().reserve(batch.ops * TYPICAL_REPLY_BYTES);
            let mut ends = Vec::new();
            let begun = self.begun;
            let mut outcome = CommandOutcome::Done;
            let (mut markers, mut answered) = (&batch.markers[..], 0);
            while let Some(op) = own.next() {
                let start = replies.len();
                let (mut is_undoable, mut is_undone, mut was_cut) = (false, false, false);
                if let [(request, marker), later @ ..] = markers
                    && *request == answered
                    && failure.is_none()
                {
                    (markers, is_undoable, was_cut) = (later, true, replies.is_cut());
                    if marker.writes > 0 {
                        failure = self.run_up_to_command().err();
                    }
                    is_undone = failure.is_none() && !self.begin_undoable(marker);
                }
                let counts_later = is_undoable && matches!(op, Op::Transaction { .. });
                let mut commands = 1;
                let mut next = Some(op);
                if let Op::Transaction { commands: inner } = *op {
                    commands = inner;
                    replies.reply(batch.protocol).array(inner as usize);
                    next = None;
                }
                while commands > 0 && !is_undone {
                    commands -= 1;
                    let op = next.take().or_else(|| own.next());
                    if let (None, Some(op)) = (&failure, op) {
                        let op = OwnOp { op: *op, counts_later };
                        match self.run_op(op, batch, &mut local, &mut args, &mut local_args, &mut replies) {
                            Ok(what) => (is_undone, outcome) = (is_undoable && what.has_left(), what),
                            Err(error) => failure = Some(error),
                        }
                    }
                }
                if is_undone {
                    let skipped = next.into_iter().chain(own.by_ref());
                    failure = self.hand_back(skipped, &mut local, &mut args, &mut local_args).err();
                    failure = failure.or_else(|| self.serve_behind(batch).err());
                    replies.take_back(start, was_cut);
                    batch.hand_back(batch.replies - answered);
                    outcome = CommandOutcome::Done;
                    break;
                }
                if is_undoable && failure.is_none() {
                    self.keep(Some(batch));
                }
                answered += 1;
                if let Op::Transaction { .. } = op {
                    outcome = CommandOutcome::Done;
                }
                if let Some(error) = &failure {
                    outcome = fail(CommandError::Static(stopped_by(error)), &mut replies.reply(batch.protocol), start);
                } else {
                    self.send_effects();
                    if let Err(error) = self.serve_behind(batch) {
                        failure = Some(error);
                    }
                }
                if batch.wants_ends {
                    ends.push(replies.len());
                }
            }
            if batch.wants_ends {
                let kept =
                    if let [.., Op::Write { .. }] = all_own { answered } else { Op::up_to_last_write(all_own).1 };
                self.record_forwarded(batch, &replies, &ends[..kept.min(ends.len())]);
                batch.put_ends(ends);
            } else {
                // A forwarded batch without reply offsets is a blocked client's command, which has one reply.
                self.record_forwarded(batch, &replies, &[replies.len()]);
            }
            self.count_changes();
            batch.mailbox.note_work(self.begun - begun);
            self.shard.events.invalidations().report(batch.mailbox.tracker());
            self.deliver(batch, replies, outcome);
        }
        let result = match failure {
            Some(error) => Err(error),
            // Internal records may follow the last command.
            None => self.replay(),
        };
        if let Some((step, answer)) = step.take().zip(self.answer) {
            let _ = step.send(answer);
        }
        if result.is_ok() {
            self.shard.events.notify_all(self.shared.events, notifications);
            messages.iter().for_each(|step| self.shard.events.publish_for_script(step.spec, &step.borrowed()));
        }
        for (batch, mut replies) in std::mem::take(answers) {
            if let Err(error) = &result {
                replies = Replies::error(stopped_by(error), 1, batch.protocol);
            }
            self.record_forwarded(&batch, &replies.bytes, &replies.ends);
            batch.put_ends(replies.ends);
            self.deliver(&batch, replies.bytes, replies.outcome);
        }
        result
    }

    #[inline]
    pub(super) fn deliver(&mut self, batch: &Submitted, replies: ReplyBuffer, outcome: CommandOutcome) {
        self.wakers.extend(batch.deliver(replies, outcome));
        if batch.is_abandoned_by_client() {
            // The client has stopped waiting, and its node may query the outcome. Record a gap in the outcome table, so
            // that this replica never answers that nothing was executed.
            self.shard.outcomes.note_gap(self.index);
        }
    }

    /// Rolls back the current request and skips the rest of its batch.
    #[cold]
    fn hand_back<'o, 'l>(
        &mut self,
        skipped: impl Iterator<Item = &'o Op>,
        local: &mut Commands<'l>,
        args: &mut Vec<&'p [u8]>,
        local_args: &mut Vec<&'l [u8]>,
    ) -> StorageResult<()> {
        self.roll_back()?;
        self.shard.counters.cross_shard.undone_scripts.fetch_add(1, Relaxed);
        for op in skipped {
            match op {
                Op::Write { .. } => self.skip_until(self.ordinal + 1, args)?,
                Op::Read { .. } => _ = local.next(self.store, local_args)?,
                Op::Transaction { .. } => {}
            }
        }
        Ok(())
    }

    fn run_op<'l>(
        &mut self,
        OwnOp { op, counts_later }: OwnOp,
        batch: &Submitted,
        local: &mut Commands<'l>,
        args: &mut Vec<&'p [u8]>,
        local_args: &mut Vec<&'l [u8]>,
        replies: &mut ReplyBuffer,
    ) -> StorageResult<CommandOutcome> {
        let watched_from = self.shard.counters.traffic.is_watched().then(|| replies.len());
        let (spec, outcome, args): (_, _, &[&[u8]]) = match op {
            Op::Write { spec } => {
                let db = self.next_command(args)?;
                let _ignored = (!batch.touch).then(IgnoredAccesses::begin);
                (spec, self.write(spec, db, args, &mut replies.reply(batch.protocol))?, args)
            }
            Op::Read { spec, db } => {
                local.next(self.store, local_args)?;
                let reply = &mut replies.reply(batch.protocol);
                (spec, self.read(spec, db, local_args, batch.touch, reply)?, local_args)
            }
            Op::Transaction { .. } => return Ok(CommandOutcome::Done),
        };
        let nanos = self.end_command();
        // A blocking command that found nothing keeps waiting, so it is not counted yet.
        let waits = matches!(outcome, CommandOutcome::Nothing) && spec.flags.has(Flags::BLOCKING);
        if !waits && !outcome.has_left() {
            let reply_bytes = watched_from.map(|start| replies.len().saturating_sub(start));
            if counts_later && let Some(undo) = &mut self.undo {
                undo.count_later(as_sent(spec, args), nanos, &outcome, reply_bytes);
            } else {
                self.count(batch, as_sent(spec, args), nanos, &outcome, reply_bytes);
            }
        }
        Ok(outcome)
    }

    /// Records a command's statistics. `reply_bytes` is `Some` only while traffic is being monitored.
    #[inline(always)]
    pub(super) fn count(
        &mut self,
        batch: &Submitted,
        (spec, args): (&'static CommandSpec, &[&[u8]]),
        nanos: u64,
        outcome: &CommandOutcome,
        reply_bytes: Option<usize>,
    ) {
        self.tally.note(&self.shard.counters, (spec, args), nanos, outcome, || batch.mailbox.origin());
        self.shard.counters.load.observe(spec, args, nanos, || true);
        if let Some(reply_bytes) = reply_bytes {
            self.shard.counters.traffic.note(spec, args, nanos, reply_bytes, || batch.mailbox.origin());
        }
    }
}
