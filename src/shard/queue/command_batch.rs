//! A connection's batch of commands for a shard, and the mailbox its replies come back through.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;

use crate::codec::{DecodeError, Reader, push_sized, push_varint};
use crate::command::{
    Access, CommandError, CommandOutcome, CommandSpec, Flags, Group, Handler, KeySpec, find, keys_of, slot_of_only_key,
};
use crate::pubsub::TrackerId;
use crate::resp::{Protocol, ReplyBuffer, ReplyReader};
use crate::script::{Invocation, Source};
use crate::shard::events::watch::WatchId;
use crate::shard::log_entry::{Encoder, Record, Records};
use crate::shard::scripts::script_texts::Sources;
use crate::stats::slowlog::Origin;
use crate::storage::Kind;
use crate::types::{Db, Slot, SlotSet};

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

/// Commands of one connection, in order, on their way to a shard.
///
/// A batch is filled by the connection, copied into the shard's queue when it is submitted, and
/// reused.
#[derive(Clone, Default)]
pub struct CommandBatch {
    /// Encoded command records for the log.
    pub(crate) log: Vec<u8>,
    /// Encoded command records of the reads.
    pub(crate) local: Vec<u8>,
    pub(crate) ops: Vec<Op>,
    /// The one slot of each operation, as far as all from the first on have one and it was [noted](Self::note_slot).
    pub(in crate::shard) slots: Vec<Slot>,
    /// The texts of its scripts.
    pub(crate) sources: Sources,
    source_bytes: usize,
    /// This process does not know the text of one of its scripts.
    pub(crate) lacks_source: bool,
    /// Commands of transactions, which have no replies of their own.
    inner: usize,
    heavy: usize,
    /// The batch is one transaction, to be executed only if nothing that was watched has changed.
    pub(crate) condition: Option<WatchId>,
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
}

impl CommandBatch {
    /// Asks for where each command's reply ends; see [`Mailbox::take_ends`]. Holds until the batch is submitted.
    pub fn want_ends(&mut self) {
        self.wants_ends = true;
    }

    /// Says that commands of the same transaction that are not the shard's affair come behind the batch. Clients that wait for
    /// what it pushes are served when it is applied, not with it.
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
        self.log.is_empty()
    }

    /// Whether its commands take about as long whatever their keys hold.
    pub fn is_short(&self) -> bool {
        self.ops.iter().all(|op| match op {
            Op::Write { spec } | Op::Read { spec, .. } => spec.is_short(),
            Op::Transaction { .. } => true,
        })
    }

    /// Whether one of its scripts may publish a message.
    pub fn may_publish(&self) -> bool {
        !self.is_read_only() && self.sources.values().any(|source| source.usage().may_publish)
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

    /// Holds the text of a command that runs a script.
    #[inline]
    fn hold_source(&mut self, spec: &CommandSpec, args: &[&[u8]]) {
        if spec.flags.has(Flags::SCRIPT)
            && let Some((Invocation { source: id, refusal: [], .. }, _)) = Invocation::split(args)
            && !self.sources.contains_key(&id)
        {
            let source = Source::find(&id);
            self.lacks_source |= source.is_none();
            self.source_bytes += source.as_ref().map_or(0, |source| source.text.len());
            self.sources.extend(source.map(|source| (id, source)));
        }
    }

    /// Adds a write.
    pub fn push_write(&mut self, spec: &'static CommandSpec, db: Db, args: &[&[u8]]) {
        self.hold_source(spec, args);
        Encoder(&mut self.log).command(db, args);
        self.ops.push(Op::Write { spec });
        self.heavy += usize::from(is_heavy(spec, args.len()));
    }

    /// Adds a read.
    pub fn push_read(&mut self, spec: &'static CommandSpec, db: Db, args: &[&[u8]]) {
        self.hold_source(spec, args);
        Encoder(&mut self.local).command(db, args);
        self.ops.push(Op::Read { spec, db });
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

    /// Appends the commands, to be sent to another node; `cluster::forwarding` says how.
    pub fn encode(&self, out: &mut Vec<u8>) {
        push_varint(out, self.ops.len() as u64);
        for op in &self.ops {
            match op {
                Op::Transaction { commands } => {
                    let kind = if self.condition.is_some() { 3 } else { 2 };
                    out.push(kind);
                    push_varint(out, u64::from(*commands));
                    if let Some(watch) = self.condition {
                        out.extend_from_slice(&watch.origin.to_le_bytes());
                        out.extend_from_slice(&watch.number.to_le_bytes());
                    }
                }
                Op::Write { .. } => out.push(0),
                Op::Read { db, .. } => {
                    out.push(1);
                    push_varint(out, u64::from(db.0));
                }
            }
        }
        push_sized(out, &self.log);
        push_sized(out, &self.local);
    }

    /// Reads what [`encode`](Self::encode) wrote, and checks that every command is one, of its kind, and has as
    /// many arguments as it must.
    ///
    /// # Errors
    /// When it is not so.
    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        const ROOM_AT_ONCE_MAX: u64 = 256;
        let commands = reader.varint()?;
        let mut batch = CommandBatch::default();
        let room = commands.min(ROOM_AT_ONCE_MAX) as usize;
        let mut databases = Vec::with_capacity(room);
        batch.ops.reserve(room);
        // Commands that the transaction lacks, and where each begins.
        let (mut lacking, mut transactions) = (0, Vec::new());
        for _ in 0..commands {
            let kind = reader.u8()?;
            if kind < 2 {
                lacking -= i64::from(lacking > 0);
            }
            match kind {
                0 => databases.push(None),
                1 => {
                    let db =
                        u16::try_from(reader.varint()?).map_err(|_| reader.error("database number out of range"))?;
                    databases.push(Some(Db(db)));
                }
                2 | 3 if lacking > 0 => return Err(reader.error("nested transaction")),
                2 | 3 => {
                    let length = reader.varint()?;
                    if length >= commands {
                        return Err(reader.error("transaction is longer than its batch"));
                    }
                    lacking = i64::try_from(length).map_err(|_| reader.error("transaction size out of range"))?;
                    transactions.push((databases.len(), length as usize));
                    if kind == 3 {
                        if commands != length + 1 {
                            return Err(reader.error("conditional transaction is not alone in its batch"));
                        }
                        batch.condition = Some(WatchId { origin: reader.u64()?, number: reader.u64()? });
                    }
                }
                _ => return Err(reader.error("unknown command type")),
            }
        }
        if lacking > 0 {
            return Err(reader.error("transaction has fewer commands than announced"));
        }
        let (log, local) = (reader.sized()?.to_vec(), reader.sized()?.to_vec());
        let mut transactions = transactions.into_iter().peekable();
        {
            let (mut writes, mut reads) = (Records::over(&log), Records::over(&local));
            let mut args = Vec::new();
            for (index, db) in databases.into_iter().enumerate() {
                while let Some((_, length)) = transactions.next_if(|&(begin, _)| begin == index) {
                    batch.push_transaction(length);
                }
                let records = if db.is_some() { &mut reads } else { &mut writes };
                let record = records.next(&mut args).map_err(|_| reader.error("a damaged command"))?;
                let (Some(Record::Command { .. }), Some(name)) = (record, args.first()) else {
                    return Err(reader.error("fewer commands than announced"));
                };
                let spec = find(name).ok_or_else(|| reader.error("an unknown command"))?.for_shard(&args);
                if !spec.arity.accepts(args.len()) {
                    return Err(reader.error("a command with a wrong number of arguments"));
                }
                batch.ops.push(match (db, spec.handler) {
                    (None, Handler::Write(_)) => Op::Write { spec },
                    (Some(db), Handler::Read(_)) => Op::Read { spec, db },
                    _ => return Err(reader.error("command does not match its declared type")),
                });
                if !log.is_empty()
                    && let Some(slot) = slot_of_only_key(spec, &args)
                {
                    batch.note_slot(slot);
                }
                batch.hold_source(spec, &args);
                batch.heavy += usize::from(db.is_some() || is_heavy(spec, args.len()));
            }
            transactions.for_each(|(_, length)| batch.push_transaction(length));
            let left = |records: &mut Records<'_>| !matches!(records.next(&mut Vec::new()), Ok(None));
            if left(&mut writes) || left(&mut reads) {
                return Err(reader.error("more commands than announced"));
            }
        }
        (batch.log, batch.local) = (log, local);
        Ok(batch)
    }

    /// The commands, if the batch is one write or one transaction.
    pub(crate) fn alone(&self) -> Option<Vec<Step>> {
        match self.ops[..] {
            [Op::Write { .. }] => {}
            [Op::Transaction { commands }, ..] if commands as usize + 1 == self.ops.len() => {}
            _ => return None,
        }
        let (mut log, mut local) = (Records::over(&self.log), Records::over(&self.local));
        let mut steps = Vec::with_capacity(self.ops.len());
        let mut args = Vec::new();
        for op in &self.ops {
            let (spec, records) = match *op {
                Op::Transaction { .. } => continue,
                Op::Write { spec } => (spec, &mut log),
                Op::Read { spec, .. } => (spec, &mut local),
            };
            let Ok(Some(Record::Command { db })) = records.next(&mut args) else { return None };
            steps.push(Step { spec, db, args: args.iter().map(|arg| arg.to_vec()).collect() });
        }
        Some(steps)
    }

    /// Its commands and transactions.
    pub(crate) fn requests(&self) -> Vec<Request> {
        let (mut log, mut local) = (Records::over(&self.log), Records::over(&self.local));
        let (mut requests, mut args, mut left) = (Vec::with_capacity(self.len()), Vec::new(), 0u32);
        for op in &self.ops {
            let (spec, records) = match *op {
                Op::Transaction { commands } => {
                    requests.push(Request { steps: Vec::new(), is_transaction: true });
                    left = commands;
                    continue;
                }
                Op::Write { spec } => (spec, &mut log),
                Op::Read { spec, .. } => (spec, &mut local),
            };
            let Ok(Some(Record::Command { db })) = records.next(&mut args) else { break };
            let step = Step { spec, db, args: args.iter().map(|arg| arg.to_vec()).collect() };
            match requests.last_mut().filter(|_| left > 0) {
                Some(transaction) => transaction.steps.push(step),
                None => requests.push(Request { steps: vec![step], is_transaction: false }),
            }
            left = left.saturating_sub(1);
        }
        requests
    }

    /// The commands of its transactions.
    pub(crate) fn in_transactions(&self) -> Vec<Step> {
        let transactions = self.requests().into_iter().filter(|request| request.is_transaction);
        transactions.flat_map(|request| request.steps).collect()
    }

    /// The command, if there is one only and no transaction.
    pub(crate) fn single(&self) -> Option<Step> {
        let [op] = self.ops[..] else { return None };
        let (spec, records) = match op {
            Op::Write { spec } => (spec, &self.log),
            Op::Read { spec, .. } => (spec, &self.local),
            Op::Transaction { .. } => return None,
        };
        let mut args = Vec::new();
        match Records::over(records).next(&mut args) {
            Ok(Some(Record::Command { db })) => {
                Some(Step { spec, db, args: args.iter().map(|arg| arg.to_vec()).collect() })
            }
            _ => None,
        }
    }

    /// What its commands of lists and sorted sets add to, in their order.
    pub(in crate::shard) fn pushes(&self) -> Vec<Push> {
        let (mut records, mut args, mut pushes) = (Records::over(&self.log), Vec::new(), Vec::new());
        for op in &self.ops {
            let Op::Write { spec } = op else { continue };
            let Ok(Some(Record::Command { db })) = records.next(&mut args) else { break };
            let kind = match spec.group {
                Group::List => Kind::List,
                Group::SortedSet | Group::Geo => Kind::Zset,
                _ => continue,
            };
            for (at, access) in keys_of(spec, &args).unwrap_or_default() {
                if matches!(access, Access::Take | Access::Remove | Access::Delete | Access::Read | Access::ReadMeta) {
                    continue;
                }
                let behind = args.len() - at - 1;
                let elements_max = match kind {
                    Kind::Zset => behind / 2,
                    _ if spec.flags.has(Flags::PUSHES) => behind,
                    _ => 1,
                };
                let elements_max = if spec.flags.has(Flags::BLOCKING) { 1 } else { elements_max.max(1) };
                pushes.push(Push { db, key: args[at].to_vec(), kind, elements_max });
            }
        }
        pushes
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
        for buffer in [&mut self.log, &mut self.local] {
            buffer.clear();
            buffer.shrink_to(KEPT_BYTES_MAX);
        }
        self.ops.clear();
        self.slots.clear();
        if !self.sources.is_empty() {
            (self.sources, self.source_bytes) = Default::default();
        }
        (self.inner, self.heavy) = (0, 0);
        (self.condition, self.scope, self.only_whole) = (None, None, false);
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

/// The replies to a batch.
#[derive(Debug, Default)]
pub struct Replies {
    /// As the client is sent them.
    pub bytes: ReplyBuffer,
    /// Where each ends.
    pub ends: Vec<usize>,
    /// What became of the last command, or of the transaction that is the last.
    pub outcome: CommandOutcome,
}

impl Replies {
    /// The reply to a single command.
    pub(crate) fn single(bytes: ReplyBuffer, outcome: CommandOutcome) -> Self {
        Self { ends: vec![bytes.len()], bytes, outcome }
    }

    /// What became of a command of which only the reply is known.
    pub fn outcome_of(reply: &[u8]) -> CommandOutcome {
        let reader = ReplyReader::new(reply);
        match reader.error() {
            Some(text) => failed(&String::from_utf8_lossy(text.trim_ascii_end())),
            None if reader.is_nil() => CommandOutcome::Nothing,
            None => CommandOutcome::Done,
        }
    }

    /// The same error for every command.
    pub fn error(text: &str, commands: usize, protocol: Protocol) -> Self {
        let mut replies = Self { outcome: failed(text), ..Self::default() };
        for _ in 0..commands {
            replies.bytes.reply(protocol).error(text);
            replies.ends.push(replies.bytes.len());
        }
        replies
    }
}

fn failed(text: &str) -> CommandOutcome {
    CommandOutcome::Failed(CommandError::Text(text.to_owned()))
}

/// What a connection is woken through: replies of its batch, and orders from others.
#[derive(Default)]
pub struct Mailbox {
    state: Mutex<MailboxState>,
    origin: Arc<Mutex<Origin>>,
    /// Most bytes of a batch's replies; 0 for no limit.
    replies_max_bytes: AtomicUsize,
    /// How long the execution of the last batch took.
    worked_ns: AtomicU64,
    /// The client's [`TrackerId`].
    tracker: AtomicU64,
}

#[derive(Default)]
struct MailboxState {
    waker: Option<Waker>,
    /// Replies of the batch that is done.
    replies: ReplyBuffer,
    /// Where each command's reply ends, if that was asked for.
    ends: Vec<usize>,
    done: bool,
    /// What became of the last command of the batch that is done. `None` if the batch was not executed and never will be: this
    /// replica does not lead.
    outcome: Option<CommandOutcome>,
    /// Somebody wants the connection to look around (it was killed, unpaused…).
    poked: bool,
}

impl Mailbox {
    /// A new, empty mailbox.
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Another mailbox of the same client, for a batch on another shard.
    pub fn sibling(&self) -> Arc<Self> {
        let origin = Arc::clone(&self.origin);
        let replies_max_bytes = self.replies_max_bytes.load(Ordering::Relaxed).into();
        Arc::new(Self { origin, replies_max_bytes, tracker: self.tracker().0.into(), ..Self::default() })
    }

    /// Sets how many bytes the replies of a batch may have; 0 for no limit. Replies beyond it are cut.
    #[inline]
    pub fn limit_replies(&self, bytes: usize) {
        self.replies_max_bytes.store(bytes, Ordering::Relaxed);
    }

    /// How long the execution of the last batch took, in nanoseconds. Another node tells it only if it was long.
    pub fn take_work_ns(&self) -> u64 {
        self.worked_ns.swap(0, Ordering::Relaxed)
    }

    /// Notes how long the execution of a batch took; to be called before its replies are delivered.
    pub(crate) fn note_work(&self, time: Duration) {
        self.worked_ns.store(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Names the tracker of the client, which may not want to hear of its own writes.
    pub fn set_tracker(&self, tracker: TrackerId) {
        self.tracker.store(tracker.0, Ordering::Relaxed);
    }

    /// The tracker of the client.
    #[inline]
    pub fn tracker(&self) -> TrackerId {
        TrackerId(self.tracker.load(Ordering::Relaxed))
    }

    /// Says who is behind this mailbox, for the slow log.
    pub fn set_origin(&self, origin: Origin) {
        *self.origin.lock() = origin;
    }

    /// Who is behind this mailbox.
    pub fn origin(&self) -> Origin {
        self.origin.lock().clone()
    }

    /// Wakes the connection so that it looks around.
    pub fn poke(&self) {
        let waker = {
            let mut state = self.state.lock();
            state.poked = true;
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Ready when the connection was poked; registers the task otherwise.
    pub fn poll_poked(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.poked) {
            return Poll::Ready(());
        }
        register(&mut state.waker, cx);
        Poll::Pending
    }

    /// Ready when the submitted batch is done. See [`wait_done`](crate::shard::wait_done).
    pub fn poll_done(&self, cx: &mut Context<'_>, out: &mut ReplyBuffer) -> Poll<Option<CommandOutcome>> {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.done) {
            out.append(&mut state.replies);
            return Poll::Ready(state.outcome.take());
        }
        register(&mut state.waker, cx);
        Poll::Pending
    }

    /// Where each command's reply ends in the replies of the batch that was done last, if the batch asked for it.
    pub fn take_ends(&self) -> Vec<usize> {
        std::mem::take(&mut self.state.lock().ends)
    }

    /// Says that the batch was not executed and never will be; returns whom to wake.
    pub(crate) fn bounce(&self) -> Option<Waker> {
        let mut state = self.state.lock();
        state.outcome = None;
        state.done = true;
        state.waker.take()
    }

    /// Puts down where the replies end; to be called before they are delivered.
    pub(crate) fn put_ends(&self, ends: Vec<usize>) {
        self.state.lock().ends = ends;
    }

    /// Lends an empty reply buffer to whoever executes the batch.
    pub(crate) fn take_buffer(&self) -> ReplyBuffer {
        let mut replies = std::mem::take(&mut self.state.lock().replies);
        replies.limit(self.replies_max_bytes.load(Ordering::Relaxed));
        replies
    }

    /// Delivers the replies of the batch; returns whom to wake, so that it can be done without locks.
    pub(crate) fn deliver(&self, replies: ReplyBuffer, outcome: CommandOutcome) -> Option<Waker> {
        let mut state = self.state.lock();
        state.replies = replies;
        state.outcome = Some(outcome);
        state.done = true;
        state.waker.take()
    }
}

fn register(slot: &mut Option<Waker>, cx: &Context<'_>) {
    match slot {
        Some(waker) if waker.will_wake(cx.waker()) => {}
        _ => *slot = Some(cx.waker().clone()),
    }
}

/// The answer to commands that nobody has answered.
const FORGOTTEN: &str = "ERR outcome unknown: the server failed while the command was in flight; see its log";

/// A submitted batch: where its replies go and how it is shaped. It is answered once: dropped without an answer, whatever the
/// reason, it tells its client that the outcome is unknown.
pub(crate) struct Submitted {
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) protocol: Protocol,
    pub(crate) touch: bool,
    /// Whether the submitter must know where each reply ends.
    pub(crate) wants_ends: bool,
    /// Number of its operations in the proposal's list.
    pub(crate) ops: usize,
    /// The texts of its scripts.
    pub(crate) sources: Vec<Arc<Source>>,
    /// A guard stands before its commands in the entry.
    pub(crate) is_guarded: bool,
    /// See [`CommandBatch::be_part`].
    pub(crate) is_part: bool,
    /// Number of its replies.
    replies: usize,
    is_answered: Cell<bool>,
}

impl Submitted {
    pub(crate) fn new(batch: &CommandBatch, mailbox: &Arc<Mailbox>, protocol: Protocol, touch: bool) -> Self {
        Self {
            mailbox: Arc::clone(mailbox),
            protocol,
            touch,
            wants_ends: batch.wants_ends,
            ops: batch.ops.len(),
            sources: batch.sources.values().cloned().collect(),
            is_guarded: false,
            is_part: batch.is_part,
            replies: batch.len(),
            is_answered: Cell::new(false),
        }
    }

    /// Delivers the replies; returns whom to wake, so that it can be done without locks.
    pub(crate) fn deliver(&self, replies: ReplyBuffer, outcome: CommandOutcome) -> Option<Waker> {
        self.is_answered.set(true);
        self.mailbox.deliver(replies, outcome)
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.is_answered.get()
    }

    /// Drops it without an answer: its client goes on waiting.
    pub(crate) fn dismiss(self) {
        self.is_answered.set(true);
    }

    /// Says that the batch was not executed here and never will be.
    pub(crate) fn bounce(&self) {
        self.give_back().into_iter().for_each(Waker::wake);
    }

    /// The same; returns whom to wake, so that it can be done without locks.
    pub(crate) fn give_back(&self) -> Option<Waker> {
        if self.is_answered.replace(true) { None } else { self.mailbox.bounce() }
    }

    /// Answers every command with the same error, unless the batch has its replies.
    pub(crate) fn refuse(&self, text: &str) {
        if self.is_answered.get() {
            return;
        }
        let mut replies = self.mailbox.take_buffer();
        let mut ends = Vec::new();
        for _ in 0..self.replies {
            replies.reply(self.protocol).error(text);
            ends.push(replies.len());
        }
        if self.wants_ends {
            self.mailbox.put_ends(ends);
        }
        if let Some(waker) = self.deliver(replies, failed(text)) {
            waker.wake();
        }
    }
}

impl Drop for Submitted {
    fn drop(&mut self) {
        self.refuse(FORGOTTEN);
    }
}

/// A key that a command adds to.
pub(in crate::shard) struct Push {
    pub(in crate::shard) db: Db,
    pub(in crate::shard) key: Vec<u8>,
    /// Of what kind its value will be.
    pub(in crate::shard) kind: Kind,
    /// So many waiting clients are served right behind it; it may add more, for others when it is applied.
    pub(in crate::shard) elements_max: usize,
}

/// A command or a transaction: it has one reply.
pub struct Request {
    pub(crate) steps: Vec<Step>,
    pub(crate) is_transaction: bool,
}

/// A command with its arguments.
pub(crate) struct Step {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) db: Db,
    pub(crate) args: Vec<Vec<u8>>,
}

impl Step {
    pub(crate) fn borrowed(&self) -> Vec<&[u8]> {
        self.args.iter().map(Vec::as_slice).collect()
    }
}
