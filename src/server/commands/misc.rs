//! Small commands about the server.

use super::call::{Call, DONE, Executed};
use crate::clock;
use crate::command::CommandError;
use crate::command::renames::Renames;
use crate::server::dispatch::renames;
use crate::server::version::{KVORUM_VERSION, REDIS_VERSION};

/// `TIME`
pub(super) fn time(call: &mut Call<'_>) -> Executed {
    const MICROS_PER_SECOND: i64 = 1_000_000;
    let now = clock::now_micros();
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk_display(now / MICROS_PER_SECOND);
    reply.bulk_display(now % MICROS_PER_SECOND);
    DONE
}

/// `LOLWUT [VERSION version]`: two of three are a quorum.
pub(super) fn lolwut(call: &mut Call<'_>) -> Executed {
    const RAFT: &str = "  \\o/ \\o/  o\n __|___|__/|\\__\n~(_)(_)(_)(_)(_)~";
    if call.args.len() > 2 && call.is_word(1, "version") {
        call.integer_at(2)?;
    }
    call.text(&format!("{RAFT}\nkvorum {KVORUM_VERSION}, Redis ver. {REDIS_VERSION}\n"))
}

/// `MODULE subcommand …`
pub(super) fn module(call: &mut Call<'_>) -> Executed {
    match call.subcommand().as_str() {
        "HELP" => call.help("MODULE"),
        "LIST" => {
            call.reply().array(0);
            DONE
        }
        _ => Err(CommandError::Static("ERR kvorum does not support modules")),
    }
}

/// `PFSELFTEST`
pub(super) fn pfselftest(call: &mut Call<'_>) -> Executed {
    match crate::types::hll::selftest() {
        Ok(()) => call.ok(),
        Err(finding) => Err(CommandError::Text(format!("ERR TESTFAILED {finding}"))),
    }
}

/// `COMMAND …`
pub(super) fn command(call: &mut Call<'_>) -> Executed {
    let (args, mut reply) = (call.args, call.reply());
    crate::command::docs::command(renames::of_node().unwrap_or(&Renames::default()), args, &mut reply)?;
    DONE
}
