//! SET and the other commands that write whole strings.

use smallvec::SmallVec;

use super::compare::Comparison;
use crate::command::context::WriteContext;
use crate::command::cursor::Cursor;
use crate::command::error::arity_error;
use crate::command::error::{CommandError, CommandResult, NOT_INTEGER, SYNTAX};
use crate::command::events::EventClass;
use crate::command::text::reply_found;
use crate::level::Level;
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::resp::Reply;
use crate::storage::{Expiry, LookUp, StorageResult};
use crate::types::UnixMs;
use crate::types::number::parse_i64;

const SECOND_MS: i64 = 1000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Milliseconds,
    UnixSeconds,
    UnixMilliseconds,
}

impl Unit {
    pub(super) fn of(word: &[u8]) -> Option<Self> {
        const WORDS: [(&str, Unit); 4] = [
            ("EX", Unit::Seconds),
            ("PX", Unit::Milliseconds),
            ("EXAT", Unit::UnixSeconds),
            ("PXAT", Unit::UnixMilliseconds),
        ];
        let found = WORDS.into_iter().find(|(name, _)| name.as_bytes().eq_ignore_ascii_case(word));
        found.map(|(_, unit)| unit)
    }

    /// Converts an expiry argument to the time to store. Fails with `invalid` if it is not positive or overflows.
    pub(super) fn time(
        self,
        arg: &[u8],
        ctx: &WriteContext<'_>,
        invalid: CommandError,
    ) -> Result<UnixMs, CommandError> {
        let (number, now) = (parse_i64(arg).ok_or(NOT_INTEGER)?, ctx.wall());
        let absolute = match self {
            Self::Seconds => number.checked_mul(SECOND_MS).and_then(|ms| ms.checked_add(now.0)),
            Self::Milliseconds => number.checked_add(now.0),
            Self::UnixSeconds => number.checked_mul(SECOND_MS),
            Self::UnixMilliseconds => Some(number),
        };
        match absolute {
            Some(time) if number > 0 && time > 0 => Ok(ctx.shared.clock_step.on_expiry_clock(UnixMs(time))),
            _ => Err(invalid),
        }
    }
}

/// The options of SET, MSETEX and GETEX.
#[derive(Default)]
struct Options<'a> {
    /// `Some(true)` for `XX` (the key must exist), `Some(false)` for `NX` (it must not).
    exists: Option<bool>,
    comparison: Option<(Comparison, &'a [u8])>,
    get: bool,
    keep_ttl: bool,
    persist: bool,
    expire: Option<(Unit, &'a [u8])>,
}

impl<'a> Options<'a> {
    /// Parses the options of SET from index `first`. Options may be repeated, but conflicting options are an error.
    fn of_set(args: &'a [&'a [u8]], first: usize, level: Level) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut cursor = Cursor::new(args, first);
        while cursor.remaining() > 0 {
            // Redis 8 accepts NX and XX after a comparison, but not before one.
            let may_add = options.comparison.is_none() || level >= Level::REDIS_8;
            if may_add && options.exists != Some(true) && cursor.accept("NX") {
                options.exists = Some(false);
            } else if may_add && options.exists != Some(false) && cursor.accept("XX") {
                options.exists = Some(true);
            } else if may_add
                && options.exists.is_none()
                && let Some(comparison) = accept_comparison(&mut cursor, level)
            {
                let earlier = options.comparison.replace((comparison, cursor.required()?));
                if earlier.is_some_and(|(earlier, _)| earlier != comparison) {
                    return Err(SYNTAX);
                }
            } else if cursor.accept("GET") {
                options.get = true;
            } else if options.expire.is_none() && cursor.accept("KEEPTTL") {
                options.keep_ttl = true;
            } else {
                options.expire(&mut cursor)?;
            }
        }
        Ok(options)
    }

    fn of_getex(args: &'a [&'a [u8]], first: usize) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut cursor = Cursor::new(args, first);
        while cursor.remaining() > 0 {
            if options.expire.is_none() && cursor.accept("PERSIST") {
                options.persist = true;
            } else {
                options.expire(&mut cursor)?;
            }
        }
        Ok(options)
    }

    fn expiry(&self, ctx: &WriteContext<'_>, invalid: CommandError) -> Result<Expiry, CommandError> {
        Ok(match self.expire {
            Some((unit, time)) => Expiry::At(unit.time(time, ctx, invalid)?),
            None if self.keep_ttl => Expiry::Keep,
            None => Expiry::Clear,
        })
    }

    fn expire(&mut self, cursor: &mut Cursor<'a>) -> Result<(), CommandError> {
        let unit = Unit::of(cursor.required()?).ok_or(SYNTAX)?;
        let other = self.expire.is_some_and(|(earlier, _)| earlier != unit);
        if other || self.keep_ttl || self.persist {
            return Err(SYNTAX);
        }
        self.expire = Some((unit, cursor.required()?));
        Ok(())
    }
}

/// Consumes a comparison keyword, if it is supported at this feature level.
fn accept_comparison(cursor: &mut Cursor<'_>, level: Level) -> Option<Comparison> {
    let since = |comparison| if comparison == Comparison::Equal { Level::VALUE_CONDITIONS } else { Level::PROGRAMS };
    let accepted = Comparison::WORDS.into_iter().find(|&(word, it)| level >= since(it) && cursor.accept(word));
    accepted.map(|(_, comparison)| comparison)
}

#[inline(always)]
fn store(ctx: &mut WriteContext<'_>, key: &[u8], value: &[u8], expiry: Expiry) -> StorageResult<()> {
    ctx.set_string(key, value, expiry)?;
    ctx.notify(EventClass::String, "set", key);
    if let Expiry::At(_) = expiry {
        ctx.notify(EventClass::Generic, "expire", key);
    }
    Ok(())
}

/// `SET key value [NX|XX|IFEQ value|IFNE value|IFDEQ digest|IFDNE digest] [GET] [EX|PX|EXAT|PXAT time|KEEPTTL]`
pub(super) fn set(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    if args.len() == 3 {
        store(ctx, args[1], args[2], Expiry::Clear)?;
        reply.ok();
        return Ok(());
    }
    const INVALID: CommandError = CommandError::Static("ERR invalid expire time in 'set' command");
    let options = Options::of_set(args, 3, ctx.level)?;
    let expiry = options.expiry(ctx, INVALID)?;
    let found = if options.get {
        reply_old(ctx, args[1], reply)?
    } else {
        (options.exists.is_some() || options.comparison.is_some()) && ctx.meta(args[1])?.is_some()
    };
    let allowed = match options.comparison {
        _ if options.exists == Some(!found) => false,
        Some((comparison, argument)) => comparison.holds(ctx.read_string(args[1])?, argument)?,
        None => true,
    };
    if allowed && ctx.level >= Level::REDIS_8 && matches!(expiry, Expiry::At(time) if time <= ctx.now) {
        ctx.remove(args[1])?;
    } else if allowed {
        store(ctx, args[1], args[2], expiry)?;
    } else if found {
        let at = ctx.at(args[1]);
        ctx.engine(at).touch(at, ctx.now);
    }
    match (options.get, allowed) {
        (true, _) => {}
        (false, true) => reply.ok(),
        (false, false) => reply.null(),
    }
    Ok(())
}

/// `SETNX key value`
pub(super) fn setnx(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let absent = ctx.meta(args[1])?.is_none();
    if absent {
        store(ctx, args[1], args[2], Expiry::Clear)?;
    }
    reply.integer(i64::from(absent));
    Ok(())
}

/// `SETEX key seconds value`
pub(super) fn setex(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const INVALID: CommandError = CommandError::Static("ERR invalid expire time in 'setex' command");
    set_expiring(ctx, args, Unit::Seconds, INVALID, reply)
}

/// `PSETEX key milliseconds value`
pub(super) fn psetex(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const INVALID: CommandError = CommandError::Static("ERR invalid expire time in 'psetex' command");
    set_expiring(ctx, args, Unit::Milliseconds, INVALID, reply)
}

fn set_expiring(
    ctx: &mut WriteContext<'_>,
    args: &[&[u8]],
    unit: Unit,
    invalid: CommandError,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let expires_at = unit.time(args[2], ctx, invalid)?;
    store(ctx, args[1], args[3], Expiry::At(expires_at))?;
    reply.ok();
    Ok(())
}

/// `GETSET key value`
pub(super) fn getset(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    reply_old(ctx, args[1], reply)?;
    store(ctx, args[1], args[2], Expiry::Clear)?;
    Ok(())
}

pub(super) fn getdel(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    if reply_old(ctx, args[1], reply)? {
        ctx.remove(args[1])?;
    }
    Ok(())
}

/// `GETEX key [EX|PX|EXAT|PXAT time|PERSIST]`
pub(super) fn getex(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const INVALID: CommandError = CommandError::Static("ERR invalid expire time in 'getex' command");
    let options = Options::of_getex(args, 2)?;
    if !reply_old(ctx, args[1], reply)? {
        return Ok(());
    }
    let (at, now) = (ctx.at(args[1]), ctx.now);
    if let Some((unit, time)) = options.expire {
        let expires_at = unit.time(time, ctx, INVALID)?;
        if expires_at <= now {
            ctx.remove(args[1])?;
        } else {
            ctx.engine_mut(at).set_expiry(at, Some(expires_at), now)?;
            ctx.changed(1, EventClass::Generic, "expire", args[1]);
        }
    } else if options.persist && ctx.meta(args[1])?.is_some_and(|meta| meta.expires_at.is_some()) {
        ctx.engine_mut(at).set_expiry(at, None, now)?;
        ctx.changed(1, EventClass::Generic, "persist", args[1]);
    } else {
        ctx.engine(at).touch(at, now);
    }
    Ok(())
}

/// Replies with the string at a key, or nil. Returns whether the key exists.
fn reply_old(ctx: &mut WriteContext<'_>, key: &[u8], reply: &mut Reply<'_>) -> Result<bool, CommandError> {
    let old = ctx.read_string(key)?;
    reply_found(old.as_ref(), reply)?;
    let found = old.is_some();
    drop(old);
    ctx.count(found);
    if !found {
        ctx.notify_miss(key);
    }
    Ok(found)
}

/// `MSET key value [key value ...]`
pub(super) fn mset(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    if args.len().is_multiple_of(2) {
        return Err(arity_error("mset"));
    }
    set_all(ctx, args)?;
    reply.ok();
    Ok(())
}

/// `MSETNX key value [key value ...]`. Sets all keys or none.
pub(super) fn msetnx(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    if args.len().is_multiple_of(2) {
        return Err(arity_error("msetnx"));
    }
    for pair in args[1..].chunks_exact(2) {
        if ctx.meta(pair[0])?.is_some() {
            reply.integer(0);
            return Ok(());
        }
    }
    set_all(ctx, args)?;
    reply.integer(1);
    Ok(())
}

/// `MSETEX numkeys key value [key value ...] [NX|XX] [EX|PX|EXAT|PXAT time|KEEPTTL]`. Sets all keys or none.
pub(super) fn msetex(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const NO_COUNT: CommandError = CommandError::Static("ERR invalid numkeys value");
    const TOO_FEW: CommandError = CommandError::Static("ERR wrong number of key-value pairs");
    const INVALID: CommandError = CommandError::Static("ERR invalid expire time in 'msetex' command");
    let count = parse_i64(args[1]).filter(|count| (1..=i64::from(i32::MAX)).contains(count)).ok_or(NO_COUNT)?;
    let (pairs, options) = args[2..].split_at_checked(2 * count as usize).ok_or(TOO_FEW)?;
    let options = Options::of_set(options, 0, ctx.level)?;
    if options.get || options.comparison.is_some() {
        return Err(SYNTAX);
    }
    let expiry = options.expiry(ctx, INVALID)?;
    if let Some(wanted) = options.exists {
        for key in pairs.iter().step_by(2) {
            if ctx.meta(key)?.is_some() != wanted {
                reply.integer(0);
                return Ok(());
            }
        }
    }
    for pair in pairs.chunks_exact(2) {
        ctx.set_string(pair[0], pair[1], expiry)?;
        // As in Redis, MSETEX emits `expire` before `set`, and SET emits them in the opposite order.
        if let Expiry::At(_) = expiry {
            ctx.notify(EventClass::Generic, "expire", pair[0]);
        }
        ctx.notify(EventClass::String, "set", pair[0]);
    }
    reply.integer(1);
    Ok(())
}

fn set_all(ctx: &mut WriteContext<'_>, args: &[&[u8]]) -> CommandResult {
    for pairs in args[1..].chunks(2 * LOOK_AHEAD_COMMANDS_MAX) {
        let (pairs, now) = (pairs.as_chunks::<2>().0, ctx.now);
        let look_ups: SmallVec<[LookUp<'_>; LOOK_AHEAD_COMMANDS_MAX]> =
            pairs.iter().map(|[key, _]| LookUp { at: ctx.at(key), member: None }).collect();
        if look_ups.len() > 1 {
            ctx.store.prefetch(&look_ups);
        }
        for (&LookUp { at, .. }, [key, value]) in look_ups.iter().zip(pairs) {
            ctx.engine_mut(at).set_string(at, value, Expiry::Clear, now)?;
            ctx.changed(1, EventClass::String, "set", key);
        }
    }
    Ok(())
}
