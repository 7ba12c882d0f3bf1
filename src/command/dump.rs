//! DUMP and RESTORE, which serialize values as RDB payloads.

use super::context::{ReadContext, WriteContext};
use super::cursor::Cursor;
use super::error::{CommandError, CommandResult, SYNTAX};
use super::spec::{Access, Arg, Arity, CommandSpec, Flags, Group, Handler, Holds, KeySpec};
use crate::command::events::EventClass;
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::rdb::{self, Dialect, RestoreError, SaveOptions};
use crate::types::UnixMs;

pub(super) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "DUMP",
        since: "2.6.0",
        group: Group::Generic,
        arity: Arity::exactly(2),
        flags: Flags::READONLY.or(Flags::KEYSPACE),
        keys: &[KeySpec::one(1, Access::Read)],
        summary: "Returns the serialized value of a key, for RESTORE.",
        complexity: "O(N)",
        args: &[Arg::key("key")],
        tips: &["nondeterministic_output"],
        handler: Handler::Read(dump),
        ..CommandSpec::BASE
    },
    RESTORE,
    CommandSpec {
        name: "RESTORE-ASKING",
        since: "3.0.0",
        group: Group::Server,
        summary: "Does what RESTORE does. The MIGRATE of a Redis Cluster node sends it.",
        ..RESTORE
    },
];

const RESTORE: CommandSpec = CommandSpec {
    name: "RESTORE",
    since: "2.6.0",
    group: Group::Generic,
    arity: Arity::at_least(4),
    flags: Flags::WRITE
        .or(Flags::DENYOOM)
        .or(Flags::KEYSPACE)
        .or(Flags::DANGEROUS)
        .or(Flags::UNBOUNDED_TIME)
        .or(Flags::DESERIALIZES),
    keys: &[KeySpec::one(1, Access::Overwrite)],
    summary: "Creates a key from a value serialized by DUMP.",
    complexity: "O(N)",
    args: &[
        Arg::key("key"),
        Arg::integer("ttl"),
        Arg::string("serialized-value"),
        Arg::word("replace", "REPLACE").optional(),
        Arg::word("absttl", "ABSTTL").optional(),
        Arg::integer("seconds").after("IDLETIME").optional(),
        Arg::integer("frequency").after("FREQ").optional(),
    ],
    holds: Holds::Arguments,
    handler: Handler::Write(restore),
    ..CommandSpec::BASE
};

fn dump(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let at = ctx.at(args[1]);
    let (engine, options) = (ctx.engine(at), SaveOptions { encoding: ctx.store.encoding(), compress: true });
    if ctx.lookup_meta(at.key)?.is_none() {
        reply.null();
    } else if let Some((view, _)) = engine.value_view(at, ctx.now) {
        reply.bulk(&rdb::dump_view(&view, options));
    } else if let Some((mut object, _)) = engine.object(at, ctx.now)? {
        if !ctx.store.is_in_memory(at.db, at.key) {
            // The payload and the reply are further copies.
            crate::storage::rows::reserve(object.nominal_bytes())?;
        }
        object.convert_times(&|at| ctx.shared.clock_step.on_wall_clock(at));
        let dialect = if ctx.level >= Level::REDIS_8 { Dialect::Redis } else { Dialect::Redis70 };
        reply.bulk(&rdb::dump_for(dialect, &object, options));
    } else {
        reply.null();
    }
    Ok(())
}

#[derive(Debug, Default, PartialEq, Eq)]
struct RestoreOptions {
    replace: bool,
    absolute: bool,
    idle_seconds: Option<i64>,
    frequency: Option<u8>,
}

impl RestoreOptions {
    fn parse(args: &[&[u8]]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut cursor = Cursor::new(args, 4);
        while cursor.remaining() > 0 {
            if cursor.accept("REPLACE") {
                options.replace = true;
            } else if cursor.accept("ABSTTL") {
                options.absolute = true;
            } else if cursor.remaining() > 1 && options.frequency.is_none() && cursor.accept("IDLETIME") {
                let seconds = cursor.integer()?;
                if seconds < 0 {
                    return Err(CommandError::Static("ERR Invalid IDLETIME value, must be >= 0"));
                }
                options.idle_seconds = Some(seconds);
            } else if cursor.remaining() > 1 && options.idle_seconds.is_none() && cursor.accept("FREQ") {
                let Ok(count) = u8::try_from(cursor.integer()?) else {
                    return Err(CommandError::Static("ERR Invalid FREQ value, must be >= 0 and <= 255"));
                };
                options.frequency = Some(count);
            } else {
                return Err(SYNTAX);
            }
        }
        Ok(options)
    }
}

/// `RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
fn restore(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const INVALID_TTL: CommandError = CommandError::Static("ERR Invalid TTL value, must be >= 0");
    const BAD_FORMAT: &str = "ERR Bad data format";
    let options = RestoreOptions::parse(args)?;
    let (at, now, step) = (ctx.at(args[1]), ctx.now, ctx.shared.clock_step);
    let is_there = ctx.engine(at).meta(at, now)?.is_some();
    if is_there && !options.replace {
        return Err(CommandError::Static("BUSYKEY Target key name already exists."));
    }
    let ttl = Cursor::new(args, 2).integer()?;
    let expires_at = match ttl {
        0 => None,
        ..0 => return Err(INVALID_TTL),
        _ if options.absolute => Some(step.on_expiry_clock(UnixMs(ttl))),
        _ => Some(UnixMs(ttl.checked_add(now.0).ok_or(INVALID_TTL)?)),
    };
    let mut object = rdb::restore_at(ctx.level, args[3]).map_err(|error| match error {
        RestoreError::Footer => CommandError::Static("ERR DUMP payload version or checksum are wrong"),
        RestoreError::Damaged(_) if error.is_too_large() => CommandError::OwnLimit(BAD_FORMAT),
        RestoreError::Damaged(_) => CommandError::Static(BAD_FORMAT),
    })?;
    object.convert_times(&|at| step.on_expiry_clock(at));
    if ctx.level >= Level::VALUE_CONDITIONS {
        ctx.check_string_length(object.longest_string_bytes() as u64)?;
    }
    if expires_at.is_some_and(|at| at < now) {
        // The new value has already expired, so only delete the key that it would have replaced.
        ctx.remove(at.key)?;
        reply.ok();
        return Ok(());
    }
    ctx.engine_mut(at).put_object(at, object, expires_at)?;
    let idle_seconds = options.idle_seconds.map_or(0, i64::unsigned_abs);
    ctx.store.hash_engine().restore_accesses(at, now, idle_seconds, options.frequency);
    // Redis emits `new` even if RESTORE replaces an existing key.
    ctx.notify(EventClass::New, "new", at.key);
    ctx.changed(1, EventClass::Generic, "restore", at.key);
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<RestoreOptions, String> {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        RestoreOptions::parse(&args).map_err(|error| error.to_string())
    }

    #[test]
    fn options_stand_in_any_order() {
        let options = RestoreOptions { replace: true, absolute: true, idle_seconds: Some(7), frequency: None };
        assert_eq!(parse("RESTORE k 0 v idletime 7 absttl REPLACE"), Ok(options));
        assert_eq!(parse("RESTORE k 0 v FREQ 255"), Ok(RestoreOptions { frequency: Some(255), ..Default::default() }));
    }

    #[test]
    fn contradictions_and_nonsense_are_errors() {
        for line in ["x", "IDLETIME", "FREQ", "IDLETIME 1 FREQ 1", "FREQ 1 IDLETIME 1"] {
            assert_eq!(parse(&format!("RESTORE k 0 v {line}")), Err("ERR syntax error".to_owned()), "{line}");
        }
        assert_eq!(parse("RESTORE k 0 v IDLETIME -1"), Err("ERR Invalid IDLETIME value, must be >= 0".to_owned()));
        assert_eq!(parse("RESTORE k 0 v FREQ 256"), Err("ERR Invalid FREQ value, must be >= 0 and <= 255".to_owned()));
        assert_eq!(parse("RESTORE k 0 v FREQ x"), Err("ERR value is not an integer or out of range".to_owned()));
    }
}
