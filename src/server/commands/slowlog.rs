//! `SLOWLOG`, and `COMMANDLOG`, which adds the logs of large requests and large replies.

use super::call::{Call, DONE, Executed};
use crate::command::CommandError;
use crate::stats::command_log::CommandLog;
use crate::stats::waits::Wait;
use crate::types::number::parse_i64;

const ENTRIES_DEFAULT: i64 = 10;

pub(super) fn slowlog(call: &mut Call<'_>) -> Executed {
    let slowlog = &call.server.counters.slowlog;
    match call.subcommand().as_str() {
        "HELP" => call.help("SLOWLOG"),
        _ if call.args.len() > 3 => Err(call.wrong_subcommand()),
        "WAITS" => get(call, &slowlog.waits),
        subcommand => {
            if subcommand == "RESET" {
                slowlog.waits.reset();
            }
            execute(call, &slowlog.executions)
        }
    }
}

/// `COMMANDLOG subcommand … type`
pub(super) fn commandlog(call: &mut Call<'_>) -> Executed {
    let counters = &call.server.counters;
    match &call.args[call.args.len() - 1].to_ascii_lowercase()[..] {
        _ if call.is_word(1, "HELP") => call.help("COMMANDLOG"),
        b"slow" => execute(call, &counters.slowlog.executions),
        b"large-request" => execute(call, &counters.traffic.large_requests),
        b"large-reply" => execute(call, &counters.traffic.large_replies),
        _ => Err(CommandError::Static("ERR type should be one of the following: slow, large-request, large-reply")),
    }
}

fn execute(call: &mut Call<'_>, log: &CommandLog) -> Executed {
    match call.subcommand().as_str() {
        "GET" => get(call, log),
        "LEN" => call.integer(i64::try_from(log.count()).unwrap_or(i64::MAX)),
        "RESET" => {
            log.reset();
            call.ok()
        }
        _ => Err(call.wrong_subcommand()),
    }
}

fn get(call: &mut Call<'_>, log: &CommandLog) -> Executed {
    let count = match call.args.get(2) {
        None => ENTRIES_DEFAULT,
        Some(count) => parse_i64(count)
            .filter(|&count| count >= -1)
            .ok_or(CommandError::Static("ERR count should be greater than or equal to -1"))?,
    };
    // -1 means all entries.
    let entries = log.newest(usize::try_from(count).unwrap_or(usize::MAX));
    let mut reply = call.reply();
    reply.array(entries.len());
    for entry in entries {
        reply.array(6 + usize::from(entry.waited.is_some()));
        reply.integer(entry.id.cast_signed());
        reply.integer(entry.unix_seconds);
        reply.integer(entry.amount.cast_signed());
        reply.array(entry.args.len());
        for arg in &entry.args {
            reply.bulk(arg);
        }
        reply.bulk(entry.origin.address.as_bytes());
        reply.bulk(entry.origin.name.as_bytes());
        if let Some(waited) = entry.waited {
            reply.map(Wait::ALL.len());
            for wait in Wait::ALL {
                reply.bulk(wait.name().as_bytes());
                reply.integer(i64::try_from(waited[wait].as_micros()).unwrap_or(i64::MAX));
            }
        }
    }
    DONE
}
