//! The `redis` library: calling commands, building replies and logging.

use std::cell::RefMut;

use smallvec::SmallVec;

use crate::limits::SCRIPT_LOG_LINE_MAX_BYTES;
use crate::resp::Protocol;
use crate::script::commands::Commands;
use crate::script::convert::{push_reply, push_wrapped, without_line_breaks};
use crate::script::source::sha1_hex;
use crate::script::vm::{Lua, Raise, Returned, Type, abort};
use crate::types::number::{format_f64, format_f64_17_digits};

/// The Redis version that scripts see. A script may store it, so it can only change with a new feature level.
const VERSION: (&str, u32) = ("7.4.0", 0x07_04_00);
const VERSION_BELOW_LEVEL_5: (&str, u32) = ("7.2.0", 0x07_02_00);
/// Redis passes integers up to this size to a command as integers. It formats larger numbers as floats, with the
/// shortest representation that round-trips.
const INTEGER_ARGUMENT_MAX: f64 = (1u64 << 62) as f64;
const LOG_STEPS: usize = 10_000;

pub(super) fn open(lua: Lua<'_>) {
    let api = lua.push_table(0, 32);
    add_basics(lua, api);
    lua.define(
        api,
        &[
            ("call", call),
            ("pcall", |lua| call(lua).or_else(|error| if matches!(error, Raise::Top) { Ok(1) } else { Err(error) })),
            ("sha1hex", sha1hex),
            ("error_reply", error_reply),
            ("status_reply", status_reply),
            ("setresp", setresp),
            ("acl_check_cmd", acl_check_cmd),
            ("set_repl", set_repl),
            ("replicate_commands", |lua| lua.return_bool(true)),
            ("breakpoint", |lua| lua.return_bool(false)),
            ("debug", |_| Ok(0)),
        ],
    );
    constants(lua, api, &[("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)]);
}

/// Adds the part of the API that a function library may use while it loads.
pub(super) fn add_basics(lua: Lua<'_>, api: i32) {
    lua.define(api, &[("log", log)]);
    constants(lua, api, &[("LOG_DEBUG", 0), ("LOG_VERBOSE", 1), ("LOG_NOTICE", 2), ("LOG_WARNING", 3)]);
    let (version, number) = if lua.is_redis_8() { VERSION } else { VERSION_BELOW_LEVEL_5 };
    constants(lua, api, &[("REDIS_VERSION_NUM", number)]);
    lua.push_bytes(version.as_bytes());
    lua.set_field(api, "REDIS_VERSION");
}

fn constants(lua: Lua<'_>, table: i32, values: &[(&str, u32)]) {
    for &(name, value) in values {
        lua.push_number(value.into());
        lua.set_field(table, name);
    }
}

/// Raises an error table, like the one for a failed command.
pub(super) fn error(lua: Lua<'_>, text: &str) -> Raise {
    push_wrapped(lua, "err", format!("ERR {text}").as_bytes());
    Raise::Top
}

fn commands(lua: Lua<'_>) -> Result<RefMut<'_, Commands<'_>>, Raise> {
    Ok(lua.context().commands.as_ref().ok_or("a library cannot call commands while it is loaded")?.borrow_mut())
}

type Request<'a> = SmallVec<[&'a [u8]; 8]>;

/// Converts the Lua arguments of a request to strings.
fn stringify_request(lua: Lua<'_>) -> Result<(), Raise> {
    if lua.top() == 0 {
        return Err(error(lua, "Please specify at least one argument for this redis lib call"));
    }
    for at in 1..=lua.top() {
        let found = lua.type_of(at);
        if found == Type::Number {
            // Format the number here, because Lua's own conversion would keep only 14 digits.
            let number = lua.number_argument(at)?;
            let is_integer = number as i64 as f64 == number && number < i64::MAX as f64;
            if is_integer && (!lua.is_redis_8() || number.abs() <= INTEGER_ARGUMENT_MAX) {
                lua.push_bytes(itoa::Buffer::new().format(number as i64).as_bytes());
            } else if lua.is_redis_8() {
                lua.push_bytes(format_f64(number).as_bytes());
            } else {
                lua.push_bytes(format_f64_17_digits(number).as_bytes());
            }
            lua.replace(at);
        } else if found != Type::String {
            return Err(error(lua, "Lua redis lib command arguments must be strings or integers"));
        }
    }
    Ok(())
}

fn call(lua: Lua<'_>) -> Returned {
    stringify_request(lua)?;
    let reply = lua.pinning(-1, |pinned| {
        let mut args: Request<'_> = (1..=lua.top()).filter_map(|at| pinned.bytes(at)).collect();
        let spec = commands(lua)?.resolve(&mut args);
        let steps = commands(lua)?.steps(spec, &args);
        lua.charge(steps);
        Ok::<_, Raise>(commands(lua)?.call(spec, &args, &lua.context().claim).unwrap_or_else(|why| abort(why)))
    })?;
    lua.truncate(0);
    push_reply(lua, &mut &reply[..])?;
    let is_error = reply.starts_with(b"-");
    commands(lua)?.recycle(reply);
    if is_error && lua.is_redis_8() {
        lua.push_bool(true);
        lua.set_field(1, "ignore_error_stats_update");
    }
    if is_error { Err(Raise::Top) } else { Ok(1) }
}

fn acl_check_cmd(lua: Lua<'_>) -> Returned {
    stringify_request(lua)?;
    let args: Request<'_> = (1..=lua.top()).filter_map(|at| lua.bytes(at)).collect();
    let steps = commands(lua)?.steps(None, &args);
    lua.charge(steps);
    let is_allowed = commands(lua)?.is_allowed(&args);
    lua.return_bool(is_allowed.map_err(|text| error(lua, text))?)
}

fn sha1hex(lua: Lua<'_>) -> Returned {
    if lua.top() != 1 {
        return Err(error(lua, "wrong number of arguments"));
    }
    let text = lua.bytes(1).unwrap_or_default();
    lua.charge(100 + text.len());
    lua.return_bytes(&sha1_hex(text))
}

/// Returns the argument of `redis.error_reply` or `redis.status_reply`. Pushes an error if it is invalid.
fn reply_text(lua: Lua<'_>) -> Option<&[u8]> {
    if lua.top() == 1 && lua.type_of(1) == Type::String {
        return lua.bytes(1);
    }
    error(lua, "wrong number or type of arguments");
    None
}

fn error_reply(lua: Lua<'_>) -> Returned {
    if let Some(text) = reply_text(lua) {
        let text = lua.c_string(text.strip_prefix(b"-").unwrap_or(text));
        if lua.is_redis_8() {
            let (code, rest) = memchr::memchr(b' ', text).map_or((&b"ERR "[..], text), |at| text.split_at(at + 1));
            push_wrapped(lua, "err", &[code, without_line_breaks(rest, true)].concat());
            return Ok(1);
        }
        let code = if text.contains(&b' ') { "" } else { "ERR " };
        push_wrapped(lua, "err", [code.as_bytes(), text].concat().trim_ascii_end());
    }
    Ok(1)
}

fn status_reply(lua: Lua<'_>) -> Returned {
    if let Some(text) = reply_text(lua) {
        push_wrapped(lua, "ok", text);
    }
    Ok(1)
}

/// Returns the first argument as a number. From feature level 5 on, as in Redis, the fraction is truncated and a
/// non-number counts as 0.
fn option_number(lua: Lua<'_>) -> Option<f64> {
    let number = lua.number(1);
    if lua.is_redis_8() { Some(number.map_or(0.0, f64::trunc)) } else { number }
}

fn setresp(lua: Lua<'_>) -> Returned {
    commands(lua)?.protocol = match (lua.top(), option_number(lua)) {
        (1, Some(2.0)) => Protocol::Resp2,
        (1, Some(3.0)) => Protocol::Resp3,
        (1, _) => return Err(error(lua, "RESP version must be 2 or 3.")),
        _ => return Err(error(lua, "redis.setresp() requires one argument.")),
    };
    Ok(0)
}

/// `redis.set_repl` only validates its argument. Writes always reach all replicas.
fn set_repl(lua: Lua<'_>) -> Returned {
    match (lua.top(), option_number(lua)) {
        (1, Some(0.0..=3.0)) => Ok(0),
        (1, _) => Err(error(lua, "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")),
        _ => Err(error(lua, "redis.set_repl() requires one argument.")),
    }
}

fn log(lua: Lua<'_>) -> Returned {
    if lua.top() < 2 {
        return Err(error(lua, "redis.log() requires two arguments or more."));
    }
    let level = lua.number(1).ok_or_else(|| error(lua, "First argument must be a number (log level)."))?;
    let words = (2..=lua.top()).filter_map(|at| lua.bytes(at)).flat_map(|word| word.iter().chain(b" "));
    let line: Vec<u8> = words.copied().take(SCRIPT_LOG_LINE_MAX_BYTES).collect();
    lua.charge(LOG_STEPS + line.len() * 16);
    let line = line.trim_ascii_end().escape_ascii();
    match level as i64 {
        0 => tracing::trace!("script: {line}"),
        1 => tracing::debug!("script: {line}"),
        2 => tracing::info!("script: {line}"),
        3 => tracing::warn!("script: {line}"),
        _ if lua.is_redis_8() => return Err(error(lua, "Invalid log level.")),
        _ => return Err(error(lua, "Invalid debug level.")),
    }
    Ok(0)
}
