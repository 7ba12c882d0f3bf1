//! What the leader decides by its state before it is in the log.
//!
//! A decision must have seen everything that is before it in the log. So only the proposer decides, when no entry is in flight
//! and one of this term has been applied here; what was decided is the next entry. The entry carries the term as a fence
//! ([`log_entry`](crate::shard::log_entry)): should another leader have come between, no replica executes it.
//!
//! There are three kinds, and each has its turn: [transactions on a condition](crate::shard::write::transactions), [commands across
//! engines](crate::shard::write::cross_engine), and records of the shard itself.

use super::proposer::Proposer;
use crate::raft::Role;
use crate::shard::log_entry::Encoder;
use crate::shard::queue::Task;
use crate::types::UnixMs;

/// Sequence number, time and seed of the entry.
pub(in crate::shard) type Header = (u64, UnixMs, u64);

impl Proposer {
    /// Decides what waits. Returns the payload of an entry with what is to be executed, if there is anything. To be called by
    /// the proposer, with no entry in flight.
    pub(super) fn decide(&self, header: Header) -> Option<Vec<u8>> {
        let leadership = *self.shard.leadership().borrow();
        if leadership.role == Role::Leader && self.shard.group().applied_term() != leadership.term {
            // Something of another term may still have to be applied.
            return None;
        }
        let term = (leadership.role == Role::Leader).then_some(leadership.term);
        let kinds = [Self::decide_conditional, Self::decide_cross_engine, Self::decide_task];
        (0..kinds.len()).find_map(|kind| kinds[(kind + self.turn) % kinds.len()](self, header, term))
    }

    /// Lets the shard's time go back to that of the header, from the time of the last entry. Keys whose time had come by then are
    /// removed: to reads they were gone. It waits until no slot is locked. To be called by the proposer, with no entry in flight.
    pub(super) fn decide_to_go_back(&self, header: Header) -> Option<Vec<u8>> {
        let shard = &*self.shard;
        let leadership = *shard.leadership().borrow();
        let may_write = leadership.role == Role::Leader && shard.group().applied_term() == leadership.term;
        if !may_write || shard.expiry_is_paused() || shard.locks.oldest_lock().is_some() {
            return None;
        }
        let from = shard.time.applied();
        tracing::warn!(
            shard = shard.id().0,
            ahead_ms = from.0 - header.1.0,
            "the last entry was written by a clock that was ahead; moving the shard's clock back"
        );
        let encode = |encoder: &mut Encoder<'_>| encoder.expire(UnixMs(from.0 + 1), u32::MAX);
        shard.queue.close_decided(header, leadership.term, encode, Default::default())
    }

    fn decide_task(&self, header: Header, term: Option<u64>) -> Option<Vec<u8>> {
        while let Some(Task { decide, done }) = self.shard.queue.take_task() {
            let Some(term) = term else {
                done(false);
                continue;
            };
            let store = self.shard.store.read();
            let encode = |encoder: &mut Encoder<'_>| decide(&store, header.1, encoder);
            let payload = self.shard.queue.close_decided(header, term, encode, (Vec::new(), vec![done]));
            if payload.is_some() {
                return payload;
            }
        }
        None
    }
}
