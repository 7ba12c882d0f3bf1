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
pub use steps::Request;
pub(crate) use steps::Step;
use writes::Writes;

#[derive(Clone, Copy)]
pub(crate) enum Op {
    /// A write. Its arguments are in the next command record of the entry.
    Write { spec: &'static CommandSpec },
    /// A read. It sees the batch's preceding writes, but has no command record in the entry.
    Read { spec: &'static CommandSpec, db: Db },
    /// Starts a MULTI block. The replies of its commands form one array.
    Transaction {
        /// The number of following operations in the block. Blocks do not nest.
        commands: u32,
    },
}

impl Op {
    /// Returns the operations up to the end of the last request that writes, and the number of requests in them. The
    /// remaining operations are reads, which are safe to retry.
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
/// The connection fills the batch, submits it, which copies it into the shard's queue, and then reuses it.
#[derive(Clone, Default)]
pub struct CommandBatch {
    /// Encoded command records for the log.
    pub(crate) log: Writes,
    /// Encoded command records of the reads.
    pub(crate) local: Vec<u8>,
    pub(crate) ops: Vec<Op>,
    /// The slot of each operation, for the longest prefix of `ops` whose slots were [recorded](Self::note_slot).
    pub(in crate::shard) slots: Vec<Slot>,
    pub(crate) sources: Sources,
    source_bytes: usize,
    /// The scripts that are undone if they access other slots or a second engine, with their indexes in `ops`.
    undoable: Vec<(usize, HabitKey)>,
    /// Set if this process does not have the source of one of the scripts.
    pub(crate) lacks_source: bool,
    /// The number of commands inside MULTI blocks, which have no top-level reply.
    inner: usize,
    heavy: usize,
    /// Set if the batch is one transaction that runs only if its watched keys are unchanged.
    pub(crate) condition: Option<WatchId>,
    /// The slots of the watched keys, filled in by the leader. The batch's guard includes them, because a transaction
    /// that has committed on another shard may be about to change those keys.
    pub(in crate::shard) watched_slots: Vec<Slot>,
    /// Whether the submitter needs the end offset of each reply.
    pub(crate) wants_ends: bool,
    /// Whether the batch has a MULTI block that publishes messages, or whose remaining commands run elsewhere.
    pub(in crate::shard) is_part: bool,
    /// The client's ID for client-side caching, for a forwarded or blocked batch that gets a mailbox of its own.
    pub(crate) tracker: TrackerId,
    /// The slots to which the commands are restricted. Set only for keyless commands, such as FLUSHALL or DBSIZE.
    pub(crate) scope: Option<SlotSet>,
    /// Set if `scope` has too many keys to flush one by one. The batch then runs only if `scope` is the whole shard.
    pub(in crate::shard) only_whole: bool,
    /// Set for writes in a cluster.
    pub(crate) attempt: Option<Attempt>,
    /// For reads that a leader has returned unexecuted: how long they have waited there in total.
    pub(crate) waited: std::time::Duration,
}

pub enum Submission<'a> {
    /// The batch is copied, so its owner can use it again.
    Lent(&'a CommandBatch),
    /// The queue may take the batch's buffer to avoid copying a large value. See [`CommandBatch::is_spent`].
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
    /// Requests the end offset of each reply; see `Mailbox::take_ends`. `clear` resets this.
    pub(crate) fn want_ends(&mut self) {
        self.wants_ends = true;
    }

    /// Marks the batch as having a MULTI block that publishes messages, or whose remaining commands run outside the
    /// shard. Clients blocked on keys that it pushes to are then served after its entry rather than within it, unless
    /// the batch carries the block's pub/sub messages. The mark is not forwarded to other nodes.
    pub(crate) fn be_part(&mut self) {
        self.is_part = true;
    }

    /// Returns whether the batch neither writes nor publishes, so that it is useless without a client for its replies.
    pub(crate) fn has_no_effect(&self) -> bool {
        self.is_read_only() && !self.may_publish()
    }

    pub(crate) fn is_part(&self) -> bool {
        self.is_part
    }

    /// Returns the number of heavy commands: all reads, and the writes that satisfy [`is_heavy`].
    pub(crate) fn heavy(&self) -> usize {
        self.heavy
    }

    pub fn is_read_only(&self) -> bool {
        self.log.0.is_empty()
    }

    /// Returns whether a log entry has taken the batch's buffer, so that it cannot be resubmitted.
    pub(crate) fn is_spent(&self) -> bool {
        self.log.is_empty() && self.ops.iter().any(|op| matches!(op, Op::Write { .. }))
    }

    /// Returns whether the batch has writes other than read-only scripts, which a MULTI block logs as writes.
    pub(crate) fn may_change_data(&self) -> bool {
        let is_plain_write = |op: &Op| matches!(op, Op::Write { spec } if !spec.flags.has(Flags::SCRIPT));
        self.ops.iter().any(is_plain_write)
            || self.requests().iter().flat_map(|request| &request.steps).any(|step| {
                step.spec.is_write() && Invocation::split(&step.borrowed()).is_none_or(|it| !it.0.is_read_only)
            })
    }

    /// Returns whether the run time of all commands is roughly independent of the stored values.
    pub(crate) fn is_short(&self) -> bool {
        self.ops.iter().all(|op| match op {
            Op::Write { spec } | Op::Read { spec, .. } => spec.is_short(),
            Op::Transaction { .. } => true,
        })
    }

    /// Returns whether all commands are polling writes, which may be answered without a log entry if they find nothing.
    pub(crate) fn only_polls(&self) -> bool {
        self.ops.iter().all(|op| matches!(op, Op::Write { spec } if spec.flags.has(Flags::POLLS)))
    }

    /// Returns whether the batch carries a MULTI block's PUBLISH or SPUBLISH.
    pub(super) fn has_message(&self) -> bool {
        self.ops.iter().any(|op| matches!(op, Op::Read { spec, .. } if spec.is_message()))
    }

    /// Returns whether the batch or one of its scripts may publish a message.
    pub(crate) fn may_publish(&self) -> bool {
        self.has_message() || (!self.is_read_only() && self.sources.values().any(|source| source.usage().may_publish))
    }

    /// Like `may_publish`, but a script with variable commands counts only if the batch names PUBLISH somewhere.
    pub(crate) fn is_told_to_publish(&self) -> bool {
        self.has_message() || self.sources.values().any(|source| source.usage().is_told_to_publish(&[&self.log]))
    }

    /// Returns whether a write is flagged `DENYOOM`, and so is rejected above `maxmemory`. Scripts do not count.
    pub(crate) fn takes_memory(&self) -> bool {
        self.ops.iter().any(|op| matches!(op, Op::Write { spec } if spec.flags.has(Flags::DENYOOM)))
    }

    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Returns the number of replies. A MULTI block has one.
    pub fn len(&self) -> usize {
        self.ops.len() - self.inner
    }

    /// Starts a MULTI block that consists of the next `commands` reads and writes.
    pub fn push_transaction(&mut self, commands: usize) {
        self.ops.push(Op::Transaction { commands: u32::try_from(commands).expect("requests are fewer") });
        self.inner += commands;
    }

    /// Makes the batch, which must be a single MULTI block, run only if the keys of `watch` are unchanged.
    pub fn require(&mut self, watch: WatchId) {
        self.condition = Some(watch);
    }

    /// Restricts a batch of keyless commands, such as FLUSHALL, to the slots in `scope`, which the shard must own.
    pub(crate) fn limit_to(&mut self, scope: SlotSet) {
        self.scope = Some(scope);
    }

    /// Returns the size of the encoded commands and script sources.
    pub fn bytes(&self) -> usize {
        self.log.len() + self.local.len() + self.source_bytes
    }

    /// Retains the script source of the last command, if it runs a script.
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

    pub fn push_write(&mut self, spec: &'static CommandSpec, db: Db, args: &[&[u8]]) {
        self.log.push(db, args);
        self.ops.push(Op::Write { spec });
        self.hold_source(spec, args);
        self.heavy += usize::from(is_heavy(spec, args.len()));
    }

    pub fn push_read(&mut self, spec: &'static CommandSpec, db: Db, args: &[&[u8]]) {
        Encoder(&mut self.local).command(db, args);
        self.ops.push(Op::Read { spec, db });
        self.hold_source(spec, args);
        self.heavy += 1;
    }

    /// Records that all keys of the last command are in `slot`, so that building the guard need not hash them again.
    #[inline]
    pub(crate) fn note_slot(&mut self, slot: Slot) {
        // A script may need more slots than those of its keys.
        if self.slots.len() + 1 == self.ops.len()
            && let Some(Op::Write { spec } | Op::Read { spec, .. }) = self.ops.last()
            && !spec.flags.has(Flags::SCRIPT)
        {
            self.slots.push(slot);
        }
    }

    pub fn push(&mut self, spec: &'static CommandSpec, db: Db, args: &[&[u8]]) {
        match spec.handler {
            Handler::Write(_) => self.push_write(spec, db, args),
            _ => self.push_read(spec, db, args),
        }
    }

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

/// Returns whether a write with `args` arguments is *heavy*: its reply may contain stored data, or its run time is not
/// bounded by the request's size. SET can return stored data only if it has options.
#[inline]
pub(crate) fn is_heavy(spec: &CommandSpec, args: usize) -> bool {
    const PLAIN_SET_ARGS: usize = 3;
    match spec.keys {
        [KeySpec::Range { access: Access::Variable, .. }] => args > PLAIN_SET_ARGS,
        // A write without keys affects whole databases, and all clients that wait for keys in them.
        [] => true,
        _ if spec.flags.has(Flags::FAST) || spec.group == Group::String => spec.flags.has(Flags::ANSWERS_VALUE),
        _ => true,
    }
}
