//! HyperLogLog commands, which estimate the number of distinct elements.
//!
//! The values are strings in Redis's exact format ([`crate::types::hll`]), so a value exported with GET or DUMP works
//! in either server. Unlike in Redis, PFCOUNT does not cache its result in the value, although it uses an existing
//! cached count. Caching would turn the read into a logged write, and counting only takes microseconds.

mod debug;

use std::collections::BTreeSet;

use super::context::{ReadContext, WriteContext};
use super::error::{CommandError, CommandResult};
use super::spec::{Access, Arg, Arity, CommandSpec, Flags, Group, Handler, Holds, KeySpec, ServerCommand};
use crate::command::events::EventClass;
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::strings::StringRead;
use crate::types::hll::{self, Corrupt, Encoding, Registers};
use debug::pfdebug;

pub(super) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "PFADD",
        since: "2.8.9",
        group: Group::Hyperloglog,
        arity: Arity::at_least(2),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::Insert)],
        summary: "Adds elements to a HyperLogLog, creating it if it is absent.",
        complexity: "O(N)",
        args: &[Arg::key("key"), Arg::string("element").optional().multiple()],
        holds: Holds::Arguments,
        handler: Handler::Write(pfadd),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PFCOUNT",
        since: "2.8.9",
        group: Group::Hyperloglog,
        arity: Arity::at_least(2),
        // PFCOUNT never writes in kvorum, but clients expect `CLIENT PAUSE WRITE` to delay it as in Redis.
        flags: Flags::READONLY.or(Flags::MAY_REPLICATE),
        keys: &[KeySpec::rest(1, Access::Read)],
        summary: "Estimates the number of distinct elements in one or more HyperLogLogs.",
        complexity: "O(N)",
        args: &[Arg::key("key").multiple()],
        handler: Handler::Read(pfcount),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PFDEBUG",
        since: "2.8.9",
        group: Group::Hyperloglog,
        arity: Arity::exactly(3),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::ADMIN),
        keys: &[KeySpec::one(2, Access::Note)],
        summary: "Inspects the internals of a HyperLogLog.",
        complexity: "O(1)",
        args: &[Arg::string("subcommand"), Arg::key("key")],
        holds: Holds::Arguments,
        handler: Handler::Write(pfdebug),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PFMERGE",
        since: "2.8.9",
        group: Group::Hyperloglog,
        arity: Arity::at_least(2),
        flags: Flags::WRITE.or(Flags::DENYOOM),
        keys: &[KeySpec::one(1, Access::ReadInsert), KeySpec::rest(2, Access::Read)],
        summary: "Merges HyperLogLogs into one.",
        complexity: "O(N)",
        args: &[Arg::key("destkey"), Arg::key_at("sourcekey", 1).optional().multiple()],
        holds: Holds::Arguments,
        handler: Handler::Write(pfmerge),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PFSELFTEST",
        since: "2.8.9",
        group: Group::Hyperloglog,
        arity: Arity::exactly(1),
        flags: Flags::ADMIN,
        summary: "Runs a self-test of the HyperLogLog implementation.",
        complexity: "O(1)",
        handler: Handler::Server(ServerCommand::Pfselftest),
        ..CommandSpec::BASE
    },
];

const CORRUPT: CommandError = CommandError::Static("INVALIDOBJ Corrupted HLL object detected");

impl From<Corrupt> for CommandError {
    fn from(_: Corrupt) -> Self {
        CORRUPT
    }
}

/// Returns a copy of the HyperLogLog at a key. Fails with WRONGTYPE if the key holds any other value.
fn load(ctx: &WriteContext<'_>, key: &[u8]) -> Result<Option<(Vec<u8>, Encoding)>, CommandError> {
    look(ctx.read_string(key)?, ctx.level, |bytes, encoding| (bytes.to_vec(), encoding))
}

/// Checks that a string is a HyperLogLog and passes it to `look`. Returns `None` if the key was not found.
fn look<T>(
    found: Option<StringRead<'_>>,
    level: Level,
    look: impl FnOnce(&[u8], Encoding) -> T,
) -> Result<Option<T>, CommandError> {
    const NONE: CommandError = CommandError::Static("WRONGTYPE Key is not a valid HyperLogLog string value.");
    /// More than either encoding can take.
    const MAX_BYTES: usize = 1 << 20;
    let Some(value) = found else { return Ok(None) };
    let mut bytes = value.head(MAX_BYTES)?;
    let encoding = hll::encoding(&bytes).ok_or(NONE)?;
    if value.len() > MAX_BYTES {
        if level >= Level::FITTING_COMMANDS {
            return Err(CORRUPT);
        }
        bytes = value.slice(0..value.len())?;
    }
    Ok(Some(look(&bytes, encoding)))
}

/// Replaces the value of a key with a HyperLogLog, preserving the key's expiry.
fn store(ctx: &mut WriteContext<'_>, key: &[u8], value: Vec<u8>) -> CommandResult {
    let (at, now) = (ctx.at(key), ctx.now);
    let mut value = Some(value);
    ctx.engine_mut(at).edit_string(at, now, &mut |bytes| {
        *bytes = value.take().expect("it is edited once");
    })?;
    Ok(())
}

/// Returns the size up to which a HyperLogLog keeps the sparse encoding.
fn sparse_max_bytes(ctx: &WriteContext<'_>, key: &[u8]) -> usize {
    ctx.engine(ctx.at(key)).encoding_settings().hll_sparse_max_bytes
}

/// `PFADD key [element ...]`
fn pfadd(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (key, elements) = (args[1], &args[2..]);
    let places = elements.iter().map(|element| hll::place_of(element));
    // A dense value is updated in place, and is not written at all if no register changes.
    let changes = look(ctx.read_string(key)?, ctx.level, |bytes, encoding| match encoding {
        Encoding::Dense => Some(places.clone().any(|place| hll::would_change_dense(bytes, place))),
        Encoding::Sparse => None,
    })?;
    let changed = match changes {
        Some(Some(false)) => 0,
        Some(Some(true)) => {
            let (at, now) = (ctx.at(key), ctx.now);
            let mut changed = 0;
            ctx.engine_mut(at).edit_string(at, now, &mut |bytes| {
                changed = places.clone().filter(|place| hll::raise(bytes, *place, 0) == Ok(true)).count();
                hll::invalidate(bytes);
            })?;
            changed
        }
        sparse_or_absent => {
            let max_bytes = sparse_max_bytes(ctx, key);
            let created = sparse_or_absent.is_none();
            let mut bytes = load(ctx, key)?.map_or_else(hll::empty, |(bytes, _)| bytes);
            let mut changed = usize::from(created);
            for place in places {
                changed += usize::from(hll::raise(&mut bytes, place, max_bytes)?);
            }
            if changed > 0 {
                hll::invalidate(&mut bytes);
                store(ctx, key, bytes)?;
            }
            changed
        }
    };
    ctx.changed(changed as u64, EventClass::String, "pfadd", key);
    reply.integer(i64::from(changed > 0));
    Ok(())
}

/// `PFCOUNT key [key ...]`. With several keys, estimates the cardinality of their union.
fn pfcount(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let count = if let [key] = args[1..] {
        let count = look(ctx.read_string(key)?, ctx.level, |bytes, _| {
            hll::cached(bytes).map_or_else(|| hll::count(bytes), Ok)
        })?;
        count.transpose()?.unwrap_or(0)
    } else {
        let (mut registers, mut seen) = (Registers::default(), BTreeSet::new());
        for &key in &args[1..] {
            if seen.insert(key) {
                look(ctx.read_string(key)?, ctx.level, |bytes, _| registers.merge(bytes))?.transpose()?;
            } else {
                ctx.probe(key)?;
            }
        }
        registers.count()
    };
    // A crafted value can yield a count above `i64::MAX`, which wraps around.
    reply.integer(count.cast_signed());
    Ok(())
}

/// `PFMERGE destkey [sourcekey ...]`
fn pfmerge(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let destination = args[1];
    let (mut registers, mut seen) = (Registers::default(), BTreeSet::new());
    let mut dense = false;
    for key in args[1..].iter().filter(|key| seen.insert(**key)) {
        let merged = look(ctx.read_string(key)?, ctx.level, |bytes, encoding| {
            dense |= encoding == Encoding::Dense;
            registers.merge(bytes)
        })?;
        merged.transpose()?;
    }
    let max_bytes = sparse_max_bytes(ctx, destination);
    let mut bytes = load(ctx, destination)?.map_or_else(hll::empty, |(bytes, _)| bytes);
    if dense {
        hll::make_dense(&mut bytes)?;
    }
    registers.store(&mut bytes, max_bytes)?;
    hll::invalidate(&mut bytes);
    store(ctx, destination, bytes)?;
    ctx.changed(1, EventClass::String, "pfadd", destination);
    reply.ok();
    Ok(())
}
