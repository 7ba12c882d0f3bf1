//! Fills the outcome table, from which a node can recover a lost reply. Replicas without a waiting client recompute the
//! leader's replies from the entry's `Label`s, which give each request's ID, protocol and reads.

use std::collections::{BTreeMap, VecDeque};

use super::Execution;
use crate::clock;
use crate::codec::Reader;
use crate::command::events::EventFilter;
use crate::command::{CommandSpec, Flags, Handler, find};
use crate::limits::{KEPT_REPLIES_MAX_BYTES, OUTCOME_RETENTION};
use crate::pubsub::Channels;
use crate::resp::{Protocol, Reply, ReplyBuffer};
use crate::shard::log_entry::{Label, Record, Records, RequestId, Subject};
use crate::shard::queue::submitted::Submitted;
use crate::storage::StorageResult;
use crate::types::Db;

/// The entry's labelled requests that have not been executed yet.
#[derive(Default)]
pub(super) struct Labelled<'p> {
    batches: VecDeque<Recording<'p>>,
    /// Labels of blocked clients, keyed by their position in the entry's list of waiters.
    pub(super) waiters: BTreeMap<usize, Label<'p>>,
    /// The end offset of each reply of the current batch.
    ends: Vec<usize>,
    /// The channels on which the leader publishes for the current batch.
    pub(super) channels: Channels,
}

impl Labelled<'_> {
    /// Records the channel if the command is a PUBLISH or SPUBLISH from a script or transaction.
    pub(super) fn note_message(&mut self, spec: &CommandSpec, args: &[&[u8]]) {
        if spec.is_message()
            && let [_, channel, _] = args
            && self.channels.0.len() <= KEPT_REPLIES_MAX_BYTES
        {
            self.channels.push(spec.is_sharded_message(), channel);
        }
    }
}

pub(super) struct Recording<'p> {
    id: RequestId,
    pub(super) protocol: Protocol,
    /// The number of command records in the entry before this batch.
    before: u64,
    shape: Reader<'p>,
    reads: Records<'p>,
    /// The number of commands remaining in the current MULTI block.
    left: u64,
    /// False once one of the batch's reads could not be executed on this replica.
    is_whole: bool,
}

impl Recording<'_> {
    fn is_at_write(&self) -> bool {
        self.shape.clone().take_rest().first() == Some(&Label::WRITE)
    }
}

impl<'p> Execution<'_, 'p> {
    /// Returns whether this entry's outcomes are recorded. If not, records a gap in the outcome table.
    pub(super) fn keeps_outcomes(&self) -> bool {
        let is_old = self.index <= self.shard.applied.log_end_at_start()
            && clock::now().0.abs_diff(self.header.now.0) > OUTCOME_RETENTION.as_millis() as u64;
        // An engine that is ahead of the log appears empty, so the replies would be wrong.
        let keeps = self.shard.is_replicated() && !is_old && self.store.ahead_until() == 0;
        if !keeps {
            self.shard.outcomes.note_gap(self.index);
        }
        keeps
    }

    /// Records a forwarded batch's replies on the leader, in case the client's node does not receive them.
    pub(super) fn record_forwarded(&self, batch: &Submitted, replies: &ReplyBuffer, ends: &[usize]) {
        if let Some(attempt) = batch.attempt.filter(|attempt| attempt.is_forwarded) {
            self.shard.outcomes.record((attempt.id, self.index), Some((replies, ends)), None);
        }
    }

    pub(super) fn record_each(&self, id: RequestId, replies: Option<&[impl AsRef<[u8]>]>, channels: &Channels) {
        let (mut buffer, mut ends) = (ReplyBuffer::default(), Vec::new());
        let replies =
            replies.filter(|all| all.iter().map(|reply| reply.as_ref().len()).sum::<usize>() <= KEPT_REPLIES_MAX_BYTES);
        for reply in replies.unwrap_or_default() {
            buffer.open().extend_from_slice(reply.as_ref());
            ends.push(buffer.len());
        }
        self.shard.outcomes.record((id, self.index), replies.map(|_| (&buffer, &ends[..])), Some(channels));
    }

    /// Decodes the labels of an entry that has no waiting clients on this node.
    pub(super) fn read_labels(&mut self) -> StorageResult<()> {
        if self.settings.labels.is_empty() || !self.keeps_outcomes() {
            return Ok(());
        }
        Label::decode_all(&self.settings.labels, |label @ Label { id, protocol, subject }| match subject {
            Subject::Batch { before, shape, reads } => {
                let (shape, reads) = (Reader::new(shape, "shape of a batch"), Records::over(reads));
                self.labelled.batches.push_back(Recording {
                    id,
                    protocol,
                    before,
                    shape,
                    reads,
                    left: 0,
                    is_whole: true,
                });
            }
            Subject::Waiter(position) => _ = self.labelled.waiters.insert(position, label),
            Subject::Effects { reply, channels } => {
                self.record_each(id, (!reply.is_empty()).then_some(&[reply][..]), &Channels(channels.to_vec()));
            }
        })
    }

    /// Returns the labelled batch that starts with the next write, if any. Drops earlier ones, which guards skipped.
    #[inline]
    pub(super) fn begin_recording(&mut self) -> Option<Recording<'p>> {
        self.labelled.ends.clear();
        self.labelled.channels.0.clear();
        std::iter::from_fn(|| self.labelled.batches.pop_front_if(|batch| batch.before <= self.ordinal))
            .find(|batch| batch.before == self.ordinal)
    }

    /// Executes the reads before the next write.
    #[inline]
    pub(super) fn before_write(&mut self, batch: &mut Recording<'p>, replies: &mut ReplyBuffer) -> StorageResult<()> {
        while !batch.is_at_write() {
            self.advance(batch, replies)?;
        }
        Ok(())
    }

    /// Executes the reads that follow a write in its MULTI block, because blocked clients are served only after those.
    /// Returns whether the batch is finished.
    #[inline]
    pub(super) fn after_write(
        &mut self,
        batch: &mut Recording<'p>,
        replies: &mut ReplyBuffer,
        is_undone: bool,
    ) -> StorageResult<bool> {
        if !is_undone {
            batch.shape.u8()?;
            self.end_reply(batch, replies);
            while batch.left > 0 && !batch.is_at_write() {
                self.advance(batch, replies)?;
            }
        }
        let is_over = is_undone || batch.shape.remaining() == 0;
        if is_over {
            let replies = batch.is_whole.then_some((&*replies, &self.labelled.ends[..]));
            self.shard.outcomes.record((batch.id, self.index), replies, Some(&self.labelled.channels));
        }
        Ok(is_over)
    }

    #[inline]
    fn end_reply(&mut self, batch: &mut Recording<'p>, replies: &ReplyBuffer) {
        batch.left = batch.left.saturating_sub(1);
        if batch.left == 0 {
            self.labelled.ends.push(replies.len());
        }
    }

    /// Processes the batch's next item: the start of a MULTI block, or a read.
    fn advance(&mut self, batch: &mut Recording<'p>, replies: &mut ReplyBuffer) -> StorageResult<()> {
        let (reply, mut args) = (&mut replies.reply(batch.protocol), Vec::new());
        if let Some(commands) = batch.shape.varint()?.checked_sub(Label::TRANSACTION) {
            reply.array(commands as usize);
            batch.left = commands + 1;
        } else if let Some(Record::Command { db }) = batch.reads.next(&mut args)?
            && let Some(spec) = args.first().and_then(|name| find(name)).map(|it| it.for_shard(&args).in_block())
            // Read-only scripts are not repeated here, because SCRIPT KILL could stop them only on the leader.
            && matches!(spec.handler, Handler::Read(_)) && !spec.flags.has(Flags::SCRIPT)
        {
            self.read_uncounted(spec, db, &args, reply)?;
        } else {
            batch.is_whole = false;
        }
        self.end_reply(batch, replies);
        Ok(())
    }

    /// Executes a read without counting hits or misses and without publishing, both of which are left to the leader.
    pub(super) fn read_uncounted(
        &mut self,
        spec: &'static CommandSpec,
        db: Db,
        args: &[&[u8]],
        reply: &mut Reply<'_>,
    ) -> StorageResult<()> {
        if spec.is_message() {
            self.labelled.note_message(spec, args);
            reply.integer(0);
            return Ok(());
        }
        let before = (self.tally.hits, self.tally.misses, std::mem::replace(&mut self.shared.events, EventFilter::OFF));
        let read = self.read(spec, db, args, false, reply);
        (self.tally.hits, self.tally.misses, self.shared.events) = before;
        read.map(drop)
    }
}
