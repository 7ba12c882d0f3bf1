//! Work that the leader decides from its applied state before logging it.
//!
//! A decision must reflect every earlier log entry. So only the proposer decides, and only when no entry is in flight
//! and an entry of the current term has been applied. The result becomes the next entry, fenced with the term
//! ([`log_entry`](crate::shard::log_entry)). If another leader comes in between, no replica executes it.
//!
//! Three kinds of work take turns: [transactions with watched keys](crate::shard::write::transactions), [cross-engine
//! commands](crate::shard::write::cross_engine), and the shard's internal records.

use super::proposer::Proposer;
use crate::raft::Role;
use crate::shard::log_entry::Encoder;
use crate::shard::queue::Task;
use crate::types::UnixMs;

/// Sequence number, time and seed of the entry.
pub(in crate::shard) type Header = (u64, UnixMs, u64);

impl Proposer {
    /// Decides waiting work, and returns the payload of the resulting entry, if any. No entry may be in flight.
    pub(super) fn decide(&self, header: Header) -> Option<Vec<u8>> {
        let leadership = *self.shard.leadership().borrow();
        if leadership.role == Role::Leader && self.shard.group().applied_term() != leadership.term {
            // Decide nothing yet, because entries of an earlier term may still be unapplied.
            return None;
        }
        let term = (leadership.role == Role::Leader).then_some(leadership.term);
        let kinds = [Self::decide_conditional, Self::decide_cross_engine, Self::decide_task];
        (0..kinds.len()).find_map(|kind| kinds[(kind + self.turn) % kinds.len()](self, header, term))
    }

    /// Returns an entry that sets the shard's time back to that of `header`. It first removes the keys that had expired
    /// by the last entry's time, because reads have already seen them as gone. Returns `None` unless this replica leads
    /// and has applied an entry of its term, nothing is locked, and expiry is not paused. No entry may be in flight.
    pub(super) fn decide_time_reset(&self, header: Header) -> Option<Vec<u8>> {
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
