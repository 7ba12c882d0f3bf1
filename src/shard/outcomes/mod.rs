//! The outcome table lets a node that lost the reply to a write find out whether the write was executed.
//!
//! Each attempt is logged with an ID: a random *lane* and a sequence number. Replicas keep each lane's last outcome. A
//! node reuses a lane only when it no longer needs the previous outcome, so the table grows with the number of
//! concurrent requests, not with their rate. See `docs/internals/failover.md`.
//!
//! # Invariants
//! - An attempt is logged only in the term that it names, and never after a leader has reported its `Fate`.
//! - So [`Fate::NotExecuted`] is final, without relying on clocks.
//! - The table never affects what an entry does, so it is not included in snapshots.

mod attempt;
mod fencing;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use hashbrown::HashMap;
use parking_lot::Mutex;

use crate::clock;
use crate::limits::{KEPT_REPLIES_MAX_BYTES, OUTCOME_RETENTION, OUTCOME_TABLES_MAX_BYTES};
use crate::pubsub::Channels;
use crate::resp::ReplyBuffer;
use crate::shard::CallOff;
use crate::shard::log_entry::RequestId;
use crate::stats::Counters;
use crate::types::LogIndex;
pub(crate) use attempt::{Attempt, Fate, Position, Resolution};

/// Replies up to this size are kept even when the tables are full.
const SHORT_REPLIES_BYTES: usize = 256;
/// The number of sweeps per [`OUTCOME_RETENTION`]. A lane that is idle for more sweeps than this is dropped.
const SWEEPS: u8 = 6;

#[derive(Default)]
struct Lane {
    /// The sequence number of the last executed attempt.
    executed: u64,
    /// That attempt's replies followed by its channels, and the end offset of each reply; `None` if they were not kept.
    replies: Option<(Vec<u8>, Vec<u32>)>,
    has_published: bool,
    /// Attempts with a sequence number up to this one may not begin.
    fenced: u64,
    /// The forwarded attempt that this replica is executing.
    running: Option<(u64, Option<Arc<CallOff>>)>,
    /// Whether the sender has queried the running attempt, and so is no longer waiting for it.
    is_cancelled: bool,
    /// The log index of the last outcome, or the applied index at the last call to `fence` if that is higher.
    index: LogIndex,
    idle_sweeps: u8,
}

impl Lane {
    fn reply_bytes(&self) -> usize {
        self.replies.as_ref().map_or(0, |(bytes, ends)| bytes.capacity() + ends.capacity() * size_of::<u32>())
    }
}

struct Table {
    lanes: HashMap<u64, Lane>,
    /// The table has no gaps for entries after this index.
    complete_after: LogIndex,
    swept_at: Instant,
}

pub(super) struct Outcomes {
    table: Mutex<Table>,
    counters: Arc<Counters>,
}

impl Outcomes {
    pub(super) fn new(counters: Arc<Counters>) -> Self {
        let table = Table { lanes: HashMap::new(), complete_after: LogIndex(0), swept_at: clock::instant() };
        Self { table: Mutex::new(table), counters }
    }

    fn lane<'t>(&self, table: &'t mut Table, id: RequestId) -> &'t mut Lane {
        let lane = table.lanes.entry(id.lane).or_insert_with(|| {
            self.counters.outcomes.table_bytes.fetch_add(size_of::<Lane>(), Relaxed);
            Lane::default()
        });
        lane.idle_sweeps = 0;
        lane
    }

    fn uncount(&self, lane: &Lane) {
        self.counters.outcomes.table_bytes.fetch_sub(size_of::<Lane>() + lane.reply_bytes(), Relaxed);
    }

    /// Records that entry `index` executed an attempt. `replies` is the reply buffer and the end offset of each reply
    /// to keep. `unsent` is `None` if this replica published the attempt's messages itself.
    pub(super) fn record(
        &self,
        (id, index): (RequestId, LogIndex),
        replies: Option<(&ReplyBuffer, &[usize])>,
        unsent: Option<&Channels>,
    ) {
        let (mut table, total) = (self.table.lock(), &self.counters.outcomes.table_bytes);
        let lane = self.lane(&mut table, id);
        if id.sequence < lane.executed {
            return;
        }
        (lane.executed, lane.index, lane.has_published) = (id.sequence, index, unsent.is_none());
        let channels = unsent.map_or(&[][..], |channels| &channels.0);
        let before = lane.reply_bytes();
        lane.replies = replies.filter(|(buffer, _)| !buffer.is_cut()).and_then(|(buffer, ends)| {
            let length = ends.last().copied().unwrap_or(0);
            let needed = length + channels.len() + ends.len() * size_of::<u32>();
            let fits = || {
                length + channels.len() <= KEPT_REPLIES_MAX_BYTES
                    && total.load(Relaxed) - before + needed <= OUTCOME_TABLES_MAX_BYTES
            };
            if needed > SHORT_REPLIES_BYTES && !fits() {
                return None;
            }
            let reused = lane.replies.take().filter(|_| before <= needed.max(SHORT_REPLIES_BYTES));
            let (mut bytes, mut kept_ends) = reused.unwrap_or_default();
            bytes.clear();
            bytes.reserve_exact(length + channels.len());
            buffer.chunks().for_each(|chunk| bytes.extend_from_slice(&chunk[..chunk.len().min(length - bytes.len())]));
            bytes.extend_from_slice(channels);
            kept_ends.clear();
            kept_ends.reserve_exact(ends.len());
            kept_ends.extend(ends.iter().map(|&end| end as u32));
            Some((bytes, kept_ends))
        });
        if lane.reply_bytes() != before {
            total.fetch_add(lane.reply_bytes().wrapping_sub(before), Relaxed);
        }
    }

    /// Records that outcomes up to entry `index` may be missing.
    pub(super) fn note_gap(&self, index: LogIndex) {
        let mut table = self.table.lock();
        table.complete_after = table.complete_after.max(index);
    }

    /// Starts an attempt. Returns false if it was already started or fenced, or if the table has a gap after
    /// `sent_after`: its fence may have been dropped with its lane.
    fn begin(&self, id: RequestId, sent_after: LogIndex, call_off: Option<Arc<CallOff>>) -> bool {
        let mut table = self.table.lock();
        let is_recent = sent_after >= table.complete_after;
        let lane = self.lane(&mut table, id);
        let may_begin = is_recent && id.sequence > lane.fenced;
        if may_begin {
            (lane.fenced, lane.running, lane.is_cancelled) = (id.sequence, Some((id.sequence, call_off)), false);
        }
        may_begin
    }

    fn end(&self, id: RequestId) {
        self.lane(&mut self.table.lock(), id).running.take_if(|(sequence, _)| *sequence == id.sequence);
    }

    /// Prevents an attempt from starting, and cancels its wait if it is blocked. Returns false while it is running.
    fn fence(&self, id: RequestId, applied: LogIndex) -> bool {
        let mut table = self.table.lock();
        let lane = self.lane(&mut table, id);
        (lane.fenced, lane.index) = (lane.fenced.max(id.sequence), lane.index.max(applied));
        let running = lane.running.as_ref().filter(|(sequence, _)| *sequence == id.sequence);
        if let Some((_, Some(call_off))) = running {
            call_off.call_off();
        }
        lane.is_cancelled |= running.is_some();
        running.is_none()
    }

    /// Returns whether a running attempt was cancelled and must not be submitted.
    pub(super) fn is_cancelled(&self, attempt: Attempt) -> bool {
        attempt.is_forwarded && self.table.lock().lanes.get(&attempt.id.lane).is_some_and(|lane| lane.is_cancelled)
    }

    fn fate(&self, id: RequestId, sent_after: LogIndex) -> Fate {
        let table = self.table.lock();
        match table.lanes.get(&id.lane).filter(|lane| lane.executed >= id.sequence) {
            None if sent_after >= table.complete_after => Fate::NotExecuted,
            // The table must have no gap after this outcome: a blocked client that found nothing may have been served
            // by a later entry.
            Some(lane @ Lane { replies: Some((bytes, ends)), .. })
                if lane.executed == id.sequence && lane.index >= table.complete_after =>
            {
                let starts = [&0].into_iter().chain(ends);
                let replies = starts.zip(ends).map(|(&start, &end)| bytes[start as usize..end as usize].to_vec());
                let channels = || Channels(bytes[ends.last().map_or(0, |&end| end as usize)..].to_vec());
                Fate::Executed { replies: replies.collect(), unsent: (!lane.has_published).then(channels) }
            }
            _ => Fate::Unknown,
        }
    }

    /// Drops the lanes that have been idle for [`OUTCOME_RETENTION`].
    pub(super) fn sweep(&self, now: Instant) {
        let Table { lanes, complete_after, swept_at } = &mut *self.table.lock();
        if now < *swept_at + OUTCOME_RETENTION / u32::from(SWEEPS) {
            return;
        }
        *swept_at = now;
        lanes.values_mut().for_each(|lane| lane.idle_sweeps += u8::from(lane.running.is_none()));
        for (_, lane) in lanes.extract_if(|_, lane| lane.idle_sweeps > SWEEPS) {
            *complete_after = lane.index.max(*complete_after);
            self.uncount(&lane);
        }
        lanes.shrink_to(2 * lanes.len());
    }
}

impl Drop for Outcomes {
    fn drop(&mut self) {
        self.table.lock().lanes.values().for_each(|lane| self.uncount(lane));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(lane: u64, sequence: u64) -> RequestId {
        RequestId { lane, sequence }
    }

    fn record(outcomes: &Outcomes, id: RequestId, index: u64, reply: &[u8]) {
        let mut buffer = ReplyBuffer::default();
        buffer.push([reply, b"+a read behind the last write\r\n"].concat());
        outcomes.record((id, LogIndex(index)), Some((&buffer, &[reply.len()])), None);
    }

    fn executed(reply: &[u8]) -> Fate {
        Fate::Executed { replies: vec![reply.to_vec()], unsent: None }
    }

    fn let_retention_pass(outcomes: &Outcomes) {
        (1..=u32::from(SWEEPS) + 1).for_each(|n| outcomes.sweep(clock::instant() + OUTCOME_RETENTION * n));
    }

    #[test]
    fn absence_proves_nothing_about_entries_that_the_table_lacks() {
        let outcomes = Outcomes::new(Arc::default());
        outcomes.note_gap(LogIndex(5));
        assert_eq!(outcomes.fate(id(1, 1), LogIndex(4)), Fate::Unknown);
        assert_eq!(outcomes.fate(id(1, 1), LogIndex(5)), Fate::NotExecuted);
        record(&outcomes, id(1, 2), 7, b":2\r\n");
        record(&outcomes, id(1, 1), 8, b":1\r\n");
        assert_eq!(outcomes.fate(id(1, 1), LogIndex(5)), Fate::Unknown);
        assert_eq!(outcomes.fate(id(1, 2), LogIndex(5)), executed(b":2\r\n"));
        assert_eq!(outcomes.fate(id(1, 3), LogIndex(5)), Fate::NotExecuted);
        let_retention_pass(&outcomes);
        assert_eq!(outcomes.fate(id(1, 2), LogIndex(5)), Fate::Unknown);
    }

    #[test]
    fn a_fence_ends_a_wait_and_outlasts_its_lane() {
        let (outcomes, call_off) = (Outcomes::new(Arc::default()), Arc::<CallOff>::default());
        assert!(outcomes.begin(id(1, 1), LogIndex(3), Some(Arc::clone(&call_off))));
        assert!(!outcomes.fence(id(1, 1), LogIndex(3)) && call_off.is_off());
        outcomes.end(id(1, 1));
        assert!(outcomes.fence(id(1, 1), LogIndex(3)) && outcomes.fence(id(1, 2), LogIndex(4)));
        assert!(!outcomes.begin(id(1, 2), LogIndex(3), None));
        let_retention_pass(&outcomes);
        assert!(!outcomes.begin(id(1, 2), LogIndex(3), None));
        assert!(outcomes.begin(id(1, 3), LogIndex(4), None));
    }

    #[test]
    fn memory_is_bounded_and_short_replies_are_always_kept() {
        const CLIENTS: usize = 10_000;
        let outcomes = Outcomes::new(Arc::default());
        let bytes = || outcomes.counters.outcomes.table_bytes.load(Relaxed);
        record(&outcomes, id(0, 1), 1, &vec![0; KEPT_REPLIES_MAX_BYTES + 1]);
        assert_eq!(outcomes.fate(id(0, 1), LogIndex(0)), Fate::Unknown);
        (1..=CLIENTS as u64).for_each(|lane| record(&outcomes, id(lane, 1), 2, &[0; 10_000]));
        assert!(bytes().abs_diff(OUTCOME_TABLES_MAX_BYTES) < CLIENTS * size_of::<Lane>());
        assert_eq!(outcomes.fate(id(CLIENTS as u64, 1), LogIndex(0)), Fate::Unknown);
        record(&outcomes, id(0, 2), 3, b"+OK\r\n");
        assert_eq!(outcomes.fate(id(0, 2), LogIndex(0)), executed(b"+OK\r\n"));
        let_retention_pass(&outcomes);
        assert_eq!(bytes(), 0);
    }
}
