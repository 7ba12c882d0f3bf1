//! Undoes scripts, for two reasons.
//!
//! # A limit
//! Since level 9, a script that meets one of kvorum's own limits is undone, and its client gets the error. Every
//! replica reaches that verdict by itself, so the entry needs no marker. Savepoints do not nest: if the script follows
//! a write of an undoable request, the whole request is handed back.
//!
//! # Handing back
//! A shard undoes a request whose script accesses slots other than those of its keys, needs a second engine, or
//! flushes or swaps databases, and hands it back with the rest of its batch.
//!
//! The request runs under a savepoint, and all notifications of its writes are held back until it ends. The entry's
//! [`Marker`]s record which commands belong to the request and to its batch, so followers and replays skip the same
//! commands as the leader.
//!
//! In a replay, a script whose engine is ahead of the log ends at its first command, so it is not undone again, and the
//! commands that should be skipped run. That is harmless if they all use the same engine, which ignores them. The hash
//! engine is never ahead. So with several engines, a request with a script on a disk engine is handed back as soon as a
//! rollback could affect a second engine.

use std::sync::atomic::Ordering::Relaxed;

use super::Execution;
use crate::command::effects::Effects;
use crate::command::error::CommandResult;
use crate::command::events::{EventFilter, Notification};
use crate::command::{CommandError, CommandOutcome, CommandSpec};
use crate::level::Level;
use crate::shard::Shard;
use crate::shard::events::key_events::KeyChange;
use crate::shard::log_entry::Marker;
use crate::shard::queue::command_batch::Step;
use crate::shard::queue::submitted::Submitted;
use crate::shard::scripts::run::OneEngine;
use crate::shard::slots::Capture;
use crate::storage::{EngineKind, StorageResult};
use crate::types::Db;

/// A notification or message that is held back.
enum Held {
    Event(Notification),
    Message(Step),
}

/// The deferred statistics of a command in a MULTI block.
struct Uncounted {
    step: Step,
    nanos: u64,
    outcome: CommandOutcome,
    reply_bytes: Option<usize>,
}

/// The engines that a rollback would affect.
#[derive(Default)]
struct Engines {
    only: OneEngine,
    may_be_several: bool,
    has_script_on_disk: bool,
}

/// The state before a script that a limit would undo.
pub(super) struct ScriptStart {
    held: usize,
    channel_bytes: usize,
    /// The effects of the block's earlier commands.
    effects: Option<Effects>,
}

/// The state of an undoable request or of a single script, including its deferred side effects.
#[derive(Default)]
pub(super) struct Undo {
    /// The ordinal of the request's first write. `None` for a single script, which cannot be handed back.
    first_write: Option<u64>,
    /// The ordinal of the request's last write, if it has any.
    last_write: Option<u64>,
    /// `Some` only if the shard has several engines and more than one write could be skipped.
    engines: Option<Engines>,
    /// The entry's hit and miss counts before the request.
    look_ups: (u64, u64),
    pub(super) dirty: u64,
    /// The changed keys that clients watch, wait for or cache.
    pub(super) changed: Vec<KeyChange>,
    /// The request's writes to slots that are being copied.
    pub(super) capture: Option<Box<Capture>>,
    held: Vec<Held>,
    uncounted: Vec<Uncounted>,
}

impl Undo {
    /// Defers a command's statistics until the request is kept.
    pub(super) fn count_later(
        &mut self,
        (spec, args): (&'static CommandSpec, &[&[u8]]),
        nanos: u64,
        outcome: &CommandOutcome,
        reply_bytes: Option<usize>,
    ) {
        let failed = |error: &CommandError| CommandOutcome::Failed(CommandError::Text(error.to_string()));
        let outcome = outcome.error().map_or(CommandOutcome::Done, failed);
        self.uncounted.push(Uncounted { step: step_of(spec, args), nanos, outcome, reply_bytes });
    }
}

fn step_of(spec: &'static CommandSpec, args: &[&[u8]]) -> Step {
    Step { spec, db: Db(0), args: args.iter().map(|arg| arg.to_vec()).collect() }
}

/// Publishes keyspace notifications, or holds them back if the current request is undoable.
pub(super) fn announce(undo: &mut Option<Undo>, shard: &Shard, filter: EventFilter, events: Vec<Notification>) {
    match undo {
        Some(undo) => undo.held.extend(events.into_iter().filter(|event| filter.has(event.class)).map(Held::Event)),
        None => shard.events.notify_all(filter, &events),
    }
}

impl<'p> Execution<'_, 'p> {
    /// Publishes a script's or block's message, or holds it back if the current request is undoable.
    pub(super) fn publish(&mut self, spec: &'static CommandSpec, args: &[&[u8]]) {
        match &mut self.undo {
            Some(undo) => undo.held.push(Held::Message(step_of(spec, args))),
            None => {
                self.shard.events.invalidations().report_before_message();
                self.shard.events.publish_for_script(spec, args);
            }
        }
    }

    fn stage_capture(&self) -> Option<Box<Capture>> {
        self.is_captured.then(|| self.shard.slots.with_capture(|capture| Box::new(capture.stage()))).flatten()
    }

    /// Returns whether the current request may be undone and handed back.
    pub(super) fn may_hand_back(&self) -> bool {
        self.undo.as_ref().is_some_and(|undo| undo.first_write.is_some())
    }

    /// Holds back a script's side effects until `end_script`. Unless the request may be handed back, the caller must
    /// begin a savepoint before the script's first write.
    pub(super) fn begin_script(&mut self) -> ScriptStart {
        if self.undo.is_none() {
            self.undo = Some(Undo { capture: self.stage_capture(), ..Undo::default() });
        }
        ScriptStart {
            held: self.undo.as_ref().map_or(0, |undo| undo.held.len()),
            channel_bytes: self.labelled.channels.0.len(),
            effects: self.effects.as_mut().map(std::mem::take),
        }
    }

    /// Keeps or undoes a script. Returns its result, or `Left` if the whole request must be undone instead.
    pub(super) fn end_script(
        &mut self,
        mut start: ScriptStart,
        (result, is_discarded): (CommandResult, bool),
    ) -> CommandResult {
        if matches!(&result, Err(CommandError::Storage(error)) if !error.is_deterministic()) {
            // The replica stops, so the script's side effects stay held back.
            self.undo = None;
            return result;
        }
        if let Some((effects, earlier)) = self.effects.as_mut().zip(start.effects.take()) {
            let own = std::mem::replace(effects, earlier);
            if !is_discarded {
                effects.append(own);
            }
        }
        if is_discarded {
            self.discard_script(&start)?;
        } else if !self.may_hand_back() {
            self.keep(None);
        }
        result
    }

    #[cold]
    fn discard_script(&mut self, start: &ScriptStart) -> CommandResult {
        self.labelled.channels.0.truncate(start.channel_bytes);
        let capture = self.stage_capture();
        let Some(undo) = self.undo.as_mut().filter(|undo| undo.first_write.is_some()) else {
            self.undo = None;
            return Ok(self.store.roll_back()?);
        };
        if undo.first_write != Some(self.ordinal) {
            return Err(CommandError::Left);
        }
        (undo.dirty, undo.capture) = (0, capture);
        undo.changed.clear();
        undo.held.truncate(start.held);
        self.store.roll_back()?;
        // A later script of the request may still hand it back.
        self.store.begin_savepoint();
        Ok(())
    }

    /// Begins an undoable request. Returns whether to run it; if not, the caller calls `roll_back` immediately.
    pub(super) fn begin_undoable(&mut self, marker: &Marker) -> bool {
        debug_assert!(self.undo.is_none(), "savepoints do not nest");
        let last_write = (marker.writes > 0).then_some(self.ordinal + marker.writes);
        let look_ups = (self.tally.hits, self.tally.misses);
        let (first_write, capture) = (Some(self.ordinal + 1), self.stage_capture());
        let placement = self.store.placement();
        let has_several_engines = || EngineKind::ALL.into_iter().filter(|&kind| placement.uses(kind)).count() > 1;
        let may_mix = marker.writes + marker.rest > 1 && has_several_engines();
        let engines = may_mix.then(|| Engines { may_be_several: marker.rest > 0, ..Engines::default() });
        self.undo = Some(Undo { first_write, last_write, engines, look_ups, capture, ..Undo::default() });
        self.send_effects();
        if marker.is_refused || (may_mix && self.header.level < Level::ENGINE_TRANSACTIONS) {
            return false;
        }
        if last_write.is_some() {
            self.store.begin_savepoint();
        }
        true
    }

    /// Records the engines of the request's next command. `of_script` is the script's engine if a script issued the
    /// command. Returns false if a replay might fail to repeat a later rollback.
    pub(super) fn may_replay(&mut self, command: (&CommandSpec, Db, &[&[u8]]), of_script: Option<EngineKind>) -> bool {
        let Some(engines) = self.undo.as_mut().and_then(|undo| undo.engines.as_mut()) else { return true };
        let admitted = engines.only.admit(self.store, self.shared.databases, self.header.level, command);
        engines.may_be_several |= admitted.is_err();
        engines.has_script_on_disk |= of_script.is_some_and(|engine| engine != EngineKind::Hash);
        !(engines.may_be_several && engines.has_script_on_disk)
    }

    /// Keeps the request's writes and releases its deferred side effects. `batch` is `Some` only on the leader.
    pub(super) fn keep(&mut self, batch: Option<&Submitted>) {
        let Some(undo) = self.undo.take() else { return };
        self.store.release_savepoint();
        if undo.dirty > 0 {
            self.shard.stats.dirty.fetch_add(undo.dirty, Relaxed);
        }
        if let Some(staged) = undo.capture {
            self.shard.slots.with_capture(|capture| capture.append(*staged));
        }
        for change in &undo.changed {
            self.shard.events.tell(change.event());
        }
        for held in &undo.held {
            match held {
                Held::Event(event) => self.shard.events.notify_all(self.shared.events, std::slice::from_ref(event)),
                Held::Message(step) => self.publish(step.spec, &step.borrowed()),
            }
        }
        let Some(batch) = batch else { return };
        for Uncounted { step, nanos, outcome, reply_bytes } in &undo.uncounted {
            self.count(batch, (step.spec, &step.borrowed()), *nanos, outcome, *reply_bytes);
        }
    }

    /// Undoes the current request. The caller skips the rest of its batch.
    #[cold]
    pub(super) fn roll_back(&mut self) -> StorageResult<()> {
        let Some(undo) = self.undo.take() else { return Ok(()) };
        (self.tally.hits, self.tally.misses) = undo.look_ups;
        if let Some(effects) = &mut self.effects {
            *effects = Effects::default();
        }
        // Check blocked clients as if the request had run to its end, because it may do so in a replay.
        if let (Some(waiters), Some(ordinal)) = (&mut self.waiters, undo.last_write) {
            waiters.begin_write(ordinal);
        }
        self.store.roll_back()
    }

    /// Skips command records until `self.ordinal` reaches `ordinal`.
    pub(super) fn skip_until(&mut self, ordinal: u64, args: &mut Vec<&'p [u8]>) -> StorageResult<()> {
        while self.ordinal < ordinal {
            self.next_command(args)?;
            self.ordinal += 1;
        }
        Ok(())
    }
}
