//! Encodes the labels with which replicas record the outcomes of an entry's requests. See `log_entry/labels.rs`.

use super::command_batch::Op;
use super::proposal::Proposal;
use super::submitted::Submitted;
use crate::codec::push_varint;
use crate::limits::KEPT_REPLIES_MAX_BYTES;
use crate::pubsub::Channels;
use crate::shard::log_entry::{Label, Records, Subject};
use crate::shard::outcomes::Position;

const TYPICAL_LABEL_BYTES: usize = 40;

impl Proposal {
    /// Encodes the labels for an entry proposed at position `now`. Returns `None` if a request was sent for another
    /// term, because its node may have been told that it will never be executed.
    pub(in crate::shard) fn labels(&mut self, now: Position) -> Option<Vec<u8>> {
        let mut labels = Vec::with_capacity(self.batches.len() * TYPICAL_LABEL_BYTES);
        let mut add = |submitted: &mut Submitted, subject: Subject<'_>| {
            let Some(attempt) = &mut submitted.attempt else { return Some(()) };
            Label { id: attempt.id, protocol: submitted.protocol, subject }.encode(&mut labels);
            // Advance `sent_at`: a blocked client may have waited so long that the outcome table no longer covers it.
            (std::mem::replace(&mut attempt.sent_at, now).term == now.term).then_some(())
        };
        let (mut ops, mut local, mut before, mut shape) = (&self.ops[..], &self.local[..], 0, Vec::new());
        for batch in &mut self.batches {
            let (own, reads);
            ((own, ops), (reads, local)) = (ops.split_at(batch.ops), local.split_at(batch.read_bytes));
            let (mut unlogged, mut args, mut writes) = (Records::over(reads), Vec::new(), 0);
            shape.clear();
            for op in Op::up_to_last_write(own).0 {
                match *op {
                    Op::Write { .. } => {
                        shape.push(Label::WRITE);
                        writes += 1;
                    }
                    Op::Read { .. } => {
                        shape.push(Label::READ);
                        unlogged
                            .next(&mut args)
                            .expect("a batch holds the records that were encoded or checked for it");
                    }
                    Op::Transaction { commands } => push_varint(&mut shape, Label::TRANSACTION + u64::from(commands)),
                }
            }
            let logged_bytes = reads.len() - unlogged.remaining_bytes();
            let reads = if logged_bytes <= KEPT_REPLIES_MAX_BYTES { &reads[..logged_bytes] } else { &[] };
            add(batch, Subject::Batch { before, shape: &shape, reads })?;
            before += writes;
        }
        for (position, offer) in self.offers.iter_mut().enumerate() {
            add(&mut offer.submitted, Subject::Waiter(position))?;
        }
        let mut channels = Channels::default();
        self.messages.iter().for_each(|step| channels.push(step.spec.is_sharded_message(), &step.args[1]));
        for (batch, replies) in &mut self.answers {
            let is_kept = replies.bytes.len() <= KEPT_REPLIES_MAX_BYTES && !replies.bytes.is_cut();
            // A batch without a reply was returned unexecuted, so it has no effects to label.
            if !replies.ends.is_empty() {
                let reply = if is_kept { replies.bytes.to_vec() } else { Vec::new() };
                add(batch, Subject::Effects { reply: &reply, channels: &channels.0 })?;
            }
        }
        Some(labels)
    }
}
