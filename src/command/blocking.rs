//! Blocking pops and moves: BLPOP, BLMOVE, BZPOPMIN and related commands.
//!
//! Each handler is a write that makes one non-blocking attempt: `BLPOP key … timeout` is an LPOP of the first key that
//! exists. That attempt is what gets logged and what runs in a transaction. The waiting is implemented in
//! `shard/events/blocked_clients/` and `server/dispatch/blocking/`. [`Waiting`] gives a request's keys and timeout.

use super::context::WriteContext;
use super::error::{CommandError, CommandResult};
use super::key_positions::keys_of;
use super::lists::{self, lmove, lmpop, move_ends, parse_lmpop};
use super::spec::{
    Access, Arg, Arity, CommandSpec, Deprecation, Flags, Group, Handler, Holds, KeySpec, MultiKey, TimeoutArg, Waits,
};
use super::streams::block_ms;
use super::zsets::{self, parse_zmpop, zmpop};
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::{Kind, ListEnd, StorageError};
use crate::types::number::parse_f64;

const NOT_FLOAT: CommandError = CommandError::Static("ERR timeout is not a float or out of range");
const NEGATIVE: CommandError = CommandError::Static("ERR timeout is negative");
const OUT_OF_RANGE: CommandError = CommandError::Static("ERR timeout is out of range");

const POP: Flags = Flags::WRITE.or(Flags::BLOCKING);
const TIMEOUT: Arg = Arg::double("timeout");

/// Fields shared by BLPOP, BRPOP, BZPOPMIN and BZPOPMAX.
const POP_OF_KEYS: CommandSpec = CommandSpec {
    arity: Arity::at_least(3),
    flags: POP,
    keys: &[KeySpec::Range { first: 1, last: -2, step: 1, access: Access::Take }],
    multi_key: MultiKey::PopFirst,
    complexity: "O(N)",
    args: &[Arg::key("key").multiple(), TIMEOUT],
    ..CommandSpec::BASE
};

/// Fields shared by BLMPOP and BZMPOP.
const POP_OF_COUNTED_KEYS: CommandSpec = CommandSpec {
    since: "7.0.0",
    arity: Arity::at_least(5),
    flags: Flags::WRITE.or(Flags::BLOCKING).or(Flags::MOVABLEKEYS),
    keys: &[KeySpec::Counted { count_at: 2, access: Access::Take }],
    multi_key: MultiKey::PopFirst,
    ..CommandSpec::BASE
};

pub(super) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "BLMOVE",
        since: "6.2.0",
        group: Group::List,
        arity: Arity::exactly(6),
        flags: POP.or(Flags::DENYOOM),
        keys: &[KeySpec::one(1, Access::Take), KeySpec::one(2, Access::Insert)],
        waits: Some(Waits { timeout: TimeoutArg::At(5), kind: Kind::List, keys_max: 1 }),
        multi_key: MultiKey::MoveElement,
        summary: "Pops an element from one list and pushes it to another. Blocks until one is available.",
        complexity: "O(1)",
        args: &[
            Arg::key("source"),
            Arg::key_at("destination", 1),
            Arg::one_of("wherefrom", Arg::LEFT_OR_RIGHT),
            Arg::one_of("whereto", Arg::LEFT_OR_RIGHT),
            TIMEOUT,
        ],
        holds: Holds::Arguments,
        handler: Handler::Write(blmove),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "BLMPOP",
        group: Group::List,
        waits: Some(Waits { timeout: TimeoutArg::At(1), kind: Kind::List, keys_max: usize::MAX }),
        summary: "Pops elements from the first non-empty list. Blocks until one is available.",
        complexity: "O(N+M)",
        args: &[
            TIMEOUT,
            Arg::integer("numkeys"),
            Arg::key("key").multiple(),
            Arg::one_of("where", Arg::LEFT_OR_RIGHT),
            Arg::COUNT,
        ],
        holds: Holds::COUNT_OPTION,
        handler: Handler::Write(blmpop),
        ..POP_OF_COUNTED_KEYS
    },
    CommandSpec {
        name: "BLPOP",
        since: "2.0.0",
        group: Group::List,
        waits: Some(Waits { timeout: TimeoutArg::Last, kind: Kind::List, keys_max: usize::MAX }),
        summary: "Pops the first element of a list. Blocks until one is available.",
        holds: Holds::Arguments,
        handler: Handler::Write(blpop),
        ..POP_OF_KEYS
    },
    CommandSpec {
        name: "BRPOP",
        since: "2.0.0",
        group: Group::List,
        waits: Some(Waits { timeout: TimeoutArg::Last, kind: Kind::List, keys_max: usize::MAX }),
        summary: "Pops the last element of a list. Blocks until one is available.",
        holds: Holds::Arguments,
        handler: Handler::Write(brpop),
        ..POP_OF_KEYS
    },
    CommandSpec {
        name: "BRPOPLPUSH",
        since: "2.2.0",
        group: Group::List,
        arity: Arity::exactly(4),
        flags: POP.or(Flags::DENYOOM),
        keys: &[KeySpec::one(1, Access::Take), KeySpec::one(2, Access::Insert)],
        waits: Some(Waits { timeout: TimeoutArg::At(3), kind: Kind::List, keys_max: 1 }),
        multi_key: MultiKey::MoveElement,
        summary: "Moves the last element of a list to the head of another. Blocks until one is available.",
        complexity: "O(1)",
        args: &[Arg::key("source"), Arg::key_at("destination", 1), TIMEOUT],
        deprecated: Some(Deprecation { since: "6.2.0", replaced_by: "`BLMOVE` with the `RIGHT` and `LEFT` arguments" }),
        holds: Holds::Arguments,
        handler: Handler::Write(brpoplpush),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "BZMPOP",
        group: Group::SortedSet,
        waits: Some(Waits { timeout: TimeoutArg::At(1), kind: Kind::Zset, keys_max: usize::MAX }),
        summary: "Pops members by score from the first non-empty sorted set. Blocks until one is available.",
        complexity: "O(K) + O(M*log(N))",
        args: &[TIMEOUT, Arg::integer("numkeys"), Arg::key("key").multiple(), Arg::MIN_OR_MAX, Arg::COUNT],
        holds: Holds::COUNT_OPTION,
        handler: Handler::Write(bzmpop),
        ..POP_OF_COUNTED_KEYS
    },
    CommandSpec {
        name: "BZPOPMAX",
        since: "5.0.0",
        group: Group::SortedSet,
        flags: POP.or(Flags::FAST),
        waits: Some(Waits { timeout: TimeoutArg::Last, kind: Kind::Zset, keys_max: usize::MAX }),
        summary: "Pops the member with the highest score from a sorted set. Blocks until one is available.",
        complexity: "O(log(N))",
        holds: Holds::Arguments,
        handler: Handler::Write(bzpopmax),
        ..POP_OF_KEYS
    },
    CommandSpec {
        name: "BZPOPMIN",
        since: "5.0.0",
        group: Group::SortedSet,
        flags: POP.or(Flags::FAST),
        waits: Some(Waits { timeout: TimeoutArg::Last, kind: Kind::Zset, keys_max: usize::MAX }),
        summary: "Pops the member with the lowest score from a sorted set. Blocks until one is available.",
        complexity: "O(log(N))",
        holds: Holds::Arguments,
        handler: Handler::Write(bzpopmin),
        ..POP_OF_KEYS
    },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// `None` means no timeout.
    pub(crate) timeout_ms: Option<u64>,
    /// The type of value that can unblock the request.
    pub(crate) kind: Kind,
    /// The request blocks on at most this many of its keys, starting with the first.
    pub(crate) keys_max: usize,
}

impl Waiting {
    /// Returns how a request blocks if no data is available. Returns `None` if the request is non-blocking, or if its
    /// timeout is invalid, which the handler then rejects.
    pub(crate) fn of(spec: &CommandSpec, args: &[&[u8]]) -> Option<Self> {
        let Waits { timeout: at, kind, keys_max } = spec.waits?;
        let timeout_ms = match at {
            TimeoutArg::Last => timeout(args.last()?).ok()?,
            TimeoutArg::At(index) => timeout(args[index]).ok()?,
            TimeoutArg::Block => block_ms(args).map(|millis| (millis > 0).then_some(millis))?,
        };
        Some(Self { timeout_ms, kind, keys_max })
    }

    pub(crate) fn keys<'a>(&self, spec: &CommandSpec, args: &[&'a [u8]]) -> Vec<&'a [u8]> {
        let keys = keys_of(spec, args).unwrap_or_default();
        keys.iter().take(self.keys_max).map(|&(index, _)| args[index]).collect()
    }
}

/// Parses a timeout in seconds and returns it in milliseconds. `None` means no timeout.
fn timeout(arg: &[u8]) -> Result<Option<u64>, CommandError> {
    let seconds = parse_f64(arg).filter(|seconds| !seconds.is_nan()).ok_or(NOT_FLOAT)?;
    let millis = (seconds * 1000.0).ceil();
    if millis > i64::MAX as f64 {
        return Err(OUT_OF_RANGE);
    }
    if millis < 0.0 {
        return Err(NEGATIVE);
    }
    Ok((millis > 0.0).then_some(millis as u64))
}

/// Validates a timeout. From feature level 5 on, the resulting deadline in milliseconds must fit in an `i64`.
fn check_timeout(ctx: &WriteContext<'_>, arg: &[u8]) -> CommandResult {
    let beyond_a_double = || std::str::from_utf8(arg).ok()?.parse().ok().filter(|seconds: &f64| seconds.is_infinite());
    match timeout(arg) {
        checked if ctx.level < Level::REDIS_8 => checked.map(drop),
        Ok(Some(millis)) if ctx.now.0.checked_add_unsigned(millis).is_none() => Err(OUT_OF_RANGE),
        Ok(_) => Ok(()),
        Err(error) => {
            Err(beyond_a_double().map_or(error, |seconds| if seconds > 0.0 { OUT_OF_RANGE } else { NEGATIVE }))
        }
    }
}

#[derive(Clone, Copy)]
enum Pop {
    List(ListEnd),
    Zset(zsets::End),
}

/// Pops from the first key that exists, and replies with the key followed by the element.
fn pop_first(pop: Pop, ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (timeout_arg, keys) = args[1..].split_last().expect("the number of arguments was checked");
    check_timeout(ctx, timeout_arg)?;
    let kind = match pop {
        Pop::List(_) => Kind::List,
        Pop::Zset(_) => Kind::Zset,
    };
    for key in keys {
        match ctx.meta(key)? {
            None => continue,
            Some(meta) if meta.kind != kind => return Err(StorageError::WrongType.into()),
            Some(_) => {}
        }
        match pop {
            Pop::List(end) => lists::pop_with_key(ctx, key, end, reply)?,
            Pop::Zset(end) => zsets::pop_with_key(ctx, key, end, reply)?,
        }
        ctx.only_changed = (keys.len() > 1).then(|| key.to_vec());
        return Ok(());
    }
    ctx.found_nothing = true;
    reply.null_array();
    Ok(())
}

/// `BLPOP key … timeout`
fn blpop(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    pop_first(Pop::List(ListEnd::Head), ctx, args, reply)
}

/// `BRPOP key … timeout`
fn brpop(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    pop_first(Pop::List(ListEnd::Tail), ctx, args, reply)
}

/// `BZPOPMIN key … timeout`
fn bzpopmin(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    pop_first(Pop::Zset(zsets::End::Min), ctx, args, reply)
}

/// `BZPOPMAX key … timeout`
fn bzpopmax(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    pop_first(Pop::Zset(zsets::End::Max), ctx, args, reply)
}

/// `BLMOVE source destination LEFT|RIGHT LEFT|RIGHT timeout`
fn blmove(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    move_ends(args)?;
    check_timeout(ctx, args[5])?;
    lmove(ctx, &args[..5], reply)
}

/// `BRPOPLPUSH source destination timeout`
fn brpoplpush(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    check_timeout(ctx, args[3])?;
    lmove(ctx, &args[..3], reply)
}

/// `BLMPOP timeout numkeys key … LEFT|RIGHT [COUNT count]`. The timeout is validated last.
fn blmpop(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    parse_lmpop(args, 2)?;
    check_timeout(ctx, args[1])?;
    lmpop(ctx, &args[1..], reply)
}

/// `BZMPOP timeout numkeys key … MIN|MAX [COUNT count]`. The timeout is validated last.
fn bzmpop(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    parse_zmpop(args, 2)?;
    check_timeout(ctx, args[1])?;
    zmpop(ctx, &args[1..], reply)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;

    #[test]
    fn timeouts_are_seconds() {
        let of = |text: &str| timeout(text.as_bytes()).map_err(|error| error.to_string());
        assert_eq!(of("0"), Ok(None));
        assert_eq!(of("0.0001"), Ok(Some(1)));
        assert_eq!(of("1.5"), Ok(Some(1500)));
        assert_eq!(of("-1"), Err("ERR timeout is negative".to_owned()));
        assert_eq!(of("x"), Err("ERR timeout is not a float or out of range".to_owned()));
        assert_eq!(of("1e300"), Err("ERR timeout is out of range".to_owned()));
    }

    #[test]
    fn what_is_waited_for() {
        let of = |line: &str| {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let spec = find(args[0]).expect("a command");
            Waiting::of(spec, &args).map(|waiting| (waiting.timeout_ms, waiting.keys(spec, &args).len()))
        };
        assert_eq!(of("BLPOP a b 0"), Some((None, 2)));
        assert_eq!(of("BLPOP a b no"), None);
        assert_eq!(of("BLMOVE a b LEFT RIGHT 2"), Some((Some(2000), 1)));
        assert_eq!(of("BZMPOP 1 2 a b MIN"), Some((Some(1000), 2)));
        assert_eq!(of("XREAD BLOCK 5 STREAMS a b 0 0"), Some((Some(5), 2)));
        assert_eq!(of("XREADGROUP GROUP block streams COUNT 1 BLOCK 0 STREAMS a >"), Some((None, 1)));
        assert_eq!(of("XREAD STREAMS block 0"), None);
        assert_eq!(of("GET a"), None);
    }
}
