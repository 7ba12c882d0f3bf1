//! Serves pops that find nothing as reads, without a log entry.

use crate::clock::{self, Tick};
use crate::command::streams::is_empty_poll;
use crate::command::{Access, CommandOutcome, Group, keys_of};
use crate::resp::Protocol;
use crate::shard::apply::guard::serves_keys;
use crate::shard::log_entry::{Record, Records};
use crate::shard::queue::command_batch::Op;
use crate::shard::write::cross_engine::ScratchRun;
use crate::shard::{CommandBatch, Mailbox, Shard};
use crate::stats::counters::Tally;
use crate::storage::store::Store;
use crate::storage::{Address, EncodingSettings};
use crate::types::UnixMs;

/// Replies to a batch that consists only of pops that find nothing. Returns `None` if the batch must be logged.
pub(super) fn answer(shard: &Shard, batch: &CommandBatch, mailbox: &Mailbox, protocol: Protocol) -> Option<()> {
    if !batch.only_polls() || !finds_nothing(shard, batch) {
        return None;
    }
    // Run the handlers on an empty store, to validate the arguments and build the replies.
    let (mut nothing, now) = (Store::scratch(&EncodingSettings::DEFAULT), clock::now());
    let (mut replies, mut ends, mut tally) = (mailbox.take_buffer(), Vec::new(), Tally::default());
    let mut outcome = CommandOutcome::Done;
    for request in batch.requests() {
        let (step, begun) = (request.steps.first()?, Tick::now());
        outcome = if step.spec.group == Group::Stream {
            replies.reply(protocol).null_array();
            CommandOutcome::Nothing
        } else {
            ScratchRun::new(shard, &mut nothing, now)
                .run_steps(0, &request.steps, false, replies.reply(protocol))
                .ok()?
                .1
        };
        let (args, nanos) = (step.borrowed(), Tick::now().nanos_since(begun));
        shard.counters.load.observe_unlogged(step.spec, &args, nanos, || true);
        tally.note(&shard.counters, (step.spec, &args), nanos, &outcome, || mailbox.origin());
        ends.push(replies.len());
    }
    tally.flush(&shard.counters);
    mailbox.put_ends(mailbox.turn(), ends);
    mailbox.deliver(mailbox.turn(), replies, outcome).into_iter().for_each(std::task::Waker::wake);
    Some(())
}

/// Returns whether a linearizable read shows that the pops have nothing to do, not even removing an expired key.
fn finds_nothing(shard: &Shard, batch: &CommandBatch) -> bool {
    let Some(store) = shard.store.try_read().filter(|_| shard.leads()) else { return false };
    let (mut records, mut args) = (Records::over(&batch.log), Vec::new());
    batch.ops.iter().all(|op| {
        let (Op::Write { spec }, Ok(Some(Record::Command { db }))) = (op, records.next(&mut args)) else {
            return false;
        };
        if !serves_keys(&store, spec, &args, false) {
            return false;
        }
        if spec.group == Group::Stream {
            return is_empty_poll(&shard.read_context(&store, &shard.shared(), db, clock::now()), &args);
        }
        let is_absent = |key| {
            matches!(store.engine(db, key).meta(Address::new(db, key).touching(false), UnixMs(i64::MIN)), Ok(None))
        };
        keys_of(spec, &args)
            .is_ok_and(|keys| keys.iter().all(|&(at, access)| access == Access::Insert || is_absent(args[at])))
    })
}
