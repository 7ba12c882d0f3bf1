//! Executes the batches that other nodes forward to this one.

use std::sync::Arc;

use super::wire::{self, answer, answer_with_work, read_request};
use crate::cluster::node::errors::{REPLIES_OVER_LIMIT, STILL_MIGRATING, UNKNOWN};
use crate::cluster::node::{ClusterNode, services};
use crate::level::Level;
use crate::raft::Confirmation;
use crate::shard::{Admission, CLIENT_LEFT, CommandBatch, Executed, Mailbox, Shard};
use crate::stats::import_hold::IMPORTING;
use crate::types::ShardId;

/// The largest batch of reads that may run directly on the task that reads the bus connection.
const QUICK_READS_MAX_BYTES: usize = 64 * 1024;

pub(super) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(
        services::FORWARD,
        node.frame_handler(|node, incoming| async move {
            let Some(shard) = node.shard(ShardId(incoming.group)) else {
                return Ok(answer(Executed::NotLeader(None)));
            };
            let (term, request) = wire::split_term(&incoming.payload);
            let confirmation = term.map(|term| Confirmation { node: incoming.node, term });
            let (mut batch, options) = read_request(request).map_err(|error| error.to_string())?;
            if !shard.is_leader() && node.heard_of(shard.id()).is_in_transit() {
                // A replica that is being moved may be empty, which not even a stale read may see.
                return Ok(answer(Executed::NotLeader(None)));
            }
            if let Some(refusal) = refusal(&shard, &batch) {
                return Ok(answer(Executed::Refused(refusal)));
            }
            if batch.lacks_source {
                return Ok(wire::answer_lacks_text());
            }
            if wire::has_texts(request) {
                shard.scripts.keep_sources(&batch);
            }
            let writes = !batch.is_read_only();
            let admitted = match batch.attempt.map(|attempt| attempt.admit(&shard, None)).transpose() {
                Ok(admitted) => admitted,
                Err(position) if shard.is_leader() => return Ok(wire::answer_outdated(position)),
                Err(_) => return Ok(answer(Executed::NotLeader(shard.leader()))),
            };
            let interrupted_response = interrupted_response(&batch);
            while writes && node.pauses.lasted_ms().is_some() && shard.is_leader() && batch.may_change_data() {
                if node.is_ending() || *incoming.has_ended.borrow() {
                    return Ok(answer(Executed::NotLeader(None)));
                }
                tokio::time::sleep(crate::limits::FORWARD_RETRY).await;
            }
            if writes && node.import_excludes(incoming.node) {
                return Ok(answer(Executed::Refused(IMPORTING)));
            }
            // Reads that may wait for a disk or take long must not delay the connection's other requests.
            let is_quick =
                || batch.is_short() && batch.bytes() <= QUICK_READS_MAX_BYTES && !shard.keyspaces.has_row_engines();
            let is_short = if writes { !shard.executes_alone(&batch) } else { is_quick() };
            let mailbox = Mailbox::of_connection(incoming.has_ended);
            mailbox.set_tracker(batch.tracker);
            mailbox.limit_replies(node.forwarding.replies_max_bytes());
            let must_flush = must_flush_messages(&shard, &batch);
            let publisher = batch.may_publish().then(|| (Arc::clone(&node), batch.is_told_to_publish()));
            let executing = async move {
                let executed = shard.execute_with(&mut batch, &mailbox, options, confirmation);
                let executed = shard.reads.unless_stuck(executed).await;
                let executed = match executed {
                    Some(Executed::Done(replies)) if replies.bytes.is_cut() => Executed::Refused(REPLIES_OVER_LIMIT),
                    // Only the sender can see the client, so it decides whether to try again.
                    Some(Executed::Refused(CLIENT_LEFT)) if !writes && Level::BOUNDED_WAITS.is_in_force() => {
                        return Ok(wire::answer_still_waiting());
                    }
                    Some(Executed::Refused(CLIENT_LEFT)) => Executed::NotLeader(None),
                    Some(executed) => executed,
                    None => self::interrupted_response(&batch),
                };
                drop(admitted);
                if let Some((node, must_confirm)) = publisher {
                    if must_confirm {
                        Box::pin(node.secure_messages()).await;
                    }
                    if must_flush {
                        Box::pin(node.flush_messages()).await;
                    }
                }
                let logged = mailbox.take_relayed();
                Ok(answer_with_work(executed, mailbox.take_work_ns(), &logged))
            };
            if is_short {
                executing.await
            } else {
                node.on_workers(executing).await.or_else(|_| Ok(answer(interrupted_response)))
            }
        }),
    );
}

/// Returns whether a batch's published messages must reach all nodes before its replies are sent. The client's next
/// message may be published by another shard's leader, and must not overtake them.
pub(crate) fn must_flush_messages(shard: &Shard, batch: &CommandBatch) -> bool {
    batch.may_publish() && !shard.slots.owned().is_all()
}

/// Returns the error with which to reject a forwarded batch, if any. The sender cannot make these checks: it knows only
/// its own memory usage, and its metadata may be stale.
pub(super) fn refusal(shard: &Shard, batch: &CommandBatch) -> Option<&'static str> {
    if shard.lacks_scope(batch) {
        return Some(STILL_MIGRATING);
    }
    Admission::of(shard).refusal_of_batch(batch).filter(|_| shard.is_leader())
}

/// Returns the response for a batch whose execution is interrupted, for example by a shutdown.
fn interrupted_response(batch: &CommandBatch) -> Executed {
    match batch.attempt {
        Some(attempt) => Executed::Lost(attempt.sent_at.index),
        None if batch.is_read_only() => Executed::NotLeader(None),
        // A node of 0.8.0 gives its writes no IDs until it has read its metadata.
        None => Executed::Refused(UNKNOWN),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;
    use crate::types::Db;

    #[test]
    fn a_write_that_was_cut_off_has_an_unknown_outcome() {
        let mut batch = CommandBatch::default();
        batch.push(find(b"GET").unwrap(), Db(0), &[b"GET", b"key"]);
        assert!(matches!(interrupted_response(&batch), Executed::NotLeader(None)), "reads are asked again");
        batch.push(find(b"INCR").unwrap(), Db(0), &[b"INCR", b"key"]);
        assert!(matches!(interrupted_response(&batch), Executed::Refused(UNKNOWN)));
    }
}
