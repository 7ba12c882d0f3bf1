//! Runs a script for a read, a log entry or a dry run, and monitors its run time.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use tokio::sync::Semaphore;

use crate::clock::{self, Tick, processor_time};
use crate::command::error::CommandResult;
use crate::command::{
    CommandError, CommandOutcome, CommandSpec, Databases, Flags, FullKeyspaces, ReadContext, keys_of,
};
use crate::level::Level;
use crate::limits::READING_SCRIPTS_MAX;
use crate::pubsub::TrackerId;
use crate::resp::Reply;
use crate::runtime::{block_in_place, wait_for_relief};
use crate::script::{self, Abort, Environment, Event, Fault, Host, Invocation};
use crate::shard::Shard;
use crate::shard::apply::guard::{self, LOCKED_IN_SCRIPT, NOT_OWNED};
use crate::shard::apply::outcome::SKIPPED_AFTER_PANIC;
use crate::stats::counters::{CommandStats, Tally};
use crate::stats::scripts::LongScript;
use crate::storage::EngineKind;
use crate::storage::store::Store;
use crate::types::Db;
use crate::types::rng::Rng;

/// After this time a script is listed as long-running. At this interval it also moves its thread's other tasks away.
const TURN: Duration = Duration::from_millis(10);
/// A script is stopped once its CPU time exceeds both this much per step of its budget and [`ESCAPE_MIN`].
const ESCAPE_NS_PER_STEP: u64 = 60;
pub(super) const ESCAPE_MIN: Duration = Duration::from_secs(10);
/// In a cluster, a replay gets this many times the leader's CPU time, so that it finishes every acknowledged script.
const FOLLOWER_CPU_FACTOR: u32 = 2;
/// Maximum number of arguments, and bytes of each, that FUNCTION STATS shows.
const SHOWN_MAX: usize = 128;

/// A script's commands enter the statistics when it ends, unless it is undone, or earlier once this many have gathered.
const UNCOUNTED_MAX: usize = 1024;

const KILLED: &str = "ERR Script killed by user with SCRIPT KILL...";
const TOO_SLOW: &str = "ERR the script was stopped: it took far more time than script-max-steps should allow";
const OTHER_ENGINE: &str =
    "ERR Script attempted to access keys of several storage engines: pass a key of each engine in KEYS";
/// Error for a script's command whose reply depends on how one replica stores the key.
pub(in crate::shard) const REPLICA_SPECIFIC: &str =
    "ERR This Redis command is not allowed from a script that may write: replicas answer it differently";
pub(in crate::shard) const ALL_KEYS: &str =
    "ERR This Redis command is not allowed from a script with keys in several storage engines";
pub(in crate::shard) const FLUSH_OF_SLOTS: &str = "TRYAGAIN A script cannot flush a database while slots migrate";
/// The errors of a script's commands that Redis would have executed.
const OWN_REFUSALS: [&str; 7] =
    [OTHER_ENGINE, REPLICA_SPECIFIC, ALL_KEYS, FLUSH_OF_SLOTS, LOCKED_IN_SCRIPT, NOT_OWNED, SKIPPED_AFTER_PANIC];

/// Limits how many read batches run scripts at once. Reads that a leader runs directly for its own clients are exempt.
pub(in crate::shard) static READING_SCRIPTS: Semaphore = Semaphore::const_new(READING_SCRIPTS_MAX);

/// A callback that executes a script's read, write, PUBLISH or SPUBLISH.
pub(in crate::shard) type Execute<'e> =
    dyn FnMut(&'static CommandSpec, Db, &[&[u8]], &mut Reply<'_>) -> Result<CommandOutcome, Abort> + 'e;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) enum Occasion {
    Read,
    /// An entry that this process proposed.
    OwnEntry,
    /// A replay of a script that is known to have finished or been cut off. No time limit applies.
    Repetition,
    /// An entry from another process: on a follower, or after a restart.
    Replay,
    DryRun,
}

impl Occasion {
    /// Returns whether the script's commands appear in statistics and in MONITOR.
    fn is_counted(self) -> bool {
        matches!(self, Self::Read | Self::OwnEntry)
    }
}

pub(in crate::shard) struct Ran {
    pub(in crate::shard) result: CommandResult,
    /// The error if a time limit or SCRIPT KILL stopped the script. Another run would stop at a different point.
    pub(in crate::shard) interruption: Option<&'static str>,
    /// The script has met one of kvorum's own limits, so none of its writes and messages may take effect.
    pub(in crate::shard) is_discarded: bool,
    /// The run time, measured from the first poll.
    pub(in crate::shard) took: Duration,
}

struct Run<'r> {
    shard: &'r Shard,
    args: &'r [&'r [u8]],
    occasion: Occasion,
    execute: &'r mut Execute<'r>,
    command_ns: u64,
    /// When the script was first polled, and when the current interval of length `TURN` began.
    began: Option<(Instant, Instant)>,
    interruption: Option<&'static str>,
    is_discarded: bool,
    /// Set once the script is long-running: its entry in that list, and the thread CPU time at which it is stopped.
    long: Option<(Arc<LongScript>, Duration)>,
    /// The commands that are not in the statistics yet, with their durations in nanoseconds and whether they failed.
    executed: SmallVec<[(&'r CommandStats, u64, bool); 8]>,
    /// Rejected commands and caught errors, deferred like `executed`.
    rejected: Vec<&'static CommandSpec>,
    errors: Vec<String>,
    /// The last command that has flushed or swapped databases.
    flush: Option<&'static CommandSpec>,
}

impl Shard {
    pub(in crate::shard) fn run_script(
        &self,
        args: &[&[u8]],
        (environment, occasion): (Environment<'_>, Occasion),
        reply: &mut Reply<'_>,
        execute: &mut Execute<'_>,
    ) -> Ran {
        let mut run = Run {
            shard: self,
            args,
            occasion,
            execute,
            command_ns: 0,
            began: None,
            interruption: None,
            is_discarded: false,
            long: None,
            executed: SmallVec::new(),
            rejected: Vec::new(),
            errors: Vec::new(),
            flush: None,
        };
        let result = script::run(args, environment, &mut run, reply);
        let is_discarded =
            run.is_discarded || (run.interruption.is_some() && environment.level >= Level::UNDONE_LIMITS);
        if !matches!(result, Err(CommandError::Left)) {
            run.count();
            if let Some((command, observer)) =
                run.flush.filter(|_| !is_discarded).zip(self.counters.scripts.observer.get())
            {
                observer.flushed(args, command);
            }
        }
        let took = run.began.map_or(Duration::ZERO, |(first, _)| first.elapsed());
        Ran { result, interruption: run.interruption, is_discarded, took }
    }

    pub(in crate::shard) fn read_script(
        &self,
        context: &ReadContext<'_>,
        (spec, args): (&CommandSpec, &[&[u8]]),
        reply: &mut Reply<'_>,
        tally: &mut Tally,
    ) -> CommandResult {
        // Only a stale read gets here while its declared keys are locked.
        let ignores_locks = context.store.has_locks() && !guard::serves_keys(context.store, spec, args, false);
        let seed = || context.with_rng(Rng::next_u64);
        let environment = Environment {
            db: context.db,
            now: context.now,
            micros: self.queue.microseconds_of_read(context.now),
            seed: seed(),
            level: context.level,
            shared: *context.shared,
            full_keyspaces: FullKeyspaces::NONE,
        };
        let (look_ups, mut missed) = ((tally.hits, tally.misses), Vec::new());
        let ran = self.run_script(args, (environment, Occasion::Read), reply, &mut |spec, db, args, reply| {
            if let Some(error) = guard::refusal_in_script(context.store, spec, args, ignores_locks) {
                return Ok(CommandOutcome::Failed(error));
            }
            let (rng, hits, misses, found_nothing) = (Rng::new(seed()).into(), 0.into(), 0.into(), Cell::default());
            let context = ReadContext { db, rng, hits, misses, found_nothing, ..*context };
            self.execute_read_quietly(spec, &context, args, reply, (&mut *tally, &mut missed)).map_err(Abort::Storage)
        });
        if matches!(ran.result, Err(CommandError::Left)) {
            (tally.hits, tally.misses) = look_ups;
        } else {
            self.events.notify_all(context.shared.events, &missed);
        }
        ran.result.map_err(Fault::to_reply)
    }
}

/// Restricts a logged script to its first command's engine, because no entry may read one engine to change another.
#[derive(Default)]
pub(in crate::shard) struct OneEngine(Option<EngineKind>);

impl OneEngine {
    /// Returns whether an error from [`admit`](Self::admit) was caused by a second engine.
    pub(in crate::shard) fn has_refused(error: &CommandError) -> bool {
        matches!(error, CommandError::Static(OTHER_ENGINE))
    }

    /// Returns a command's engine, or an error if the command would use an engine other than the script's.
    pub(in crate::shard) fn admit(
        &mut self,
        store: &Store,
        databases: u16,
        level: Level,
        (spec, db, args): (&CommandSpec, Db, &[&[u8]]),
    ) -> Result<EngineKind, CommandError> {
        let placement = store.placement();
        let used = || EngineKind::ALL.into_iter().filter(|&kind| placement.uses(kind));
        let mut engines = SmallVec::<[EngineKind; 8]>::new();
        if used().count() == 1 || matches!(spec.databases, Databases::Whole(_) | Databases::All) {
            engines.extend(used());
        } else {
            let keys = keys_of(spec, args)?;
            engines.extend(keys.iter().map(|&(at, _)| placement.engine_for(db, args[at])));
            let has_pattern = || args[2..].iter().any(|arg| arg.contains(&b'*'));
            let patterns_count = spec.is_write() || level >= Level::SORT_RO_PATTERNS;
            if keys.is_empty() || (spec.flags.has(Flags::READS_BY_PATTERN) && patterns_count && has_pattern()) {
                engines.extend(placement.engines_of(db));
            }
            if let (Databases::Destination(of), Some(&(last, _))) = (spec.databases, keys.last()) {
                engines.push(placement.engine_for(of(db, databases, args)?, args[last]));
            }
        }
        let own = *self.0.get_or_insert(engines[0]);
        if engines.iter().all(|&engine| engine == own) { Ok(own) } else { Err(CommandError::Static(OTHER_ENGINE)) }
    }
}

impl Run<'_> {
    fn count(&mut self) {
        let counters = &self.shard.counters;
        for (stats, nanos, has_failed) in self.executed.drain(..) {
            stats.record(nanos, has_failed, counters.tracks_latency());
        }
        for spec in self.rejected.drain(..) {
            counters.of(spec).rejected.fetch_add(1, Relaxed);
        }
        self.errors.drain(..).for_each(|text| counters.errors.count(&text));
    }

    fn become_long(&self, begun: Instant) -> (Arc<LongScript>, Duration) {
        let (invocation, request) = Invocation::split(self.args).expect("it runs");
        let name = invocation.kind.spec().name.to_ascii_lowercase().into_bytes();
        let shown = request[1..].iter().take(SHOWN_MAX).map(|arg| arg[..arg.len().min(SHOWN_MAX)].to_vec());
        let script = Arc::new(LongScript {
            shard: Some(self.shard.id()),
            begun,
            request: [name].into_iter().chain(shown).collect(),
            is_function: invocation.kind.is_function(),
            is_logged: !matches!(self.occasion, Occasion::Read | Occasion::DryRun),
            is_killed: false.into(),
        });
        self.shard.counters.scripts.begin(&script);
        let allowed = Duration::from_nanos(invocation.budget.steps.saturating_mul(ESCAPE_NS_PER_STEP)).max(ESCAPE_MIN);
        let escaped_at = match self.occasion {
            Occasion::Repetition => Duration::MAX,
            Occasion::Replay if self.shard.is_replicated() => processor_time() + allowed * FOLLOWER_CPU_FACTOR,
            _ => processor_time() + allowed,
        };
        (script, escaped_at)
    }
}

impl Host for Run<'_> {
    fn execute(
        &mut self,
        spec: &'static CommandSpec,
        db: Db,
        args: &[&[u8]],
        reply: &mut Reply<'_>,
    ) -> Result<CommandOutcome, Abort> {
        let begun = self.occasion.is_counted().then(Tick::now);
        let outcome = (self.execute)(spec, db, args, reply);
        self.command_ns = begun.map_or(0, |begun| Tick::now().nanos_since(begun));
        outcome
    }

    fn is_urgent(&self) -> bool {
        self.occasion != Occasion::Read
    }

    fn is_own_refusal(&self, error: &CommandError) -> bool {
        matches!(error, CommandError::Static(text) if OWN_REFUSALS.contains(text))
    }

    fn discard(&mut self) {
        self.is_discarded = true;
    }

    fn track(&mut self, tracker: u64, key: &[u8]) {
        if !matches!(self.occasion, Occasion::Replay | Occasion::Repetition) {
            self.shard.events.invalidations().note_script_read(TrackerId(tracker), key);
        }
    }

    fn note(&mut self, event: Event<'_>) {
        let shard = self.shard;
        let counters = &shard.counters;
        let Some(observer) = counters.scripts.observer.get().filter(|_| self.occasion.is_counted()) else { return };
        match event {
            Event::Executed(spec, db, args, has_failed) => {
                let nanos = std::mem::take(&mut self.command_ns);
                self.executed.push((counters.of_request(spec, args), nanos, has_failed));
                observer.executed(spec, db, args);
                if !has_failed && spec.keys.is_empty() && (spec.is_flush() || spec.is_swap()) {
                    self.flush = Some(spec);
                }
            }
            Event::Rejected(spec) => self.rejected.push(spec),
            Event::Denied(user, denial) => observer.denied(user, denial),
            Event::Error(text) => self.errors.push(text.to_owned()),
        }
        if self.executed.len() + self.rejected.len() >= UNCOUNTED_MAX {
            self.count();
        }
    }

    fn poll(&mut self) -> Result<(), Abort> {
        let now = clock::instant();
        let (began, turn_began) = *self.began.get_or_insert((now, now));
        if now - turn_began < TURN {
            return Ok(());
        }
        let long = self.long.take().unwrap_or_else(|| self.become_long(began));
        let (script, escaped_at) = self.long.insert(long);
        // Hand this thread's other tasks to another thread. They do not come back afterwards.
        block_in_place(wait_for_relief);
        // Start the next interval only now, because on a busy machine the wait may take longer than `TURN`.
        self.began = Some((began, clock::instant()));
        if processor_time() > *escaped_at {
            self.interruption = Some(TOO_SLOW);
        } else if script.is_killed.load(Relaxed) && !script.is_logged {
            self.interruption = Some(KILLED);
        }
        self.interruption.map_or(Ok(()), |text| Err(Abort::Ended(text)))
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        if let Some((script, _)) = &self.long {
            self.shard.counters.scripts.end(script);
        }
    }
}
