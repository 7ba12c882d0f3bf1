//! Cross-engine commands: those that read one engine and change another.
//!
//! A shard's engines become durable independently. After a crash, one engine's files may contain log entries that
//! another still has to replay. So a logged command must not read one engine to decide what to write to another.
//! RENAME, COPY, SINTERSTORE and others would do that if their keys are in different engines. Instead, while no entry
//! is in flight, the leader executes them in a *dry run* on a scratch store, and logs their effects (whole values and
//! removals) as the next entry. Nothing can come in between, because only the proposer decides, and the entry is fenced
//! with the leader's term ([`log_entry`](crate::shard::log_entry)).
//!
//! Waiting commands run in sequence on the same scratch store, so each sees the effects of the earlier ones, and they
//! share one entry. Their clients get their replies when that entry is applied, or at once if there are no effects.
//!
//! The scratch store has only a hash engine, and holds only the keys that the commands access. If a command looks up a
//! key that is not loaded yet, the key is loaded and the dry run restarts with the same time and seed. So every
//! command's normal handler produces its reply, and keys that its arguments do not name (`SORT … BY`) are found too.
//!
//! Values are copied whole, so each entry costs time, memory and log space in proportion to the values involved.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;

use super::deciding::Header;
use super::proposer::{self, Proposer};
use crate::clock::Tick;
use crate::command::error::OUT_OF_MEMORY;
use crate::command::events::{EventClass, EventFilter, Notification};
use crate::command::{
    CommandError, CommandOutcome, CommandSpec, Databases, Flags, Handler, KeySpec, ReadContext, Shards, Shared,
    WriteContext, keys_of,
};
use crate::level::Level;
use crate::limits::{DRY_RUN_MAX_COMMANDS, ENTRY_TARGET_BYTES, OUTPUT_TURN_BYTES};
use crate::ordered::IntoTree;
use crate::resp::Reply;
use crate::script::{Abort, Environment, TRANSACTION_DISCARDED, as_sent};
use crate::shard::apply::guard::NOT_OWNED;
use crate::shard::apply::outcome::conclude;
use crate::shard::events::key_events::{ChangedKeys, KeyBefore, changed_keys};
use crate::shard::events::notifications::{PriorKeys, misses_of_read};
use crate::shard::locks::SLOTS_LOCKED;
use crate::shard::log_entry::Encoder;
use crate::shard::queue::command_batch::Step;
use crate::shard::queue::submitted::Submitted;
use crate::shard::queue::{CrossEngineWrite, Proposal};
use crate::shard::scripts::run::{ALL_KEYS, Occasion};
use crate::shard::scripts::script_growth::ScriptGrowth;
use crate::shard::space::free_memory::{self, NO_MEMORY_TO_WRITE, Work};
use crate::shard::{Replies, Shard};
use crate::stats::counters::Tally;
use crate::storage::placement::EngineSet;
use crate::storage::store::Store;
use crate::storage::{Address, Engine, KeyspaceLists, Object, StorageResult};
use crate::types::rng::Rng;
use crate::types::slot::slot_of;
use crate::types::{Db, UnixMs};

/// Maximum number of dry runs for commands that keep requesting more keys. Each restart follows one more level of key
/// references, and no built-in command follows more than two.
const DRY_RUNS_MAX: usize = 16;

enum Effect {
    Put { db: Db, key: Vec<u8>, expires_at: Option<UnixMs>, object: Vec<u8> },
    Remove { db: Db, key: Vec<u8> },
}

type Key = (Db, Vec<u8>);
/// A value and its expiry time, or `None` if the key is absent.
type Value = Option<(Object, Option<UnixMs>)>;

/// The result of a dry run: replies to the first few waiting commands, and effects to apply before replying.
#[derive(Default)]
struct Plan {
    effects: Vec<Effect>,
    replies: Vec<Replies>,
    dirty: u64,
    notifications: Vec<Notification>,
    messages: Vec<Step>,
}

enum Stop {
    /// A command looked up keys that are not loaded into the scratch store.
    Asks(BTreeSet<Key>),
    Fails(String),
    /// Nothing is executed, and the client gets this error.
    Refused(&'static str),
    /// A script has met one of kvorum's own limits, with this error.
    Discarded(String),
    /// A script must be handed back to the transaction driver. Nothing is executed, and there is no reply.
    Left,
}

struct WorkingSet<'a> {
    store: &'a Store,
    now: UnixMs,
    scratch: Store,
    /// The original values of the loaded keys.
    before: BTreeMap<Key, Value>,
    changed: BTreeSet<Key>,
}

#[derive(Default)]
pub(in crate::shard) struct Changes {
    count: u64,
    /// The keys that count as changed, by the rules of [key events](crate::shard::events::key_events).
    keys: BTreeSet<Key>,
    notifications: Vec<Notification>,
    messages: Vec<Step>,
    /// The error of a script that was killed or took too long. If set, the changes are discarded.
    pub(in crate::shard) interruption: Option<&'static str>,
    /// The error of a script that has changed something and then met a limit. If set, the changes are discarded.
    discarded_by: Option<String>,
    /// Whether a script must be handed back. If set, the changes are discarded.
    has_left: bool,
}

/// Returns whether a command may read one engine and change another. `databases` is the number of databases.
pub(crate) fn spans_engines(lists: &KeyspaceLists, databases: u16, spec: &CommandSpec, db: Db, args: &[&[u8]]) -> bool {
    let engines = Engines { for_key: &|db, key| lists.engines_for(db, key), of_db: &|db| lists.engines_of(db) };
    may_span_engines(spec) && engines.are_spanned(databases, spec, db, args)
}

/// Returns whether a command can have several keys, or one key in two databases.
#[inline]
pub(in crate::shard) fn may_span_engines(spec: &CommandSpec) -> bool {
    match spec.keys {
        [] => false,
        [KeySpec::Range { first, last, .. }] if first == last => matches!(spec.databases, Databases::Destination(_)),
        _ => true,
    }
}

/// Callbacks that return the engines in which keys are, or may be, stored.
pub(in crate::shard) struct Engines<'e> {
    pub(in crate::shard) for_key: &'e dyn Fn(Db, &[u8]) -> EngineSet,
    pub(in crate::shard) of_db: &'e dyn Fn(Db) -> EngineSet,
}

impl Engines<'_> {
    pub(in crate::shard) fn are_spanned(&self, databases: u16, spec: &CommandSpec, db: Db, args: &[&[u8]]) -> bool {
        // A command that can be split by key treats each key independently.
        if !matches!(spec.handler, Handler::Write(_)) || matches!(spec.shards, Shards::ByKey { .. }) {
            return false;
        }
        let Ok(keys) = keys_of(spec, args) else { return false };
        let all = || keys.iter().map(|&(index, _)| (self.for_key)(db, args[index])).reduce(EngineSet::or);
        // An invalid destination can be ignored, because the handler rejects it.
        let destination = match spec.databases {
            Databases::Destination(of) => of(db, databases, args).ok(),
            _ if keys.len() < 2 => return false,
            // The command's patterns may refer to any key.
            _ if spec.flags.has(Flags::READS_BY_PATTERN) && reads_by_pattern(args) => {
                return all().unwrap_or_default().or((self.of_db)(db)).are_several();
            }
            _ => return all().unwrap_or_default().are_several(),
        };
        let (Some(other), Some(first), Some(last)) = (destination, keys.first(), keys.last()) else { return false };
        (self.for_key)(db, args[first.0]).or((self.for_key)(other, args[last.0])).are_several()
    }
}

fn reads_by_pattern(args: &[&[u8]]) -> bool {
    args.windows(2).skip(1).any(|pair| {
        (pair[0].eq_ignore_ascii_case(b"by") || pair[0].eq_ignore_ascii_case(b"get")) && pair[1].contains(&b'*')
    })
}

/// The applied state and entry parameters with which cross-engine commands are decided.
struct DryRun<'a> {
    shard: &'a Shard,
    store: &'a Store,
    now: UnixMs,
    seed: u64,
    term: u64,
}

impl DryRun<'_> {
    /// Executes on a scratch store as many waiting commands as fit into one entry, and at least the first.
    fn run(&self, waiting: &[CrossEngineWrite]) -> Plan {
        let mut waiting = &waiting[..waiting.len().min(DRY_RUN_MAX_COMMANDS)];
        let mut asked = BTreeSet::new();
        let mut why = "the command follows too many key references across storage engines".to_owned();
        let may_leave = matches!(&waiting[0].steps[..], [step] if is_undoable(step.spec, &step.borrowed()));
        for run in 1..=DRY_RUNS_MAX {
            match self.run_once(waiting, &asked) {
                Ok(plan) => return plan,
                // The stopped command may have changed the scratch store, so rerun and decide only the earlier ones.
                Err((position, _)) if position > 0 => waiting = &waiting[..position],
                Err((_, Stop::Asks(more))) if run < DRY_RUNS_MAX || !may_leave => asked.extend(more),
                Err((_, Stop::Refused(text))) => {
                    let refusal = Replies::error(text, 1, waiting[0].submitted.protocol);
                    return Plan { replies: vec![refusal], ..Plan::default() };
                }
                Err((_, Stop::Discarded(text))) => {
                    let scope = if waiting[0].transaction.is_some() { TRANSACTION_DISCARDED } else { "" };
                    let refusal = Replies::error(&format!("{scope}{text}"), 1, waiting[0].submitted.protocol);
                    return Plan { replies: vec![refusal], ..Plan::default() };
                }
                Err((_, Stop::Left | Stop::Asks(_))) => {
                    self.shard.counters.cross_shard.undone_scripts.fetch_add(1, Ordering::Relaxed);
                    waiting[0].submitted.hand_back(1);
                    return Plan { replies: vec![Replies::default()], ..Plan::default() };
                }
                Err((_, Stop::Fails(text))) => {
                    why = text;
                    break;
                }
            }
        }
        let refusal = Replies::error(&format!("ERR {why}"), 1, waiting[0].submitted.protocol);
        Plan { replies: vec![refusal], ..Plan::default() }
    }

    /// Makes one attempt. `Err` contains the index of the command that stopped it.
    fn run_once(&self, waiting: &[CrossEngineWrite], asked: &BTreeSet<Key>) -> Result<Plan, (usize, Stop)> {
        let Self { shard, store, now, seed, term } = *self;
        let mut scratch = Store::scratch(store.encoding());
        if store.is_in_cluster() && store.owns_all() {
            scratch.join_cluster();
        }
        let mut working_set = WorkingSet { store, now, scratch, before: BTreeMap::new(), changed: BTreeSet::new() };
        let mut plan = Plan::default();
        let fails = |error: crate::storage::StorageError| Stop::Fails(error.to_string());
        for (position, CrossEngineWrite { steps, transaction, submitted, .. }) in waiting.iter().enumerate() {
            // A script runs only in first position. At a later one, a run that SCRIPT KILL stopped would be retried.
            if position > 0 && steps.iter().any(|step| step.spec.flags.has(Flags::SCRIPT)) {
                break;
            }
            let begun = Tick::now();
            let stops = |stop| (position, stop);
            // Write into the mailbox's buffer, because it enforces the client's reply limit.
            let mut replies = submitted.mailbox.take_buffer();
            if let Some(Some(watch)) = *transaction {
                if !shard.watch_holds(watch, store, now, term) {
                    replies.reply(submitted.protocol).null_array();
                    plan.replies.push(Replies::single(replies, CommandOutcome::Nothing));
                    continue;
                }
                if shard.events.watches().keys(watch).iter().any(|key| working_set.changed.contains(key)) {
                    // An earlier command changed a watched key, so leave this transaction for the next entry.
                    break;
                }
            }
            let named = steps.iter().flat_map(|step| {
                let args = step.borrowed();
                let keys = keys_of(step.spec, &args).unwrap_or_default();
                keys.into_iter().map(|(index, _)| (step.db, args[index].to_vec())).collect::<Vec<Key>>()
            });
            let load = || named.chain(asked.iter().cloned()).try_for_each(|key| working_set.load(key));
            let loaded = free_memory::watch(Work::Write, load).ok_or(stops(Stop::Refused(NO_MEMORY_TO_WRITE)))?;
            loaded.map_err(|error| stops(fails(error)))?;
            let seed = seed.wrapping_add((position as u64) << 32);
            let is_transaction = transaction.is_some();
            // A handler that panics can corrupt only the scratch store.
            let executed = catch_unwind(AssertUnwindSafe(|| {
                let reply = replies.reply(submitted.protocol);
                ScratchRun::new(shard, &mut working_set.scratch, now).run_steps(seed, steps, is_transaction, reply)
            }));
            let Ok(executed) = executed else {
                std::mem::forget(working_set.scratch);
                let name = steps.first().map_or("", |step| step.spec.name);
                tracing::error!(shard = shard.id().0, command = name, "a command panicked; it was not executed");
                return Err((position, Stop::Fails(format!("{name} failed: this is a bug in kvorum"))));
            };
            let (changes, outcome) = executed.map_err(|error| stops(fails(error)))?;
            if let Some(text) = changes.interruption {
                return Err(stops(Stop::Refused(text)));
            }
            let more: BTreeSet<Key> = working_set.scratch.take_asked();
            let more: BTreeSet<Key> = more.into_iter().filter(|key| !working_set.before.contains_key(key)).into_set();
            if more.iter().any(|(_, key)| !store.owns(slot_of(key))) {
                return Err(stops(Stop::Refused(NOT_OWNED)));
            }
            if more.iter().any(|(_, key)| !shard.locks.serves_key(store, key)) {
                return Err(stops(Stop::Refused(SLOTS_LOCKED)));
            }
            if !more.is_empty() {
                return Err(stops(Stop::Asks(more)));
            }
            if changes.has_left {
                return Err(stops(Stop::Left));
            }
            if let Some(text) = changes.discarded_by {
                return Err(stops(Stop::Discarded(text)));
            }
            // Check `maxmemory` here: the dispatcher exempts RENAME and the like, which add no data within one engine.
            if shard.counters.budget.is_full() && changes.keys.iter().any(|key| working_set.grows_in_memory(key)) {
                return Err(stops(Stop::Refused(OUT_OF_MEMORY)));
            }
            let nanos = Tick::now().nanos_since(begun) / steps.len().max(1) as u64;
            for step in steps {
                let args = step.borrowed();
                let (spec, args) = as_sent(step.spec, &args);
                shard.counters.load.observe(spec, args, nanos, || true);
            }
            working_set.changed.extend(changes.keys);
            plan.replies.push(Replies::single(replies, outcome));
            plan.dirty += changes.count;
            plan.messages.extend(changes.messages);
            plan.notifications.extend(changes.notifications);
            let waiting_bytes: usize = plan.replies.iter().map(|replies| replies.bytes.len()).sum();
            let value_bytes = working_set.scratch.hash_engine().usage().memory_bytes;
            if value_bytes >= ENTRY_TARGET_BYTES as u64 || waiting_bytes >= OUTPUT_TURN_BYTES {
                break;
            }
        }
        plan.effects = working_set.effects().map_err(|error| (0, fails(error)))?;
        // Check the disk space, because even a RENAME logs its whole value here.
        let bytes_of = |effect: &Effect| if let Effect::Put { object, .. } = effect { object.len() } else { 0 };
        let bytes: usize = plan.effects.iter().map(bytes_of).sum();
        if bytes > 0 && !shard.space.admit_steps_to_disk(bytes, true) {
            return Err((0, Stop::Refused(shard.space.refusal())));
        }
        Ok(plan)
    }
}

impl Proposer {
    /// Decides waiting cross-engine commands. Returns the payload of an entry with the effects of as many as fit, or
    /// `None` if they have no effects. If `term` is `None`, this replica is not the leader and executes none of them.
    pub(super) fn decide_cross_engine(&self, header: Header, term: Option<u64>) -> Option<Vec<u8>> {
        let shard = &*self.shard;
        let mut waiting = shard.queue.take_cross_engine();
        let Some(term) = term else {
            let batches = waiting.into_iter().map(|commands| commands.submitted).collect();
            proposer::bounce(Proposal { batches, ..Proposal::default() });
            return None;
        };
        if !waiting.is_empty() {
            // The effects become the next entry, so no hand-over or lock can come between this check and them.
            let store = shard.store.read();
            waiting.retain(|commands| {
                let is_served = commands.needs.are_free(&store, &shard.locks);
                if !is_served {
                    if store.has_locks() {
                        commands.submitted.mailbox.note_lock();
                    }
                    commands.submitted.bounce();
                }
                is_served
            });
        }
        while !waiting.is_empty() {
            let Plan { effects, replies, dirty, notifications, messages } = {
                let store = shard.store.read();
                let seed = shard.queue.reserve_microseconds(header.1, header.2, waiting[0].steps.len());
                DryRun { shard, store: &store, now: header.1, seed, term }.run(waiting.make_contiguous())
            };
            let answers = waiting.drain(..replies.len()).map(|commands| commands.submitted).zip(replies);
            if effects.is_empty() {
                shard.events.notify_all(shard.shared().events, &notifications);
                messages.iter().for_each(|step| shard.events.publish_for_script(step.spec, &step.borrowed()));
                answers.for_each(|(batch, reply)| answer(&batch, reply));
                continue;
            }
            let answers = answers.collect();
            shard.stats.dirty.fetch_add(dirty, Ordering::Relaxed);
            shard.queue.return_cross_engine(waiting);
            let payload =
                shard.queue.close_decided(header, term, |encoder| encode(&effects, encoder), (answers, Vec::new()));
            shard.queue.attach_notifications(notifications, messages);
            return payload;
        }
        None
    }
}

pub(in crate::shard) struct ScratchRun<'a> {
    shard: &'a Shard,
    scratch: &'a mut Store,
    now: UnixMs,
    changes: Changes,
}

impl<'a> ScratchRun<'a> {
    pub(in crate::shard) fn new(shard: &'a Shard, scratch: &'a mut Store, now: UnixMs) -> Self {
        Self { shard, scratch, now, changes: Changes::default() }
    }

    /// Runs commands on the scratch store. Returns their changes, and the outcome of the last command or transaction.
    pub(in crate::shard) fn run_steps(
        mut self,
        seed: u64,
        steps: &[Step],
        is_transaction: bool,
        mut reply: Reply<'_>,
    ) -> StorageResult<(Changes, CommandOutcome)> {
        let mut outcome = CommandOutcome::Done;
        if is_transaction {
            reply.array(steps.len());
        }
        for (step, ordinal) in steps.iter().zip(1..) {
            let command = (step.spec, step.db, &step.borrowed()[..]);
            let executed = self.run_step(seed.wrapping_add(ordinal), command, &mut reply)?;
            if executed.has_left() {
                self.changes.has_left = true;
                break;
            }
            if !is_transaction {
                outcome = executed;
            }
        }
        Ok((self.changes, outcome))
    }

    fn run_step(
        &mut self,
        seed: u64,
        (spec, db, args): (&'static CommandSpec, Db, &[&[u8]]),
        reply: &mut Reply<'_>,
    ) -> StorageResult<CommandOutcome> {
        let (shard, now, shared, start) = (self.shard, self.now, self.shard.shared(), reply.len());
        Ok(match spec.handler {
            _ if spec.flags.has(Flags::SCRIPT) => {
                let mut rng = Rng::new(seed);
                let full_keyspaces = &shard.counters.budget.full_keyspaces();
                let environment = Environment {
                    db,
                    now,
                    // A trial on a view only measures memory, so later scripts must not follow its time.
                    micros: if self.scratch.has_files() { 0 } else { shard.queue.microseconds_of_write(now, seed) },
                    seed: rng.next_u64(),
                    level: Level::in_force(),
                    shared,
                    full_keyspaces,
                };
                let mut growth = ScriptGrowth::new(args, &environment);
                let (how, may_leave) = ((environment, Occasion::DryRun), is_undoable(spec, args));
                let before = (self.changes.count, self.changes.messages.len());
                let ran = shard.run_script(args, how, reply, &mut |spec, db, args, reply| {
                    // Unlike a working set, a view has all keys.
                    if !matches!(spec.handler, Handler::Server(_)) && spec.keys.is_empty() && !self.scratch.has_files()
                    {
                        return if may_leave {
                            Err(Abort::Left)
                        } else {
                            Ok(CommandOutcome::Failed(CommandError::Static(ALL_KEYS)))
                        };
                    }
                    // A view lacks the keys in memory, so its trial ends at the first of these.
                    if self.scratch.has_files() && uses_memory(self.scratch, (spec, db, args)) {
                        return Err(Abort::Steps);
                    }
                    let command = (spec, db, args);
                    growth.before(self.scratch, command)?;
                    let outcome = self.run_step(rng.next_u64(), command, reply).map_err(Abort::Storage)?;
                    growth.after(self.scratch, command, &outcome).map(|()| outcome)
                });
                self.changes.interruption = self.changes.interruption.or(ran.interruption);
                if let Err(error) = &ran.result
                    && ran.is_discarded
                    && before != (self.changes.count, self.changes.messages.len())
                {
                    self.changes.discarded_by.get_or_insert_with(|| error.to_string());
                }
                conclude(ran.result, false, reply, start)?
            }
            Handler::Write(handler) => {
                let mut before = Vec::new();
                if let ChangedKeys::Keys(keys) = changed_keys(spec, db, shared.databases, args) {
                    before.extend(
                        keys.iter().map(|&(db, key)| KeyBefore::new(self.scratch, now, spec, db, key.to_vec())),
                    );
                }
                let mut rng = Rng::new(seed);
                let mut context = WriteContext::new(self.scratch, db, now, Level::in_force(), &shared, &mut rng);
                let prior = PriorKeys::before(&context, spec, args);
                let result = handler(&mut context, args, reply);
                if let Some(prior) = prior {
                    self.changes.notifications.extend(prior.events(&context, result.is_ok()));
                }
                let WriteContext { dirty, only_changed, found_nothing, .. } = context;
                let changes =
                    before.into_iter().filter_map(|key| key.change(self.scratch, now, only_changed.as_deref()));
                self.changes.keys.extend(changes.filter(|_| dirty > 0).map(|change| (change.db, change.key)));
                self.changes.count += dirty;
                conclude(result, found_nothing, reply, start)?
            }
            Handler::Read(_) => {
                let silent = Shared { events: EventFilter::OFF, ..shared };
                let context = ReadContext {
                    rng: std::cell::Cell::new(Rng::new(seed)),
                    ..shard.read_context(self.scratch, &silent, db, now)
                };
                // A dry run may be repeated, so its lookups are not counted and publish nothing here.
                let read = shard.execute_read(spec, &context, args, reply, &mut Tally::default())?;
                if shared.events.has(EventClass::KeyMiss) {
                    self.changes.notifications.extend(misses_of_read(&context, spec, args));
                }
                read
            }
            // A script's PUBLISH is only recorded here. It is sent once the dry run's result stands.
            Handler::Server(_) => {
                self.changes.messages.push(Step { spec, db, args: args.iter().map(|arg| arg.to_vec()).collect() });
                reply.integer(0);
                CommandOutcome::Done
            }
        })
    }
}

fn uses_memory(store: &Store, (spec, db, args): (&CommandSpec, Db, &[&[u8]])) -> bool {
    keys_of(spec, args).is_ok_and(|keys| keys.iter().any(|&(at, _)| store.is_in_memory(db, args[at])))
}

impl WorkingSet<'_> {
    fn load(&mut self, key: Key) -> StorageResult<()> {
        if self.before.contains_key(&key) {
            return Ok(());
        }
        let at = Address::new(key.0, &key.1);
        let value = self.store.engine(key.0, &key.1).object(at, self.now)?;
        if let Some((object, expires_at)) = &value {
            self.scratch.hash_engine_mut().put_object(at, object.clone(), *expires_at)?;
        }
        self.before.insert(key, value);
        Ok(())
    }

    /// Returns whether a key that belongs to the hash engine was created or has grown on the scratch store.
    fn grows_in_memory(&self, key: &Key) -> bool {
        let size = |value: &Value| {
            let mut bytes = Vec::new();
            value.iter().for_each(|(object, _)| object.encode(&mut bytes));
            bytes.len()
        };
        let after = || self.scratch.hash_engine().object(Address::new(key.0, &key.1), self.now);
        self.store.is_in_memory(key.0, &key.1)
            && after().is_ok_and(|after| size(&after) > self.before.get(key).map_or(0, size))
    }

    /// Returns the effects that turn the original values into those of the scratch store.
    fn effects(&self) -> StorageResult<Vec<Effect>> {
        let mut effects = Vec::new();
        for (key, before) in &self.before {
            let after = self.scratch.hash_engine().object(Address::new(key.0, &key.1), self.now)?;
            // A key that was changed back to its old value is still written, so that its watchers are notified.
            if !self.changed.contains(key) && is_same(before, &after) {
                continue;
            }
            let (db, key) = key.clone();
            effects.push(match after {
                None => Effect::Remove { db, key },
                Some((object, expires_at)) => {
                    let mut bytes = Vec::new();
                    object.encode(&mut bytes);
                    Effect::Put { db, key, expires_at, object: bytes }
                }
            });
        }
        Ok(effects)
    }
}

/// Returns an error if a cross-engine transaction has a command on all keys, which the scratch store cannot execute.
pub(in crate::shard) fn refusal(steps: &[Step]) -> Option<String> {
    let concerns_all = |step: &&Step| keys_of(step.spec, &step.borrowed()).is_ok_and(|keys| keys.is_empty());
    steps.iter().find(concerns_all).map(|step| {
        format!(
            "EXECABORT Transaction discarded because of: {} concerns all keys, and another command of the transaction \
             has keys in different storage engines",
            step.spec.name
        )
    })
}

/// Returns whether a request is a script that may be handed back to the transaction driver.
fn is_undoable(spec: &CommandSpec, args: &[&[u8]]) -> bool {
    spec.flags.has(Flags::SCRIPT) && crate::script::Invocation::split(args).is_some_and(|(it, _)| it.is_undoable)
}

fn answer(batch: &Submitted, replies: Replies) {
    batch.put_ends(replies.ends);
    if let Some(waker) = batch.deliver(replies.bytes, replies.outcome) {
        waker.wake();
    }
}

/// Returns whether a value is unchanged. Sets are compared regardless of order, because even an unmodified set of
/// numbers is ordered differently in the scratch store than in a row engine.
fn is_same(before: &Value, after: &Value) -> bool {
    match (before, after) {
        (Some((Object::Set(before), before_expiry)), Some((Object::Set(after), after_expiry))) => {
            let sorted = |members: &[Vec<u8>]| {
                let mut members: Vec<_> = members.to_vec();
                members.sort_unstable();
                members
            };
            let is_same = before == after || (before.len() == after.len() && sorted(before) == sorted(after));
            before_expiry == after_expiry && is_same
        }
        (before, after) => before == after,
    }
}

fn encode(effects: &[Effect], encoder: &mut Encoder<'_>) {
    for effect in effects {
        match effect {
            Effect::Put { db, key, expires_at, object } => encoder.put(*db, key, *expires_at, object),
            Effect::Remove { db, key } => encoder.remove(*db, key),
        }
    }
}
