//! Decides which commands a script may call, and executes those that need no store.

use std::sync::Arc;
use std::time::Duration;

use super::declared::DeclaredSlots;
use super::host::{Abort, Environment, Event, Host};
use super::invocation::Invocation;
use super::legacy;
use super::memory::Claim;
use super::server_commands::{self, Subscriptions};
use crate::acl::Permissions;
use crate::command::error::{CommandResult, NOT_INTEGER, OUT_OF_MEMORY, arity_error};
use crate::command::renames::Renames;
use crate::command::{
    Access, CommandError, CommandOutcome, CommandSpec, Flags, Handler, ServerCommand, Subcommand, database,
    find_subcommand, keys_of,
};
use crate::level::Level;
use crate::limits::{SCRIPT_SLEEP_MAX, SCRIPT_UNCLAIMED_REPLY_BYTES};
use crate::resp::{Protocol, Reply, ReplyBuffer, samples};
use crate::types::Slot;
use crate::types::number::{parse_f64, parse_i64};
use crate::types::slot::slot_of;

const UNKNOWN: CommandError = CommandError::Static("ERR Unknown Redis command called from script");
const ARITY: CommandError = CommandError::Static("ERR Wrong number of args calling Redis command from script");
const NOT_ALLOWED: CommandError = CommandError::Static("ERR This Redis command is not allowed from script");
const READ_ONLY: CommandError = CommandError::Static("ERR Write commands are not allowed from read-only scripts.");
/// The error for a key outside the single slot that a script or its command may access.
pub(crate) const OTHER_SLOT: CommandError =
    CommandError::Static("ERR Script attempted to access keys that do not hash to the same slot");
const NO_SLOT: CommandError = CommandError::Static(
    "ERR Script attempted to access a non local key in a cluster node: pass a key of its slot in KEYS",
);
/// The error for a search by a script that the dispatcher did not send to the transaction driver as a search.
pub(crate) const NO_SEARCH: CommandError =
    CommandError::Static("ERR to search, a script must name the command in its text or its arguments");
const ALL_SHARDS: CommandError =
    CommandError::Static("ERR This Redis command is not allowed from script: it concerns all shards");

/// Checks and executes the commands of one script call.
pub(super) struct Commands<'c> {
    pub(super) host: &'c mut dyn Host,
    /// The protocol of the replies that the script receives, set by `redis.setresp`.
    pub(super) protocol: Protocol,
    invocation: Invocation<'c>,
    environment: Environment<'c>,
    permissions: Option<Arc<Permissions>>,
    renames: Renames,
    /// The slot of the first declared key, if the call is restricted to one slot.
    slot: Option<Slot>,
    /// The slots of the declared keys if `Invocation::is_undoable` is set, and otherwise empty.
    declared: DeclaredSlots,
    /// Set if an undoable call that may cross slots has accessed a slot outside `declared`.
    pub(super) has_left: bool,
    /// The call is undoable and may be in the log, so even a read-only script must behave identically on all replicas.
    must_be_deterministic: bool,
    pub(super) has_written: bool,
    /// A command was refused that Redis would have executed. If the script then fails, its writes are discarded.
    pub(super) was_refused: bool,
    /// Whether writes to full keyspaces are rejected. Cleared once the script has removed data, because it may be
    /// moving that data into a full keyspace.
    is_bounded: bool,
    /// The most recent command error. It is counted later, or it would count twice if the script fails with it.
    last_error: Option<String>,
    spare: Vec<u8>,
    /// The invocation's subscriptions, decoded when the script first publishes.
    subscriptions: Option<Box<Subscriptions>>,
}

impl<'c> Commands<'c> {
    pub(super) fn new(
        host: &'c mut dyn Host,
        (invocation, environment): (Invocation<'c>, Environment<'c>),
        permissions: Option<Arc<Permissions>>,
        keys: &[&[u8]],
    ) -> Self {
        let has_one_slot = !invocation.may_cross_slots && !invocation.is_undoable;
        let slot = keys.first().filter(|_| has_one_slot).map(|key| slot_of(key));
        let declared = if invocation.is_undoable { DeclaredSlots::of(keys) } else { DeclaredSlots::default() };
        let must_be_deterministic = invocation.is_undoable && !invocation.may_cross_slots && host.is_urgent();
        let (protocol, has_written, last_error, spare) = (Protocol::Resp2, false, None, Vec::new());
        let is_bounded = invocation.obeys_keyspace_limits && !environment.full_keyspaces.is_empty();
        let renames = invocation.renames.map(Renames::decode).unwrap_or_default();
        Self {
            host,
            protocol,
            invocation,
            environment,
            permissions,
            renames,
            slot,
            declared,
            has_left: false,
            must_be_deterministic,
            has_written,
            was_refused: false,
            is_bounded,
            last_error,
            spare,
            subscriptions: None,
        }
    }

    /// Looks up a request's command. A command of a later feature level is treated as unknown, so it costs the same
    /// steps as in a build that lacks it.
    fn find(&self, args: &[&[u8]]) -> Option<&'static CommandSpec> {
        let is_known = |spec: &&CommandSpec| legacy::names::knows_command(self.environment.level, spec.name);
        let spec = self.renames.find(args[0]).filter(is_known)?.in_transaction();
        Some(match self.invocation.is_read_only && !self.must_be_deterministic {
            _ if !self.is_redis_8() => spec,
            true => spec.for_shard(args),
            false => spec.for_all_replicas(args),
        })
    }

    /// Like `find`, but also restores a renamed command's declared name in `args`, for handlers and the log.
    pub(super) fn resolve(&self, args: &mut [&[u8]]) -> Option<&'static CommandSpec> {
        let spec = self.find(args)?;
        if !self.renames.is_empty() && !args[0].eq_ignore_ascii_case(spec.name.as_bytes()) {
            args[0] = spec.name.as_bytes();
        }
        Some(spec)
    }

    /// Returns whether the call's writes are discarded if it exceeds a limit.
    pub(super) fn undoes_limits(&self) -> bool {
        self.environment.level >= Level::UNDONE_LIMITS
    }

    /// Notes a refusal that Redis would not make.
    fn refuse(&mut self, error: CommandError) -> CommandResult {
        self.was_refused = true;
        Err(error)
    }

    fn is_redis_8(&self) -> bool {
        self.environment.level >= Level::REDIS_8
    }

    /// Returns the cost of a command in steps. Each argument byte, which the command may store, costs one step.
    pub(super) fn steps(&self, spec: Option<&CommandSpec>, args: &[&[u8]]) -> usize {
        // From feature level 5 on, the shard measures the actual growth and work instead.
        let of_command = spec.filter(|_| !self.is_redis_8()).map_or(0, |spec| legacy::calls::growth_steps(spec, args));
        let prepared = match spec.map(|spec| spec.handler) {
            Some(Handler::Server(ServerCommand::Info)) => self.invocation.info,
            Some(Handler::Server(ServerCommand::Pubsub)) => self.invocation.subscriptions,
            _ => None,
        };
        300 + of_command + prepared.map_or(0, <[u8]>::len) + args.iter().map(|arg| 32 + arg.len()).sum::<usize>()
    }

    /// Executes or rejects a command, and returns the encoded reply.
    pub(super) fn call(
        &mut self,
        spec: Option<&'static CommandSpec>,
        args: &[&[u8]],
        claim: &Claim,
    ) -> Result<Vec<u8>, Abort> {
        const TYPICAL_BYTES: usize = 256;
        let mut buffer = ReplyBuffer::default();
        *buffer.open() = std::mem::take(&mut self.spare);
        buffer.open().reserve(TYPICAL_BYTES);
        let outcome = match spec.ok_or(UNKNOWN).and_then(|spec| self.check(spec, args).map(|()| spec)) {
            Ok(spec) => self.execute(spec, args, &mut buffer, claim)?,
            Err(CommandError::Left) => return Err(Abort::Left),
            Err(error) => {
                spec.inspect(|spec| self.host.note(Event::Rejected(spec)));
                CommandOutcome::Failed(error)
            }
        };
        if let Some(text) = outcome.error().map(CommandError::to_string) {
            let reply = &mut buffer.reply(self.protocol);
            reply.truncate(0);
            reply.error(&text);
            self.count_error(None);
            self.last_error = Some(text);
        }
        if buffer.is_cut() || buffer.len() > self.invocation.budget.memory_bytes {
            return Err(Abort::Memory);
        }
        claim.reserve_buffer(buffer.len(), &mut || self.host.poll())?;
        let reply = buffer.into_vec();
        self.is_bounded = self.is_bounded && !spec.is_some_and(|spec| has_removed(spec, args, &reply));
        Ok(reply)
    }

    pub(super) fn recycle(&mut self, mut reply: Vec<u8>) {
        reply.clear();
        self.spare = reply;
    }

    /// Adds `last_error` to the statistics, unless `of_script`, the error that ended the script, is that same error.
    pub(super) fn count_error(&mut self, of_script: Option<&str>) {
        if let Some(text) = self.last_error.take().filter(|text| !of_script.is_some_and(|own| own.starts_with(text))) {
            self.host.note(Event::Error(&text));
        }
    }

    /// Implements `redis.acl_check_cmd`.
    pub(super) fn is_allowed(&self, args: &[&[u8]]) -> Result<bool, &'static str> {
        let is_known = |spec: &&CommandSpec| {
            !self.is_redis_8()
                || spec.subcommands.is_empty()
                || args.len() < 2
                || find_subcommand(spec, args[1]).is_some()
        };
        let spec = self.find(args).filter(is_known).ok_or("Invalid command passed to redis.acl_check_cmd()")?;
        flags_of(spec, args, self.environment.level).or(Err("Wrong number of args for redis.acl_check_cmd()"))?;
        let older = if self.is_redis_8() { None } else { legacy::calls::spec_for_acl(spec) };
        let spec = older.as_ref().unwrap_or(spec);
        Ok(self
            .permissions
            .as_ref()
            .is_none_or(|permissions| permissions.check(spec, self.environment.db, args).is_ok()))
    }

    fn check(&mut self, spec: &CommandSpec, args: &[&[u8]]) -> CommandResult {
        use ServerCommand::{Debug, Echo, Info, Ping, Publish, Pubsub, Select, Spublish, Time, Wait, Waitaof};
        let flags = flags_of(spec, args, self.environment.level)?;
        let is_allowed = match spec.handler {
            Handler::Server(Debug) => self.invocation.may_debug,
            Handler::Server(Info | Pubsub | Wait | Waitaof) => self.is_redis_8(),
            Handler::Server(command) => matches!(command, Echo | Ping | Publish | Select | Spublish | Time),
            Handler::Write(_) if !self.is_redis_8() && legacy::calls::BLOCKING_POPS.contains(&spec.name) => false,
            Handler::Read(_) | Handler::Write(_) => !flags.has(Flags::NOSCRIPT),
        };
        if !is_allowed {
            return if flags.has(Flags::NOSCRIPT) { Err(NOT_ALLOWED) } else { self.refuse(NOT_ALLOWED) };
        }
        if spec.is_driven_search() && !self.host.waits_for_shards() {
            let is_old = self.environment.level <= legacy::calls::NO_SEARCH_LEVEL_MAX;
            return self.refuse(if is_old { legacy::calls::NO_SEARCH } else { NO_SEARCH });
        }
        if let Some(Err(denial)) = self.permissions.as_ref().map(|it| it.check(spec, self.environment.db, args)) {
            self.host.note(Event::Denied(self.invocation.caller().0, &denial));
            return Err(CommandError::Text(format!(
                "ERR ACL failure in script: {}",
                denial.message(self.invocation.caller().0)
            )));
        }
        if self.invocation.is_read_only && (spec.is_write() || flags.has(Flags::MAY_REPLICATE)) {
            return Err(READ_ONLY);
        }
        if self.invocation.is_over_memory && !self.has_written && flags.denies_oom_at(self.environment.level) {
            return Err(CommandError::Static(OUT_OF_MEMORY));
        }
        if self.is_bounded && self.environment.full_keyspaces.refuses((spec, self.environment.db, args)) {
            return self.refuse(CommandError::Static(OUT_OF_MEMORY));
        }
        // From feature level 5 on, a blocking command makes one non-blocking attempt, as in a transaction.
        if !self.is_redis_8() {
            legacy::calls::check_blocking(spec, args)?;
        }
        if spec.is_message()
            && self.environment.level >= Level::KNOWN_RECEIVERS
            && let Some(Err(error)) =
                self.subscriptions().map(|it| it.check_counted(spec.is_sharded_message(), args[1]))
        {
            return self.refuse(error);
        }
        if matches!(spec.handler, Handler::Server(_)) {
            return Ok(());
        }
        if self.invocation.may_cross_slots {
            self.has_left |= self.invocation.is_undoable && matches!(self.declared.cover(spec, args), Ok(false));
            return Ok(());
        }
        if self.invocation.is_undoable {
            return if self.declared.cover(spec, args)? { Ok(()) } else { Err(CommandError::Left) };
        }
        let keys = keys_of(spec, args)?;
        let Some(slot) = self.slot.filter(|_| !keys.is_empty()) else {
            return self.refuse(if keys.is_empty() { ALL_SHARDS } else { NO_SLOT });
        };
        if keys.iter().all(|&(at, _)| slot_of(args[at]) == slot) { Ok(()) } else { Err(OTHER_SLOT) }
    }

    fn execute(
        &mut self,
        spec: &'static CommandSpec,
        args: &[&[u8]],
        buffer: &mut ReplyBuffer,
        claim: &Claim,
    ) -> Result<CommandOutcome, Abort> {
        /// Room above the memory budget, so that the outcome does not depend on where the buffer truncates a reply.
        const SLACK_BYTES: usize = 16 << 20;
        let (db, max_bytes) = (self.environment.db, self.invocation.budget.memory_bytes.saturating_add(SLACK_BYTES));
        self.has_written |= spec.is_write();
        if let (Some(tracker), Handler::Read(_)) = (self.invocation.tracker, spec.handler) {
            keys_of(spec, args).unwrap_or_default().iter().for_each(|&(at, _)| self.host.track(tracker, args[at]));
        }
        buffer.limit(max_bytes);
        let outcome = match spec.handler {
            Handler::Server(command) if !spec.flags.has(Flags::MAY_REPLICATE) => {
                let answered = self.answer(command, args, &mut buffer.reply(self.protocol));
                // These fail if the client's node has not prepared their replies.
                self.was_refused |= answered.is_err() && matches!(command, ServerCommand::Info | ServerCommand::Pubsub);
                answered.map_or_else(CommandOutcome::Failed, |()| CommandOutcome::Done)
            }
            // A read-only script can safely repeat a command, so try with a small reply limit first. This avoids
            // holding a large reply while waiting for memory.
            _ if self.invocation.is_read_only && !self.must_be_deterministic && !claim.is_exclusive() => {
                buffer.limit(SCRIPT_UNCLAIMED_REPLY_BYTES);
                let mut outcome = self.host.execute(spec, db, args, &mut buffer.reply(self.protocol))?;
                if buffer.is_cut() {
                    *buffer = ReplyBuffer::default();
                    buffer.limit(max_bytes);
                    claim.reserve_buffer(max_bytes, &mut || self.host.poll())?;
                    outcome = self.host.execute(spec, db, args, &mut buffer.reply(self.protocol))?;
                }
                outcome
            }
            _ => self.host.execute(spec, db, args, &mut buffer.reply(self.protocol))?,
        };
        if outcome.has_left() {
            return Err(Abort::Left);
        }
        self.was_refused |= outcome
            .error()
            .is_some_and(|error| matches!(error, CommandError::OwnLimit(_)) || self.host.is_own_refusal(error));
        if spec.is_message()
            && let Some(count) = self.subscriptions().and_then(|it| it.receivers(spec.is_sharded_message(), args[1]))
        {
            let reply = &mut buffer.reply(self.protocol);
            reply.truncate(0);
            reply.integer(count as i64);
        }
        self.host.note(Event::Executed(spec, db, args, outcome.error().is_some()));
        Ok(outcome)
    }

    fn subscriptions(&mut self) -> Option<&Subscriptions> {
        if self.subscriptions.is_none() {
            self.subscriptions = Subscriptions::decode(self.invocation.subscriptions?).ok().map(Box::new);
        }
        self.subscriptions.as_deref()
    }

    fn answer(&mut self, command: ServerCommand, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
        let Environment { db, now, micros, level, shared, .. } = &mut self.environment;
        match (command, &args[1..]) {
            (ServerCommand::Ping, []) => reply.simple("PONG"),
            (ServerCommand::Ping | ServerCommand::Echo, [text]) => reply.bulk(text),
            (ServerCommand::Ping, _) => return Err(arity_error("ping")),
            (ServerCommand::Time, _) => {
                let added = if *level >= Level::SCRIPT_MICROSECONDS { micros.cast_signed() } else { 0 };
                let now = shared.clock_step.on_wall_clock(*now);
                let micros = now.0 % 1000 * 1000 + added;
                reply.array(2);
                reply.bulk_display(now.0 / 1000 + micros / 1_000_000);
                reply.bulk_display(micros % 1_000_000);
            }
            (ServerCommand::Info, names) => server_commands::info(self.invocation.info, names, reply)?,
            (ServerCommand::Pubsub, _) => server_commands::pubsub(self.invocation.subscriptions, args, reply)?,
            (ServerCommand::Wait | ServerCommand::Waitaof, _) => server_commands::wait(*now, args, reply)?,
            (ServerCommand::Select, [number]) => {
                *db = database(parse_i64(number).ok_or(NOT_INTEGER)?, shared.databases)?;
                reply.ok();
            }
            (ServerCommand::Debug, [what, name]) if what.eq_ignore_ascii_case(b"protocol") => {
                samples::write(name, reply).map_err(CommandError::Static)?;
            }
            // The script's clock does not advance while it sleeps.
            (ServerCommand::Debug, [what, seconds]) if what.eq_ignore_ascii_case(b"sleep") => {
                let wanted = parse_f64(seconds).and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
                std::thread::sleep(wanted.unwrap_or_default().min(SCRIPT_SLEEP_MAX));
                reply.ok();
            }
            _ => return Err(NOT_ALLOWED),
        }
        Ok(())
    }
}

/// Checks a request's arity, and returns the flags of its command or subcommand.
fn flags_of(spec: &CommandSpec, args: &[&[u8]], level: Level) -> Result<Flags, CommandError> {
    let (arity, flags) = match args.get(1).filter(|_| !spec.subcommands.is_empty()) {
        Some(name) => {
            let is_known = |it: &&Subcommand| legacy::names::knows_subcommand(level, spec.name, it.name);
            find_subcommand(spec, name)
                .filter(is_known)
                .map(|subcommand| (subcommand.arity, subcommand.flags))
                .ok_or(UNKNOWN)?
        }
        None => (spec.arity, spec.flags),
    };
    if arity.accepts(args.len()) { Ok(flags) } else { Err(ARITY) }
}

/// Returns whether a command that deletes or pops has removed anything, judging by its reply.
fn has_removed(spec: &CommandSpec, args: &[&[u8]], reply: &[u8]) -> bool {
    const NOTHING: [&[u8]; 6] = [b"-", b":0\r", b"$-1", b"*-1", b"*0\r", b"_"];
    let removes = |&(_, access): &(usize, Access)| matches!(access, Access::Take | Access::Remove | Access::Delete);
    keys_of(spec, args).is_ok_and(|keys| keys.iter().any(removes)) && !NOTHING.iter().any(|it| reply.starts_with(it))
}
