//! Pending entries, and the order in which `XREADGROUP … CLAIM` takes them.

use super::{ConsumerId, GroupId, IdRange, Owner, StreamView, VisitPending};
use crate::ordered::ColdSort;
use crate::storage::StorageResult;
use crate::types::{StreamId, UnixMs};

/// An entry that was delivered and not yet acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    pub holder: Holder,
    pub deliveries: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// A consumer, and the time of the last delivery.
    Consumer(ConsumerId, UnixMs),
    /// No owner: XNACK has released the entry.
    Nobody {
        /// A sequence number that orders a group's released entries. Replicas agree on the order, not the values.
        turn: u64,
    },
}

impl Pending {
    pub fn delivered(consumer: ConsumerId, at: UnixMs, deliveries: u64) -> Self {
        Self { holder: Holder::Consumer(consumer, at), deliveries }
    }

    pub fn consumer(&self) -> Option<ConsumerId> {
        match self.holder {
            Holder::Consumer(consumer, _) => Some(consumer),
            Holder::Nobody { .. } => None,
        }
    }

    /// Returns the time of the last delivery, or 0 if the entry was released.
    pub fn delivered_at(&self) -> UnixMs {
        match self.holder {
            Holder::Consumer(_, at) => at,
            Holder::Nobody { .. } => UnixMs(0),
        }
    }

    /// Returns the time since the last delivery, or `None` if the entry was released.
    pub(crate) fn idle_ms(&self, now: UnixMs) -> Option<i64> {
        self.consumer().map(|_| now.0.saturating_sub(self.delivered_at().0))
    }
}

/// A pending entry's sort key in claim order: first the entries that XNACK released, in release order (`turn`), then
/// the others by delivery time and ID. The row engines store these bytes. Numbers are big-endian.
///
/// ```text
/// released  := 0: u8 | turn: u64 | id
/// delivered := 1: u8 | delivered at: i64 with its sign bit flipped | id
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::storage) struct Rank(pub(in crate::storage) [u8; 25]);

impl Rank {
    fn new(queue: u8, order: u64, id: StreamId) -> Self {
        let mut bytes = [queue; 25];
        bytes[1..9].copy_from_slice(&order.to_be_bytes());
        bytes[9..].copy_from_slice(&id.to_bytes());
        Self(bytes)
    }

    pub(in crate::storage) fn of(id: StreamId, pending: &Pending) -> Self {
        match pending.holder {
            Holder::Nobody { turn } => Self::new(0, turn, id),
            Holder::Consumer(_, at) => Self::new(1, at.0.cast_unsigned() ^ (1 << 63), id),
        }
    }

    /// Returns the highest possible rank of a released entry and of a delivered one.
    pub(in crate::storage) fn ends() -> [Self; 2] {
        [0, 1].map(|queue| Self::new(queue, u64::MAX, StreamId::MAX))
    }

    /// Returns 0 for a released entry and 1 for a delivered one.
    pub(in crate::storage) fn queue(&self) -> usize {
        self.0[0].into()
    }

    pub(in crate::storage) fn id(&self) -> StreamId {
        StreamId::from_bytes(*self.0.last_chunk().expect("a rank is longer than an id"))
    }
}

/// Implements [`StreamView::pending_by_rank`] for a group without an index, by sorting all its pending entries.
pub(in crate::storage) fn visit_sorted(
    view: &dyn StreamView,
    group: GroupId,
    visit: &mut VisitPending<'_>,
) -> StorageResult<()> {
    let mut all = Vec::new();
    view.pending(Owner { group, consumer: None }, IdRange::ALL, &mut |id, pending| {
        all.push((Rank::of(id, pending), *pending));
        true
    })?;
    all.cold_sort_by_key(|(rank, _)| *rank);
    all.iter().all(|(rank, pending)| visit(rank.id(), pending));
    Ok(())
}
