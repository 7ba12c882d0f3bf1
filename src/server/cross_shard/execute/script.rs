//! Runs a script whose commands are executed in a trial.
//!
//! Lua is synchronous, so the script occupies a thread while it waits for the shards. Its memory comes from a pool that
//! the shards' own scripts do not use, so no shard waits for it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures_util::future::OptionFuture;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::plan::key_positions;
use super::{Command, TrialExecutor, encoded};
use crate::clock;
use crate::command::{CommandError, CommandOutcome, CommandSpec, Flags};
use crate::level::Level;
use crate::pubsub::TrackerId;
use crate::resp::{Reply, ReplyBuffer, ReplyReader};
use crate::runtime::block_in_place;
use crate::script::{self, Abort, Environment, Event, Fault, Host, Invocation, TRANSACTION_DISCARDED};
use crate::server::cross_shard::access::Stop;
use crate::server::cross_shard::failure::Failure;
use crate::server::cross_shard::member::until_abandoned;
use crate::server::cross_shard::refusal::Refusal;
use crate::server::cross_shard::turns::THREAD_WAIT_MAX;
use crate::shard::NOT_OWNED;
use crate::shard::locks::Client;
use crate::stats::scripts::LongScript;
use crate::types::Db;
use crate::types::slot::slot_of;

/// After this time a script counts as long-running: it can be killed, and FUNCTION STATS shows it if it is a function.
const LONG: Duration = Duration::from_millis(10);
/// If a script has made no call for another node in this time, its predicted replies are checked (see `review`).
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);
/// FUNCTION STATS shows at most this many arguments, and this many bytes of each.
const SHOWN_MAX: usize = 128;
/// Maximum number of concurrent scripts in each of `THREADS`. Each script has a thread and an interpreter.
const THREADS_MAX: usize = 32;

/// The microsecond within the transaction's millisecond at which TIME starts. The shards' own scripts count from 0.
const FIRST_MICROSECOND: u64 = 900;

/// A placeholder that no client sees, because the [`Stop`] replaces it.
const STOPPED: &str = "ERR the run of the transaction was stopped";

/// Permits for scripts without locks (index 0) and with locks. Separate, because the former may wait for the latter.
static THREADS: [Semaphore; 2] = [const { Semaphore::const_new(THREADS_MAX) }; 2];

struct Run<'r> {
    executor: &'r mut TrialExecutor,
    runtime: Handle,
    invocation: Invocation<'r>,
    request: &'r [&'r [u8]],
    begun: Instant,
    command_ns: u64,
    /// The time of the last review of the predictions, and the number of remote calls at that time.
    reviewed: (Instant, usize),
    has_written: bool,
    is_discarded: bool,
    long: Option<Arc<LongScript>>,
    stop: Option<Stop>,
}

impl TrialExecutor {
    /// Runs a request that ends with an [`Invocation`]. If the script raises an error, its earlier writes remain.
    /// A trial cannot undo a part of a request, so a script whose writes must be discarded fails its whole block.
    pub(super) async fn script(&mut self, db: Db, args: &[&[u8]], is_in_block: bool) -> Result<Vec<u8>, Stop> {
        let begun = clock::instant();
        let too_long = self.turn.map(|(position, _)| async move {
            tokio::time::sleep(THREAD_WAIT_MAX).await;
            position
        });
        let permit = tokio::select! {
            biased;
            permit = THREADS[usize::from(self.access.may_write())].acquire() => Ok(permit),
            Some(position) = OptionFuture::from(too_long) => Err(Failure::Slow(position)),
            () = until_abandoned(self.requester.as_deref()) => Err(Failure::ClientLeft),
        };
        let _permit = permit.map_err(|failure| self.access.stop_for(failure))?;
        self.access.excuse(begun.elapsed());
        let client = self.client;
        let reply = block_in_place(|| self.run_script(db, args, is_in_block));
        self.set_client(client);
        reply
    }

    fn run_script(&mut self, db: Db, args: &[&[u8]], is_in_block: bool) -> Result<Vec<u8>, Stop> {
        let Some((invocation, request)) = Invocation::split(args) else {
            return Err(Stop::Failed(Refusal::Other("ERR the script is not named".to_owned())));
        };
        let unbounded = Invocation { may_cross_slots: true, ..invocation }.encode();
        let args = [request, &[unbounded.as_slice()]].concat();
        let full_keyspaces = self.server.counters.budget.full_keyspaces();
        self.scripts_begun += 1;
        let environment = Environment {
            db,
            now: self.access.time(),
            micros: FIRST_MICROSECOND + self.scripts_begun,
            seed: self.seeds.next_u64(),
            level: Level::in_force(),
            shared: self.shared,
            full_keyspaces: &full_keyspaces,
        };
        let (protocol, mut buffer) = (self.client.protocol(), ReplyBuffer::default());
        buffer.limit(self.reply_max_bytes());
        let (runtime, begun) = (Handle::current(), clock::instant());
        let messages_before = self.results.messages.len();
        let mut run = Run {
            executor: self,
            runtime,
            invocation,
            request,
            begun,
            command_ns: 0,
            reviewed: (begun, 0),
            has_written: false,
            is_discarded: false,
            long: None,
            stop: None,
        };
        let result = script::run(&args, environment, &mut run, &mut buffer.reply(protocol));
        if let Some(stop) = run.stop.take() {
            return Err(stop);
        }
        let has_effects = run.has_written || run.executor.results.messages.len() > messages_before;
        match result.map_err(Fault::to_reply) {
            Ok(()) if buffer.is_cut() => Err(Stop::Failed(Refusal::ReplyTooLong)),
            Ok(()) => Ok(buffer.into_vec()),
            Err(CommandError::Storage(error)) => Err(super::failed(error)),
            Err(error) if run.is_discarded && has_effects => {
                let scope = if is_in_block { TRANSACTION_DISCARDED } else { "" };
                Err(Stop::Failed(Refusal::Other(format!("{scope}{error}"))))
            }
            Err(error) => Ok(encoded(protocol, |reply| reply.error(&error.to_string()))),
        }
    }

    /// For a redirected client, returns the error with which a Redis Cluster member would reject a command.
    fn refusal_of_member(&self, command: Command<'_>) -> Option<CommandError> {
        let declared = self.declared.as_ref().filter(|_| !command.0.is_message())?;
        let mut slots = key_positions(command).into_iter().map(|at| slot_of(command.2[at]));
        let slot = slots.next()?;
        if slots.any(|other| other != slot) {
            return Some(script::OTHER_SLOT);
        }
        let is_own = declared.binary_search(&slot).is_ok() || self.access.is_led_here(self.access.shard_of(slot));
        (!is_own).then_some(CommandError::Static(NOT_OWNED))
    }
}

impl Run<'_> {
    fn abort(&mut self, stop: Stop) -> Abort {
        self.stop.get_or_insert(stop);
        Abort::Ended(STOPPED)
    }

    fn check_time(&mut self, now: Instant) -> Result<(), Abort> {
        if self.long.is_none() && now - self.begun >= LONG {
            self.long = Some(self.register_as_long_running());
        }
        if self.long.as_ref().is_some_and(|script| script.is_killed.load(Relaxed)) {
            return Err(self.abort(Stop::Failed(Refusal::Killed)));
        }
        self.executor.check_turn(now).map_err(|stop| self.abort(stop))?;
        if now - self.reviewed.0 >= REVIEW_INTERVAL {
            self.review(now).map_err(|stop| self.abort(stop))?;
        }
        if now > self.executor.access.deadline() { Err(self.abort(self.executor.access.overdue())) } else { Ok(()) }
    }

    /// Ends a run that had a wrong prediction and makes no more remote calls: a wrong reply can cause an endless loop.
    fn review(&mut self, now: Instant) -> Result<(), Stop> {
        let access = &mut self.executor.access;
        let calls = access.hints.predictions.calls();
        if std::mem::replace(&mut self.reviewed, (now, calls)).1 < calls {
            return Ok(());
        }
        self.runtime.block_on(access.check_predictions())?;
        if access.hints.predictions.is_wrong() { Err(Stop::Retry) } else { Ok(()) }
    }

    fn register_as_long_running(&self) -> Arc<LongScript> {
        let name = self.invocation.kind.spec().name.to_ascii_lowercase().into_bytes();
        let shown = self.request[1..].iter().take(SHOWN_MAX).map(|arg| arg[..arg.len().min(SHOWN_MAX)].to_vec());
        let script = Arc::new(LongScript {
            shard: None,
            begun: self.begun,
            request: [name].into_iter().chain(shown).collect(),
            is_function: self.invocation.kind.is_function(),
            is_logged: false,
            is_killed: false.into(),
        });
        self.executor.server.counters.scripts.begin(&script);
        script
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
        let begun = clock::instant();
        self.check_time(begun)?;
        let command = (spec, db, args);
        if let Some(error) = self.executor.refusal_of_member(command) {
            return Ok(CommandOutcome::Failed(error));
        }
        // Time must stand still in a script. That needs locks: without them, each call is served at its shard's time.
        if !self.executor.access.may_write() && spec.flags.has(Flags::TIME_DEPENDENT) {
            return Err(self.abort(Stop::NeedsLocks));
        }
        if spec.is_write() && !std::mem::replace(&mut self.has_written, true) {
            // As in Redis, only a script's first write is checked against `maxmemory`, and none with `allow-oom`.
            let adds_data = spec.judged_as(args).flags.has(Flags::DENYOOM);
            self.executor.results.needs_memory |= adds_data && self.invocation.obeys_keyspace_limits;
        }
        let client = self.executor.client;
        // Twice the budget, so that a slightly oversized reply fails at `script-max-memory`, as on one shard.
        let reply_max_bytes = self.invocation.budget.memory_bytes.saturating_mul(2);
        self.executor.set_client(Client::new(reply.protocol(), client.touch(), client.tracker(), reply_max_bytes));
        let plan = self.executor.plan(command);
        let result = self.runtime.block_on(self.executor.follow(plan, command));
        self.command_ns = begun.elapsed().as_nanos() as u64;
        let bytes = result.map_err(|stop| self.abort(stop))?;
        self.executor.results.drops_indexes |= self.executor.server.drops_indexes(command) && !super::is_error(&bytes);
        reply.raw(&bytes);
        Ok(match ReplyReader::new(&bytes).error() {
            Some(text) => CommandOutcome::Failed(CommandError::Text(String::from_utf8_lossy(text).into_owned())),
            None => CommandOutcome::Done,
        })
    }

    fn is_urgent(&self) -> bool {
        false
    }

    fn waits_for_shards(&self) -> bool {
        true
    }

    fn discard(&mut self) {
        self.is_discarded = true;
    }

    fn track(&mut self, tracker: u64, key: &[u8]) {
        self.executor.server.pubsub.tracking.note_script_read(TrackerId(tracker), key);
    }

    fn note(&mut self, event: Event<'_>) {
        if matches!(event, Event::Executed(spec, ..) if spec.name == "TIME") {
            let ahead = Duration::from_millis((FIRST_MICROSECOND + self.executor.scripts_begun) / 1000 + 1);
            self.executor.results.not_before = Some(self.executor.begun + ahead);
        }
        if let Event::Executed(spec, _, _, false) = event
            && (spec.is_flush() || spec.is_swap())
        {
            self.executor.results.calls.note_flush(self.request, &self.invocation, spec);
        }
        let nanos = std::mem::take(&mut self.command_ns);
        self.executor.results.calls.note(&self.executor.server, event, nanos);
    }

    fn poll(&mut self) -> Result<(), Abort> {
        self.check_time(clock::instant())
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        if let Some(script) = &self.long {
            self.executor.server.counters.scripts.end(script);
        }
    }
}
