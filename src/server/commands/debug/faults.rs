//! `DEBUG` subcommands for fault injection: clock errors, fail points and deliberate bugs.

use std::time::Duration;

use rustix::process::Signal;

use crate::clock;
use crate::command::CommandError;
use crate::command::error::SYNTAX;
use crate::fail_point;
use crate::raft;
use crate::server::commands::call::{Call, Executed};
use crate::stats::planted::Bug;

/// Simulates a clock fault.
///
/// - `DEBUG CLOCK OFFSET ms`: the wall clock is off by `ms` from now on.
/// - `DEBUG CLOCK SLEPT ms`: the machine has just been suspended for `ms`.
/// - `DEBUG CLOCK HELD ms`: the machine was paused for `ms` without noticing, as a virtual machine can be.
pub(super) fn clock(call: &mut Call<'_>) -> Executed {
    let ms = call.integer_at(3)?;
    if call.is_word(2, "OFFSET") {
        tracing::warn!(offset_ms = ms, "DEBUG CLOCK: applying an offset to the wall clock");
        clock::set_offset_ms(ms);
    } else if call.is_word(2, "HELD") {
        tracing::warn!(ms, "DEBUG CLOCK: simulating a machine pause");
        clock::pretend_hold(ms);
    } else if call.is_word(2, "SLEPT") {
        let ms = u64::try_from(ms).map_err(|_| CommandError::Static("ERR sleep time must not be negative"))?;
        tracing::warn!(ms, "DEBUG CLOCK: simulating a machine suspend");
        raft::clock::pretend_sleep(Duration::from_millis(ms));
    } else {
        return Err(SYNTAX);
    }
    call.ok()
}

/// `DEBUG FAIL point KILL|STOP|OFF`: see [`fail_point`].
pub(super) fn fail(call: &mut Call<'_>) -> Executed {
    let actions = [("KILL", Some(Signal::KILL)), ("STOP", Some(Signal::STOP)), ("OFF", None)];
    let (_, signal) = actions.into_iter().find(|(word, _)| call.is_word(3, word)).ok_or(SYNTAX)?;
    if !fail_point::arm(&String::from_utf8_lossy(call.args[2]), signal) {
        return Err(CommandError::Static("ERR no such fail point"));
    }
    call.ok()
}

/// `DEBUG HOLD-READ OF name|STATUS|OFF`: see [`fail_point::hold_read`].
pub(super) fn hold_read(call: &mut Call<'_>) -> Executed {
    match call.args.len() {
        4 if call.is_word(2, "OF") => fail_point::hold_read(Some(call.args[3])),
        3 if call.is_word(2, "OFF") => fail_point::hold_read(None),
        3 if call.is_word(2, "STATUS") => {
            call.reply().integer(i64::from(fail_point::holds_read()));
            return Ok(None);
        }
        _ => return Err(SYNTAX),
    }
    call.ok()
}

/// `DEBUG PANIC`: simulates a handler that panics in the middle of its reply. Unlike in Redis, the process survives.
pub(super) fn panic(call: &mut Call<'_>) -> Executed {
    call.reply().array(2);
    panic!("panic requested by DEBUG PANIC");
}

/// `DEBUG PLANT bug [key]`: injects a bug into this node until it restarts. Needs a build with debug assertions.
///
/// A panic tied to a key is recorded in the log entries that this node proposes, so it also happens on every replica
/// and in every replay.
pub(super) fn plant(call: &mut Call<'_>) -> Executed {
    if !cfg!(debug_assertions) {
        return Err(CommandError::Static("ERR DEBUG PLANT needs a build with debug assertions"));
    }
    let (bug, key) = (Bug::named(call.args[2]).ok_or(SYNTAX)?, call.args.get(3).copied());
    if key.is_none() && matches!(bug, Bug::Panic | Bug::PanicHalfWay | Bug::PanicExpiry) {
        return Err(SYNTAX);
    }
    tracing::error!(?bug, "DEBUG PLANT: injected a bug into this node");
    call.server.counters.planted.plant(bug);
    call.server.router().shards().for_each(|shard| shard.plant(bug, key));
    call.ok()
}
