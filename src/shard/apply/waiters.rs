//! Serves blocked clients immediately after the request that made their key ready.
//!
//! Since level 5, an entry carries the commands of the blocked clients that it may serve, and lists the writes after
//! which to check those clients. Since level 6, they are also checked after a commit and between its requests.
//!
//! Which clients are served depends only on the entry and the store. A key counts as changed based on the write's
//! declaration, not its result, because an engine that is ahead of the log gives different results in a replay.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Execution;
use super::outcome::{SKIPPED_AFTER_PANIC, fail};
use crate::clock::Tick;
use crate::command::streams::has_news;
use crate::command::{CommandError, CommandOutcome, CommandSpec, ReadContext, Waiting, find};
use crate::level::Level;
use crate::limits::KEPT_REPLIES_MAX_BYTES;
use crate::pubsub::{Channels, TrackerId};
use crate::resp::{Protocol, ReplyBuffer};
use crate::shard::events::key_events::{ChangedKeys, KeySubscriber};
use crate::shard::log_entry::{Record, decode_waiters};
use crate::shard::queue::submitted::Submitted;
use crate::shard::recovery::panics::Part;
use crate::shard::write::cross_engine::may_span_engines;
use crate::storage::hash::IgnoredAccesses;
use crate::storage::{Address, Kind, StorageError, StorageResult};
use crate::types::Db;

#[derive(Clone)]
struct Waiter<'p> {
    spec: &'static CommandSpec,
    args: Vec<&'p [u8]>,
    kind: Kind,
    /// The consumer group, for XREADGROUP.
    group: Option<&'p [u8]>,
}

/// A key, with the indexes in `Waiters::all` of the clients that wait for it.
struct Awaited<'p> {
    db: Db,
    key: &'p [u8],
    waiters: VecDeque<usize>,
    is_changed: bool,
}

#[derive(Default)]
pub(super) struct Waiters<'p> {
    /// The ordinals of the writes after which the clients are checked, ascending.
    points: Vec<u64>,
    /// In arrival order; `None` once served.
    all: Vec<Option<Waiter<'p>>>,
    keys: Vec<Awaited<'p>>,
    positions: BTreeMap<(Db, &'p [u8]), usize>,
    /// Indexes into `keys` of the changed keys, ordered by first change.
    changed: VecDeque<usize>,
    /// Set after a write in `points` or a commit's operations, so that the next `serve_waiters` checks the clients.
    is_due: bool,
}

impl<'p> Waiters<'p> {
    /// Decodes an entry's `waiters` setting. Returns `None` if it is empty, as in most entries.
    pub(super) fn decode(setting: &'p [u8]) -> StorageResult<Option<Box<Self>>> {
        if setting.is_empty() {
            return Ok(None);
        }
        let (points, mut records) = decode_waiters(setting)?;
        let (mut waiters, mut args) = (Self { points, ..Self::default() }, Vec::new());
        while let Some(record) = records.next(&mut args)? {
            let spec = args.first().and_then(|name| find(name)).filter(|spec| spec.arity.accepts(args.len()));
            let (Record::Command { db }, Some(spec), Some(waiting)) =
                (record, spec, spec.and_then(|spec| Waiting::of(spec, &args)))
            else {
                let detail = "a blocked client has no blocking command".to_owned();
                return Err(StorageError::Corrupt { what: "log entry", detail });
            };
            for key in waiting.keys(spec, &args) {
                let position = *waiters.positions.entry((db, key)).or_insert(waiters.keys.len());
                if position == waiters.keys.len() {
                    waiters.keys.push(Awaited { db, key, waiters: VecDeque::new(), is_changed: false });
                }
                waiters.keys[position].waiters.push_back(waiters.all.len());
            }
            let group = args.iter().skip_while(|arg| !arg.eq_ignore_ascii_case(b"group")).nth(1).copied();
            waiters.all.push(Some(Waiter { spec, args: args.clone(), kind: waiting.kind, group }));
        }
        Ok(Some(Box::new(waiters)))
    }

    pub(super) fn count(&self) -> usize {
        self.all.len()
    }

    pub(super) fn begin_write(&mut self, ordinal: u64) {
        self.is_due = self.points.binary_search(&ordinal).is_ok();
    }

    /// Marks the keys that a command may change.
    pub(super) fn note_change(&mut self, changed: ChangedKeys<'_>) {
        let positions: Vec<usize> = match changed {
            ChangedKeys::Keys(keys) => keys.iter().filter_map(|key| self.positions.get(key).copied()).collect(),
            ChangedKeys::Databases(_) | ChangedKeys::All => (0..self.keys.len()).collect(),
        };
        for position in positions {
            if !std::mem::replace(&mut self.keys[position].is_changed, true) {
                self.changed.push_back(position);
            }
        }
    }

    /// Removes and returns the next changed key, with the clients that still wait for it.
    fn next_changed(&mut self) -> Option<(Address<'p>, Vec<usize>)> {
        let awaited = &mut self.keys[self.changed.pop_front()?];
        awaited.is_changed = false;
        awaited.waiters.retain(|&position| self.all[position].is_some());
        Some((Address::new(awaited.db, awaited.key), awaited.waiters.iter().copied().collect()))
    }
}

impl<'p> Execution<'_, 'p> {
    /// Serves the blocked clients that the batch's most recent request has made ready. Leader only.
    #[inline(always)]
    pub(super) fn serve_behind(&mut self, batch: &Submitted) -> StorageResult<()> {
        if self.waiters.is_none() && !self.shard.events.blocked().any() {
            return Ok(());
        }
        self.shard.events.invalidations().report(batch.mailbox.tracker());
        self.serve_waiters()?;
        if batch.is_part { Ok(()) } else { self.serve_readers() }
    }

    /// Returns whether blocked clients must be checked during a commit.
    pub(super) fn is_commit_awaited(&self) -> bool {
        self.header.level >= Level::ORDER && (self.waiters.is_some() || self.shard.events.blocked().any())
    }

    /// Serves the blocked clients that a commit's operations have made ready so far. Runs on every replica.
    pub(super) fn serve_after_operations(&mut self, writer: TrackerId) -> StorageResult<()> {
        self.shard.events.invalidations().report(writer);
        self.begun = Tick::now();
        self.waiters.iter_mut().for_each(|waiters| waiters.is_due = true);
        self.serve_waiters()?;
        if self.shard.queue.is_own(&self.header) { self.serve_readers() } else { Ok(()) }
    }

    /// Executes the commands of the entry's waiters whose keys are ready.
    #[inline]
    pub(super) fn serve_waiters(&mut self) -> StorageResult<()> {
        if self.waiters.as_mut().is_some_and(|waiters| std::mem::take(&mut waiters.is_due)) {
            while let Some((at, positions)) = self.waiters.as_mut().and_then(|waiters| waiters.next_changed()) {
                self.serve_key(at, &positions)?;
            }
        }
        Ok(())
    }

    fn serve_key(&mut self, at: Address<'p>, positions: &[usize]) -> StorageResult<()> {
        let (mut kind, mut drained_groups) = (self.kind_of(at)?, BTreeSet::new());
        for &position in positions {
            let may_be_ready = |waiter: &&Waiter<'_>| match waiter.kind {
                Kind::Stream => !drained_groups.contains(&waiter.group.map(<[u8]>::to_vec)),
                wanted => kind == Some(wanted),
            };
            let waiter = self.waiters.as_ref().and_then(|waiters| waiters.all[position].as_ref());
            let Some(waiter) = waiter.filter(may_be_ready).cloned() else { continue };
            let Waiter { spec, args, .. } = &waiter;
            if !self.shard.locks.serves(self.store, spec, args, true)
                || (may_span_engines(spec) && self.spans_engines(spec, at.db, args))
            {
                continue;
            }
            if waiter.kind == Kind::Stream && !self.has_news(at.db, args)? {
                drained_groups.insert(waiter.group.map(<[u8]>::to_vec));
                continue;
            }
            let client = self.offers.get(position).map(|offer| &offer.submitted);
            if self.execute_waiter(position, &waiter, at.db, client)?
                && let Some(waiters) = &mut self.waiters
            {
                waiters.all[position] = None;
            }
            kind = self.kind_of(at)?;
        }
        Ok(())
    }

    fn kind_of(&self, at: Address<'_>) -> StorageResult<Option<Kind>> {
        Ok(self.store.engine(at.db, at.key).meta(at, self.header.now)?.map(|meta| meta.kind))
    }

    fn context(&self, db: Db) -> ReadContext<'_> {
        let (now, level) = (self.header.now, self.header.level);
        ReadContext { now, level, ..self.shard.read_context(self.store, &self.shared, db, now) }
    }

    fn has_news(&self, db: Db, args: &[&[u8]]) -> StorageResult<bool> {
        match has_news(&self.context(db), args) {
            Err(CommandError::Storage(error)) => Err(*error),
            other => Ok(other.unwrap_or(true)),
        }
    }

    /// Executes a blocked client's command, and returns whether the client was served.
    fn execute_waiter(
        &mut self,
        position: usize,
        Waiter { spec, args, .. }: &Waiter<'_>,
        db: Db,
        client: Option<&Submitted>,
    ) -> StorageResult<bool> {
        let (part, label) = (Part::Waiter(position), self.labelled.waiters.get(&position).copied());
        let mut replies = client.map(|client| client.mailbox.take_buffer()).unwrap_or_default();
        if client.is_none() {
            replies.limit(KEPT_REPLIES_MAX_BYTES);
        }
        let _ignored = client.is_some_and(|client| !client.touch).then(IgnoredAccesses::begin);
        let protocol = client.map(|it| it.protocol).or(label.map(|it| it.protocol)).unwrap_or(Protocol::Resp2);
        let seed = self.header.seed.wrapping_add(self.ordinal);
        let outcome = if self.shard.recovery.panics().leave_out(self.index, part) {
            self.shard.note_skipped_part(self.index);
            let start = replies.len();
            fail(CommandError::Static(SKIPPED_AFTER_PANIC), &mut replies.reply(protocol), start)
        } else {
            self.change(part, spec, db, args, seed, &mut replies.reply(protocol))?
        };
        let is_served = !matches!(outcome, CommandOutcome::Nothing);
        if let Some(label) = label.filter(|_| is_served) {
            self.shard.outcomes.record(
                (label.id, self.index),
                Some((&replies, &[replies.len()])),
                Some(&Channels::default()),
            );
        }
        if let Some(client) = client {
            self.send_effects();
            self.shard.events.invalidations().report(client.mailbox.tracker());
            if is_served {
                self.answer_blocked(client, (spec, args), replies, outcome);
            }
        }
        Ok(is_served)
    }

    fn serve_readers(&mut self) -> StorageResult<()> {
        let serves = |spec: &CommandSpec, args: &[&[u8]]| self.shard.locks.serves(self.store, spec, args, false);
        let readers = self.shard.events.blocked().take_ready_readers(serves, |db| self.context(db));
        for (step, client) in readers {
            let (args, mut replies) = (step.borrowed(), client.mailbox.take_buffer());
            let outcome = self.read(step.spec, step.db, &args, client.touch, &mut replies.reply(client.protocol))?;
            self.answer_blocked(&client, (step.spec, &args), replies, outcome);
        }
        Ok(())
    }

    /// Records the statistics of a blocked client's command, and delivers its reply.
    fn answer_blocked(
        &mut self,
        client: &Submitted,
        (spec, args): (&'static CommandSpec, &[&[u8]]),
        replies: ReplyBuffer,
        outcome: CommandOutcome,
    ) {
        let (nanos, counters) = (self.end_command(), &self.shard.counters);
        self.tally.note(counters, (spec, args), nanos, &outcome, || client.mailbox.origin());
        counters.load.observe(spec, args, nanos, || true);
        if counters.traffic.is_watched() {
            counters.traffic.note(spec, args, nanos, replies.len(), || client.mailbox.origin());
        }
        self.record_forwarded(client, &replies, &[replies.len()]);
        self.deliver(client, replies, outcome);
    }
}
