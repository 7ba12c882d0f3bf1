//! `DEBUG` subcommands for testing slot migrations.

use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::command::CommandError;
use crate::server::commands::call::{Call, Executed, late_error, late_ok};
use crate::types::{SLOT_COUNT, ShardId, Slot, SlotSet};

const NO_CLUSTER: CommandError = CommandError::Static("ERR This instance has cluster support disabled");

/// `DEBUG RING first last shard`: assigns a range of slots to a shard in the ring.
pub(super) fn ring(call: &mut Call<'_>) -> Executed {
    let node = Arc::clone(call.server.cluster.as_ref().ok_or(NO_CLUSTER)?);
    let slot_at = |index| {
        let slot = u16::try_from(call.integer_at(index)?).ok().filter(|slot| *slot < SLOT_COUNT);
        slot.map(Slot).ok_or(CommandError::Static("ERR Invalid or out of range slot"))
    };
    let slots = SlotSet::range(slot_at(2)?, slot_at(3)?);
    let shard = u32::try_from(call.integer_at(4)?).or(Err(CommandError::Static("ERR no such shard")))?;
    let protocol = call.session.protocol;
    Ok(Some(Box::pin(async move {
        match node.want_slots(&slots, ShardId(shard)).await {
            Ok(()) => late_ok(),
            Err(problem) => late_error(protocol, &format!("ERR {problem}")),
        }
    })))
}

/// `DEBUG MIGRATIONS`: lists the slots that each local replica owns, is sending, is receiving or has left over.
pub(super) fn holdings(call: &mut Call<'_>) -> Executed {
    let node = call.server.cluster.as_ref().ok_or(NO_CLUSTER)?;
    let shards = node.shards.all();
    let mut text = String::new();
    for shard in shards {
        let (leads, holdings) = (u8::from(shard.leads()), shard.slots.holdings());
        let given: SlotSet = holdings.given().values().flat_map(|migration| migration.slots.iter()).collect();
        let arriving: SlotSet = holdings.arrivals().flat_map(|(_, migration, _)| migration.slots.iter()).collect();
        let (id, owned, leftover) = (shard.id().0, holdings.owned(), holdings.leftover());
        let _ = writeln!(
            text,
            "shard:{id} leads:{leads} owned:{owned} given:{given} arriving:{arriving} leftover:{leftover}"
        );
    }
    call.text(&text)
}

/// `DEBUG MIGRATIONS DIGEST 0|1`: sets whether the source shards led here compare digests at each hand-over.
pub(super) fn compare_digests(call: &mut Call<'_>) -> Executed {
    call.server.counters.migrations.compares_digests.store(call.integer_at(3)? != 0, Relaxed);
    call.ok()
}
