//! Hash field expiry: HEXPIRE, HTTL, HPERSIST and their variants.

use super::field_args;
use crate::command::context::{ReadContext, WriteContext};
use crate::command::error::{CommandError, CommandResult, NOT_INTEGER};
use crate::resp::Reply;
use crate::storage::{HashRead, StorageResult};
use crate::types::UnixMs;
use crate::types::number::parse_i64;

pub(super) const SECOND_MS: i64 = 1000;
/// The latest field expiry that Redis supports.
const EXPIRY_MAX_MS: i64 = (1 << 46) - 1;

const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
const NOT_MET: i64 = 0;
const DONE: i64 = 1;
const DELETED: i64 = 2;

/// The error for an invalid `numfields`. Some commands use a different message.
pub(in crate::command) const NOT_POSITIVE: CommandError =
    CommandError::Static("ERR Number of fields must be a positive integer");

/// Parses a TTL or a timestamp, and returns `base + arg * unit_ms`.
pub(in crate::command) fn parse_expiry(
    arg: &[u8],
    unit_ms: i64,
    base: UnixMs,
    name: &str,
) -> Result<UnixMs, CommandError> {
    const NEGATIVE: CommandError = CommandError::Static("ERR invalid expire time, must be >= 0");
    let number = parse_i64(arg).ok_or(NOT_INTEGER)?;
    if number < 0 {
        return Err(NEGATIVE);
    }
    let time = number.checked_mul(unit_ms).filter(|&ms| ms <= EXPIRY_MAX_MS - base.0);
    match time {
        Some(ms) => Ok(UnixMs(base.0 + ms)),
        None => Err(CommandError::Text(format!("ERR invalid expire time in '{name}' command"))),
    }
}

/// Converts a field's expiry from the wall clock to the time to store.
pub(super) fn stored_time(ctx: &WriteContext<'_>, wall: UnixMs) -> UnixMs {
    ctx.shared.clock_step.on_expiry_clock(wall).min(UnixMs(EXPIRY_MAX_MS))
}

/// Parses `FIELDS numfields field …`, which must start at index `at` and extend to the last argument.
pub(in crate::command) fn parse_fields<'a>(
    args: &'a [&'a [u8]],
    at: usize,
    not_positive: CommandError,
) -> Result<&'a [&'a [u8]], CommandError> {
    const MISSING: CommandError =
        CommandError::Static("ERR Mandatory argument FIELDS is missing or not at the right position");
    const COUNT: CommandError =
        CommandError::Static("ERR The `numfields` parameter must match the number of arguments");
    if !args.get(at).is_some_and(|word| word.eq_ignore_ascii_case(b"FIELDS")) {
        return Err(MISSING);
    }
    let Some(count) = args.get(at + 1).and_then(|count| parse_i64(count)).filter(|&count| count > 0) else {
        return Err(not_positive);
    };
    let fields = &args[at + 2..];
    if usize::try_from(count).is_ok_and(|count| count == fields.len()) { Ok(fields) } else { Err(COUNT) }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::command) enum Condition {
    None,
    IfNoExpiry,
    IfHasExpiry,
    Greater,
    Less,
}

impl Condition {
    pub(in crate::command) fn parse(word: &[u8]) -> Option<Self> {
        Some(match word.to_ascii_uppercase().as_slice() {
            b"NX" => Self::IfNoExpiry,
            b"XX" => Self::IfHasExpiry,
            b"GT" => Self::Greater,
            b"LT" => Self::Less,
            _ => return None,
        })
    }

    /// Returns whether the expiry may change from `before` to `after`. No expiry compares as infinitely late.
    fn allows(self, before: Option<UnixMs>, after: UnixMs) -> bool {
        match self {
            Self::None => true,
            Self::IfNoExpiry => before.is_none(),
            Self::IfHasExpiry => before.is_some(),
            Self::Greater => before.is_some_and(|before| after > before),
            Self::Less => before.is_none_or(|before| after < before),
        }
    }
}

/// `HEXPIRE key seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]`
pub(super) fn hexpire(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    expire(ctx, args, SECOND_MS, ctx.wall(), "hexpire", reply)
}

/// `HPEXPIRE key milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]`
pub(super) fn hpexpire(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    expire(ctx, args, 1, ctx.wall(), "hpexpire", reply)
}

/// `HEXPIREAT key unix-seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]`
pub(super) fn hexpireat(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    expire(ctx, args, SECOND_MS, UnixMs(0), "hexpireat", reply)
}

/// `HPEXPIREAT key unix-milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]`
pub(super) fn hpexpireat(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    expire(ctx, args, 1, UnixMs(0), "hpexpireat", reply)
}

fn expire(
    ctx: &mut WriteContext<'_>,
    args: &[&[u8]],
    unit_ms: i64,
    base: UnixMs,
    name: &str,
    reply: &mut Reply<'_>,
) -> CommandResult {
    ctx.hash(args[1])?;
    let time = stored_time(ctx, parse_expiry(args[2], unit_ms, base, name)?);
    let (condition, fields) = field_args::of_hexpire(args, ctx.level)?;
    reply.array(fields.len());
    // Process the fields in order: if a field is named twice, the second occurrence sees the effect of the first.
    for field in fields {
        let done = match field_expiry(ctx, args[1], field)? {
            None => NO_FIELD,
            Some(before) if !condition.allows(before, time) => NOT_MET,
            Some(_) => set_or_remove(ctx, args[1], field, Some(time))?,
        };
        reply.integer(done);
    }
    if ctx.dirty > 0 {
        ctx.notify_if_emptied(args[1]);
    }
    Ok(())
}

/// Returns `None` if the field does not exist, and `Some(None)` if it has no expiry.
pub(super) fn field_expiry(ctx: &WriteContext<'_>, key: &[u8], field: &[u8]) -> StorageResult<Option<Option<UnixMs>>> {
    match ctx.hash(key)? {
        Some(hash) => hash.field_expiry(field),
        None => Ok(None),
    }
}

/// Sets or clears the expiry of an existing field, or deletes the field if the time has already passed. Counts the
/// change and records `hexpire` or `hdel`. The caller records `hpersist`.
pub(super) fn set_or_remove(
    ctx: &mut WriteContext<'_>,
    key: &[u8],
    field: &[u8],
    expires_at: Option<UnixMs>,
) -> StorageResult<i64> {
    let (at, now) = (ctx.at(key), ctx.now);
    ctx.dirty += 1;
    if expires_at.is_some_and(|time| time <= now) {
        ctx.engine_mut(at).hash_remove(at, &[field], now)?;
        ctx.notify_field("hdel", key, field);
        return Ok(DELETED);
    }
    ctx.engine_mut(at).set_field_expiry(at, field, expires_at, now)?;
    if expires_at.is_some() {
        ctx.notify_field("hexpire", key, field);
    }
    Ok(DONE)
}

/// `HPERSIST key FIELDS numfields field [field ...]`
pub(super) fn hpersist(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    ctx.hash(args[1])?;
    let fields = parse_fields(args, 2, NOT_POSITIVE)?;
    let mut changed = false;
    reply.array(fields.len());
    for field in fields {
        reply.integer(match field_expiry(ctx, args[1], field)? {
            None => NO_FIELD,
            Some(None) => NO_EXPIRY,
            Some(Some(_)) => {
                let (at, now) = (ctx.at(args[1]), ctx.now);
                ctx.engine_mut(at).set_field_expiry(at, field, None, now)?;
                changed = true;
                ctx.notify_field("hpersist", args[1], field);
                DONE
            }
        });
    }
    ctx.dirty += u64::from(changed);
    Ok(())
}

/// `HTTL key FIELDS numfields field [field ...]`
pub(super) fn httl(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    reply_field_expiries(ctx, args, reply, |time, now| seconds(time.0 - now.0))
}

/// `HPTTL key FIELDS numfields field [field ...]`
pub(super) fn hpttl(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    reply_field_expiries(ctx, args, reply, |time, now| time.0 - now.0)
}

/// `HEXPIRETIME key FIELDS numfields field [field ...]`
pub(super) fn hexpiretime(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    reply_field_expiries(ctx, args, reply, |time, _now| seconds(time.0))
}

/// `HPEXPIRETIME key FIELDS numfields field [field ...]`
pub(super) fn hpexpiretime(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    reply_field_expiries(ctx, args, reply, |time, _now| time.0)
}

/// Converts to seconds, rounding up. Key TTLs round to the nearest second instead.
fn seconds(ms: i64) -> i64 {
    (ms + SECOND_MS - 1) / SECOND_MS
}

fn reply_field_expiries(
    ctx: &ReadContext<'_>,
    args: &[&[u8]],
    reply: &mut Reply<'_>,
    form: fn(UnixMs, UnixMs) -> i64,
) -> CommandResult {
    let hash: Option<HashRead<'_>> = ctx.hash(args[1])?;
    let fields = parse_fields(args, 2, NOT_POSITIVE)?;
    reply.array(fields.len());
    for field in fields {
        let expiry = match &hash {
            Some(hash) => hash.field_expiry(field)?,
            None => None,
        };
        reply.integer(match expiry {
            None => NO_FIELD,
            Some(None) => NO_EXPIRY,
            Some(Some(time)) => form(ctx.shared.clock_step.on_wall_clock(time), ctx.wall()),
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiries_are_bounded_as_in_redis() {
        let base = UnixMs(1_700_000_000_000);
        let parse = |text: &str, unit, base| parse_expiry(text.as_bytes(), unit, base, "x").map_err(|e| e.to_string());
        assert_eq!(parse("5", SECOND_MS, base), Ok(UnixMs(base.0 + 5000)));
        assert_eq!(parse("0", 1, base), Ok(base));
        assert_eq!(parse("70368744177663", 1, UnixMs(0)), Ok(UnixMs(EXPIRY_MAX_MS)));
        for (text, unit, base) in
            [("70368744177664", 1, UnixMs(0)), ("70368744177663", 1, base), ("9223372036854775807", SECOND_MS, base)]
        {
            assert_eq!(parse(text, unit, base), Err("ERR invalid expire time in 'x' command".to_owned()));
        }
        assert_eq!(parse("-1", 1, base), Err("ERR invalid expire time, must be >= 0".to_owned()));
        assert_eq!(parse("x", 1, base), Err("ERR value is not an integer or out of range".to_owned()));
    }

    #[test]
    fn conditions_compare_with_what_was_before() {
        let allows = |word: &[u8], before: Option<i64>| {
            Condition::parse(word).expect("it is a condition").allows(before.map(UnixMs), UnixMs(10))
        };
        assert!(allows(b"nx", None) && !allows(b"nx", Some(5)));
        assert!(!allows(b"xx", None) && allows(b"xx", Some(5)));
        assert!(!allows(b"gt", None) && allows(b"gt", Some(5)) && !allows(b"gt", Some(10)));
        assert!(allows(b"lt", None) && !allows(b"lt", Some(10)) && allows(b"lt", Some(11)));
        assert!(Condition::parse(b"FIELDS").is_none());
    }
}
