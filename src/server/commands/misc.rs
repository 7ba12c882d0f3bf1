//! TIME, LOLWUT, MODULE, PFSELFTEST and COMMAND.

use super::call::{Call, DONE, Executed};
use crate::clock;
use crate::command::CommandError;
use crate::command::renames::Renames;
use crate::resp::Reply;
use crate::server::dispatch::renames;
use crate::server::version::{KVORUM_VERSION, REDIS_VERSION};
use crate::types::EXTENSIONS;

pub(super) fn time(call: &mut Call<'_>) -> Executed {
    const MICROS_PER_SECOND: i64 = 1_000_000;
    let now = clock::time_of_day_us();
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk_display(now / MICROS_PER_SECOND);
    reply.bulk_display(now % MICROS_PER_SECOND);
    DONE
}

/// `LOLWUT [VERSION version]`: draws a raft on which two of three form a quorum.
pub(super) fn lolwut(call: &mut Call<'_>) -> Executed {
    const RAFT: &str = "  \\o/ \\o/  o\n __|___|__/|\\__\n~(_)(_)(_)(_)(_)~";
    if call.args.len() > 2 && call.is_word(1, "version") {
        call.integer_at(2)?;
    }
    call.text(&format!("{RAFT}\nkvorum {KVORUM_VERSION}, Redis ver. {REDIS_VERSION}\n"))
}

pub(super) fn module(call: &mut Call<'_>) -> Executed {
    match call.subcommand().as_str() {
        "HELP" => call.help("MODULE"),
        "LIST" => {
            list_modules(&mut call.reply());
            DONE
        }
        _ => Err(CommandError::Static("ERR kvorum does not support modules")),
    }
}

/// Returns the names and versions of the Redis modules whose commands kvorum implements.
pub(super) fn modules() -> Vec<(&'static str, i64)> {
    EXTENSIONS.iter().map(|entry| entry.identity.module).chain([("search", 80000)]).collect()
}

/// Writes the reply of MODULE LIST, which is also part of HELLO's reply.
pub(super) fn list_modules(reply: &mut Reply<'_>) {
    let modules = modules();
    reply.array(modules.len());
    for (name, version) in modules {
        reply.map(4);
        ["name", name, "ver"].iter().for_each(|text| reply.bulk(text.as_bytes()));
        reply.integer(version);
        ["path", "", "args"].iter().for_each(|text| reply.bulk(text.as_bytes()));
        reply.array(0);
    }
}

pub(super) fn pfselftest(call: &mut Call<'_>) -> Executed {
    match crate::types::hll::selftest() {
        Ok(()) => call.ok(),
        Err(finding) => Err(CommandError::Text(format!("ERR TESTFAILED {finding}"))),
    }
}

pub(super) fn command(call: &mut Call<'_>) -> Executed {
    let (args, mut reply) = (call.args, call.reply());
    crate::command::docs::command(renames::of_node().unwrap_or(&Renames::default()), args, &mut reply)?;
    DONE
}
