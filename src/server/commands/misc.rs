//! Small commands about the server.

use super::call::{Call, DONE, Executed};
use super::client;
use crate::clock;
use crate::command::CommandError;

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

/// `ROLE`: a master without replicas in Redis's sense, whose offset is the applied log index.
pub(super) fn role(call: &mut Call<'_>) -> Executed {
    let offset = call.server.applied_total();
    let mut reply = call.reply();
    reply.array(3);
    reply.bulk(b"master");
    reply.integer(i64::try_from(offset).unwrap_or(i64::MAX));
    reply.array(0);
    DONE
}

/// `WAIT numreplicas timeout`: the connection's writes are on a majority by now, so that certainly this many other
/// nodes have them.
pub(super) fn wait(call: &mut Call<'_>) -> Executed {
    call.integer_at(1)?;
    client::timeout_ms(call.args[2])?;
    let state = call.server.cluster.as_ref().and_then(|cluster| cluster.state());
    let replicas = state.iter().flat_map(|state| state.shards.values()).map(|shard| shard.replicas.len());
    call.integer(replicas.min().unwrap_or(1) as i64 / 2)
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
    crate::command::docs::command(args, &mut reply)?;
    DONE
}
