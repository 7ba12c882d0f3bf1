//! A connection's batch of commands for a shard.

mod steps;
mod undoable;
mod wire;
mod writes;

use crate::command::{Access, CommandSpec, Flags, Group, Handler, KeySpec, split_keys};
use crate::pubsub::TrackerId;
use crate::script::{HabitKey, Invocation, Source};
use crate::shard::events::watch::WatchId;
use crate::shard::log_entry::Encoder;
use crate::shard::outcomes::Attempt;
use crate::shard::scripts::script_texts::Sources;
use crate::types::{Db, Slot, SlotSet};
pub(in crate::shard) use steps::Push;
pub use steps::Request;
pub(crate) use steps::Step;
use writes::Writes;

/// One command of a batch.
#[derive(Clone, Copy)]
pub(crate) enum Op {
    /// A write: its arguments are the next command record of the entry.
    Write {
        /// What to run.
        spec: &'static CommandSpec,
    },
    /// A read that must see the writes before it; it rides along locally and is not in the log.
    Read {
        /// What to run.
        spec: &'static CommandSpec,
        /// Its selected database.
        db: Db,
    },
    /// The next operations are a transaction: their replies are the elements of one.
    Transaction {
        /// How many; none of them is a transaction.
        commands: u32,
    },
}

impl Op {
    /// The operations up to the end of the last request that writes, and the number of their requests. The rest can be repeated.
    pub(crate) fn up_to_last_write(ops: &[Self]) -> (&[Self], usize) {
        let (mut end, mut requests, mut found) = (0, 0, (0, 0));
        while let Some(op) = ops.get(end) {
            let start = end;
            end += if let Self::Transaction { commands } = op { 1 + *commands as usize } else { 1 };
            requests += 1;
            if ops[start..end].iter().any(|op| matches!(op, Self::Write { .. })) {
                found = (end, requests);
            }
        }
        (&ops[..found.0], found.1)
    }
}

/// One connection's commands for a shard, in order.
///
/// A batch is filled by the connection, copied into the shard's queue when it is submitted, and
/// reused.
#[derive(Clone, Default)]
pub struct CommandBatch {
    /// Encoded command records for the log.
    pub(crate) log: Writes,
    /// Encoded command records of the reads.
    pub(crate) local: Vec<u8>,
    pub(crate) ops: Vec<Op>,
    /// The one slot of each operation, as far as all from the first on have one and it was [noted](Self::note_slot).
    pub(in crate::shard) slots: Vec<Slot>,
    /// The texts of its scripts.
    pub(crate) sources: Sources,
    source_bytes: usize,
    /// The scripts that may leave their slots, by their positions in `ops`.
    undoable: Vec<(usize, HabitKey)>,
    /// This process does not know the text of one of its scripts.
    pub(crate) lacks_source: bool,
    /// Commands of transactions, which have no replies of their own.
    inner: usize,
    heavy: usize,
    /// The batch is one transaction, to be executed only if nothing that was watched has changed.
    pub(crate) condition: Option<WatchId>,
    /// The slots of the watched keys, which the leader fills in. A half-committed transaction may be about to change them.
    pub(in crate::shard) watched_slots: Vec<Slot>,
    /// Whether the submitter must know where each command's reply ends.
    pub(crate) wants_ends: bool,
    /// It is not all of its transaction: what is executed elsewhere comes behind it.
    pub(in crate::shard) is_part: bool,
    /// The client's tracker, where the batch travels without the client's mailbox.
    pub(crate) tracker: TrackerId,
    /// The slots that its commands concern. These are all about all keys then.
    pub(crate) scope: Option<SlotSet>,
    /// Its scope has too many keys to be flushed one by one.
    pub(in crate::shard) only_whole: bool,
    /// Set for writes in a cluster, since level 7.
    pub(crate) attempt: Option<Attempt>,
}

/// A batch that is submitted to a shard.
pub enum Submission<'a> {
    /// Its owner may read it again.
    Lent(&'a CommandBatch),
    /// It may be left [spent](CommandBatch::is_spent), which saves the copy of a large value.
    Given(&'a mut CommandBatch),
}

impl<'a> From<&'a CommandBatch> for Submission<'a> {
    fn from(batch: &'a CommandBatch) -> Self {
        Self::Lent(batch)
    }
}

impl<'a> From<&'a mut CommandBatch> for Submission<'a> {
    fn from(batch: &'a mut CommandBatch) -> Self {
        Self::Lent(batch)
    }
}

impl std::ops::Deref for Submission<'_> {
    type Target = CommandBatch;

    fn deref(&self) -> &CommandBatch {
        match self {
            Self::Lent(batch) => batch,
            Self::Given(batch) => batch,
        }
    }
}

impl CommandBatch {
    /// Asks for where each command's reply ends; see [`Mailbox::take_ends`](super::mailbox::Mailbox::take_ends). Holds until the batch is submitted.
    pub fn want_ends(&mut self) {
        self.wants_ends = true;
    }

    /// Says that commands of the same transaction that are not the shard's affair come behind the batch. Clients that wait for
    /// what it pushes are served when it is applied, not with it, unless it carries the transaction's messages.
    pub fn be_part(&mut self) {
        self.is_part = true;
    }

    /// Whether [`be_part`](Self::be_part) was called.
    pub fn is_part(&self) -> bool {
        self.is_part
    }

    /// Number of heavy commands: reads, and writes for which [`is_heavy`] says so.
    pub fn heavy(&self) -> usize {
        self.heavy
    }

    /// Whether no command is a write.
    pub fn is_read_only(&self) -> bool {
        self.log.0.is_empty()
    }

    /// Whether a log entry has taken its commands, so that it cannot be sent again.
    pub fn is_spent(&self) -> bool {
        self.log.is_empty() && self.ops.iter().any(|op| matches!(op, Op::Write { .. }))
    }

    /// Whether it has other writes than scripts that only read, which a block logs too.
    pub fn may_change_data(&self) -> bool {
        let is_plain_write = |op: &Op| matches!(op, Op::Write { spec } if !spec.flags.has(Flags::SCRIPT));
        self.ops.iter().any(is_plain_write)
            || self.requests().iter().flat_map(|request| &request.steps).any(|step| {
                step.spec.is_write() && Invocation::split(&step.borrowed()).is_none_or(|it| !it.0.is_read_only)
            })
    }

    /// Whether its commands take about as long whatever their keys hold.
    pub fn is_short(&self) -> bool {
        self.ops.iter().all(|op| match op {
            Op::Write { spec } | Op::Read { spec, .. } => spec.is_short(),
            Op::Transaction { .. } => true,
        })
    }

    /// Whether it may be answered without a log entry, although its commands are writes.
    pub fn only_polls(&self) -> bool {
        self.ops.iter().all(|op| matches!(op, Op::Write { spec } if spec.flags.has(Flags::POLLS)))
    }

    /// Whether it is a part that carries its transaction's PUBLISH or SPUBLISH.
    pub(super) fn has_message(&self) -> bool {
        self.is_part && self.ops.iter().any(|op| matches!(op, Op::Read { spec, .. } if spec.is_message()))
    }

    /// Whether one of its scripts may publish a message.
    pub fn may_publish(&self) -> bool {
        self.has_message() || (!self.is_read_only() && self.sources.values().any(|source| source.usage().may_publish))
    }

    /// Whether a command may need more memory: such are refused when there is too little.
    pub fn takes_memory(&self) -> bool {
        self.ops.iter().any(|op| matches!(op, Op::Write { spec } if spec.flags.has(Flags::DENYOOM)))
    }

    /// Whether there is nothing to submit.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Number of replies: a transaction has one.
    pub fn len(&self) -> usize {
        self.ops.len() - self.inner
    }

    /// Says that the next `commands` writes and reads are a transaction.
    pub fn push_transaction(&mut self, commands: usize) {
        self.ops.push(Op::Transaction { commands: u32::try_from(commands).expect("requests are fewer") });
        self.inner += commands;
    }

    /// Makes the batch, which is one transaction, depend on what was watched.
    pub fn require(&mut self, watch: WatchId) {
        self.condition = Some(watch);
    }

    /// Makes the batch, whose commands are all about all keys, concern some slots only. The shard must own them.
    pub fn limit_to(&mut self, scope: SlotSet) {
        self.scope = Some(scope);
    }

    /// Bytes of the commands.
    pub fn bytes(&self) -> usize {
        self.log.len() + self.local.len() + self.source_bytes
    }

    /// Holds the text of the last command, if that runs a script.
    #[inline]
    fn hold_source(&mut self, spec: &CommandSpec, args: &[&[u8]]) {
        if spec.flags.has(Flags::SCRIPT) {
            self.note_script(args);
        }
    }

    #[inline(never)]
    fn note_script(&mut self, args: &[&[u8]]) {
        let Some((invocation, request)) = Invocation::split(args).filter(|(it, _)| it.refusal.is_empty()) else {
            return;
        };
        if invocation.is_undoable {
            let keys = split_keys(request).map(|(keys, _)| keys).unwrap_or_default();
            self.undoable.push((self.ops.len() - 1, HabitKey::new(&invocation, keys)));
        }
        let id = invocation.source;
        if !self.sources.contains_key(&id) {
            let source = Source::find(&id);
            self.lacks_source |= source.is_none();
            self.source_bytes += source.as_ref().map_or(0, |source| source.text.len());
            self.sources.extend(source.map(|source| (id, source)));
        }
    }

    /// Adds a write.
    pub fn push_write(&mut self, spec: &'static CommandSpec, db: Db, args: &[&[u8]]) {
        self.log.push(db, args);
        self.ops.push(Op::Write { spec });
        self.hold_source(spec, args);
        self.heavy += usize::from(is_heavy(spec, args.len()));
    }

    /// Adds a read.
    pub fn push_read(&mut self, spec: &'static CommandSpec, db: Db, args: &[&[u8]]) {
        Encoder(&mut self.local).command(db, args);
        self.ops.push(Op::Read { spec, db });
        self.hold_source(spec, args);
        self.heavy += 1;
    }

    /// Notes that all keys of the last command are in one slot. If that is noted of all, the guard hashes no key again.
    #[inline]
    pub fn note_slot(&mut self, slot: Slot) {
        // A script may need more slots than those of its keys.
        if self.slots.len() + 1 == self.ops.len()
            && let Some(Op::Write { spec } | Op::Read { spec, .. }) = self.ops.last()
            && !spec.flags.has(Flags::SCRIPT)
        {
            self.slots.push(slot);
        }
    }

    /// Adds a read or a write.
    pub fn push(&mut self, spec: &'static CommandSpec, db: Db, args: &[&[u8]]) {
        match spec.handler {
            Handler::Write(_) => self.push_write(spec, db, args),
            _ => self.push_read(spec, db, args),
        }
    }

    /// Whether the batch is one transaction.
    pub(crate) fn is_transaction(&self) -> bool {
        self.len() == 1 && self.begins_with_transaction()
    }

    pub(crate) fn begins_with_transaction(&self) -> bool {
        matches!(self.ops.first(), Some(Op::Transaction { .. }))
    }

    /// Empties the batch and keeps its buffers, unless they have grown large.
    pub fn clear(&mut self) {
        const KEPT_BYTES_MAX: usize = 4 * 1024;
        for buffer in [&mut self.log.0, &mut self.local] {
            buffer.clear();
            buffer.shrink_to(KEPT_BYTES_MAX);
        }
        self.ops.clear();
        self.slots.clear();
        if !self.sources.is_empty() || !self.undoable.is_empty() {
            (self.sources, self.source_bytes, self.undoable) = Default::default();
        }
        (self.inner, self.heavy) = (0, 0);
        if self.condition.take().is_some() {
            self.watched_slots = Vec::new();
        }
        (self.scope, self.only_whole) = (None, false);
        self.attempt = None;
        self.wants_ends = false;
        self.is_part = false;
        self.ops.shrink_to(KEPT_BYTES_MAX / size_of::<Op>());
        self.slots.shrink_to(KEPT_BYTES_MAX / size_of::<Op>());
    }
}

/// Whether a write may be heavy: its reply may be long, because it answers what was stored (SET does so with an option
/// only), or its work may be, because it does not follow from the length of the request.
#[inline]
pub fn is_heavy(spec: &CommandSpec, args: usize) -> bool {
    const PLAIN_SET_ARGS: usize = 3;
    match spec.keys {
        [KeySpec::Range { access: Access::Variable, .. }] => args > PLAIN_SET_ARGS,
        // It concerns whole databases, and all who wait for keys of theirs.
        [] => true,
        _ if spec.flags.has(Flags::FAST) || spec.group == Group::String => spec.flags.has(Flags::ANSWERS_VALUE),
        _ => true,
    }
}
