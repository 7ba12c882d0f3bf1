//! A request whose script leaves its slots is undone, and handed back with the rest of its batch.
//!
//! The request runs under a savepoint, and whatever tells of its writes is held back until it has ended. The entry's
//! [`Marker`]s say which commands belong to it and to its batch, so followers and replays skip the same ones as the leader.
//!
//! In a replay, a script on an engine that is ahead of the log ends at its first command, so it does not leave again. That is
//! harmless if all that is skipped is on the same engine. The hash engine is never ahead. So with several engines, a request with
//! a script on a disk engine is handed back as soon as a roll back could concern another engine.

use std::sync::atomic::Ordering::Relaxed;

use super::Execution;
use crate::command::effects::Effects;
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

/// What subscribers are to hear.
enum Held {
    Event(Notification),
    Message(Step),
}

/// A command of a transaction that is still to be counted.
struct Uncounted {
    step: Step,
    nanos: u64,
    outcome: CommandOutcome,
    reply_bytes: Option<usize>,
}

/// The engines that a roll back would concern.
#[derive(Default)]
struct Engines {
    only: OneEngine,
    may_be_several: bool,
    has_script_on_disk: bool,
}

/// The request that may be undone, and what is held back of it.
#[derive(Default)]
pub(super) struct Undo {
    /// The ordinal of its last write, if it has any.
    last_write: Option<u64>,
    /// Tracked if there are several engines, and more than one write could be skipped.
    engines: Option<Engines>,
    /// The entry's hits and misses before it.
    look_ups: (u64, u64),
    pub(super) dirty: u64,
    /// The changed keys that somebody watches, waits for or caches.
    pub(super) changed: Vec<KeyChange>,
    /// Its writes to slots that are being copied.
    pub(super) capture: Option<Box<Capture>>,
    held: Vec<Held>,
    uncounted: Vec<Uncounted>,
}

impl Undo {
    /// Holds back the counting of a command.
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

/// Publishes events, or holds them back.
pub(super) fn announce(undo: &mut Option<Undo>, shard: &Shard, filter: EventFilter, events: Vec<Notification>) {
    match undo {
        Some(undo) => undo.held.extend(events.into_iter().filter(|event| filter.has(event.class)).map(Held::Event)),
        None => shard.events.notify_all(filter, &events),
    }
}

impl<'p> Execution<'_, 'p> {
    /// Sends the message of a script, or holds it back.
    pub(super) fn publish(&mut self, spec: &'static CommandSpec, args: &[&[u8]]) {
        match &mut self.undo {
            Some(undo) => undo.held.push(Held::Message(step_of(spec, args))),
            None => {
                self.shard.events.invalidations().report_before_message();
                self.shard.events.publish_for_script(spec, args);
            }
        }
    }

    /// Begins a marked request. Returns whether it is to be run; if not, [`roll_back`](Self::roll_back) follows at once.
    pub(super) fn begin_undoable(&mut self, marker: &Marker) -> bool {
        let last_write = (marker.writes > 0).then_some(self.ordinal + marker.writes);
        let look_ups = (self.tally.hits, self.tally.misses);
        let staged = self.is_captured.then(|| self.shard.slots.with_capture(|capture| Box::new(capture.stage())));
        let placement = self.store.placement();
        let has_several_engines = || EngineKind::ALL.into_iter().filter(|&kind| placement.uses(kind)).count() > 1;
        let may_mix = marker.writes + marker.rest > 1 && has_several_engines();
        let engines = may_mix.then(|| Engines { may_be_several: marker.rest > 0, ..Engines::default() });
        self.undo = Some(Undo { last_write, engines, look_ups, capture: staged.flatten(), ..Undo::default() });
        self.send_effects();
        if marker.is_refused || (may_mix && self.header.level < Level::ENGINE_TRANSACTIONS) {
            return false;
        }
        if last_write.is_some() {
            self.store.begin_savepoint();
        }
        true
    }

    /// Notes the next write of the request, or the next command of one of its scripts with that script's engine. Returns false
    /// if a replay might not repeat a roll back after it.
    pub(super) fn may_replay(&mut self, command: (&CommandSpec, Db, &[&[u8]]), of_script: Option<EngineKind>) -> bool {
        let Some(engines) = self.undo.as_mut().and_then(|undo| undo.engines.as_mut()) else { return true };
        engines.may_be_several |= engines.only.admit(self.store, self.shared.databases, command).is_err();
        engines.has_script_on_disk |= of_script.is_some_and(|engine| engine != EngineKind::Hash);
        !(engines.may_be_several && engines.has_script_on_disk)
    }

    /// Keeps the writes of the request, and tells of them. Only the leader has its `batch`.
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

    /// Undoes the request. The caller skips what is left of its batch.
    #[cold]
    pub(super) fn roll_back(&mut self) -> StorageResult<()> {
        let Some(undo) = self.undo.take() else { return Ok(()) };
        (self.tally.hits, self.tally.misses) = undo.look_ups;
        if let Some(effects) = &mut self.effects {
            *effects = Effects::default();
        }
        // Blocked clients are looked at as if it had run to its end, which it may do in a replay.
        if let (Some(waiters), Some(ordinal)) = (&mut self.waiters, undo.last_write) {
            waiters.begin_write(ordinal);
        }
        self.store.roll_back()
    }

    /// Skips command records until so many of the entry are counted.
    pub(super) fn skip_until(&mut self, ordinal: u64, args: &mut Vec<&'p [u8]>) -> StorageResult<()> {
        while self.ordinal < ordinal {
            self.next_command(args)?;
            self.ordinal += 1;
        }
        Ok(())
    }
}
