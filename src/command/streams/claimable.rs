//! The pending entries that `XREADGROUP` with `CLAIM` takes.
//!
//! An entry that is gone from the stream stays pending, but leaves the group's index when a write meets it, so that it is passed
//! over once. Replicas may differ in what their indexes omit; what is claimed does not depend on it.

use crate::storage::StorageResult;
use crate::storage::streams::{GroupId, IdRange, Owner, Pending, StreamEdit, StreamView};
use crate::types::{StreamId, UnixMs};

/// Pending entries that are idle for long enough.
#[derive(Default)]
pub(super) struct Idle {
    /// In the order of claiming, each with its idle time and its number of deliveries.
    pub(super) found: Vec<(StreamId, i64, u64)>,
    /// Those passed over whose ids cannot be added again.
    pub(super) gone: Vec<StreamId>,
}

/// A released entry is idle since 1970.
fn idle_time_ms(pending: &Pending, now: UnixMs) -> i64 {
    now.0.saturating_sub(pending.delivered_at().0).max(0)
}

/// Finds up to `limit` entries to claim.
pub(super) fn claimable(
    stream: &dyn StreamView,
    group: GroupId,
    min_idle_ms: i64,
    now: UnixMs,
    limit: usize,
) -> StorageResult<Idle> {
    let (mut idle, mut is_there, last) = (Idle::default(), Ok(true), stream.head().last);
    stream.pending_by_rank(group, &mut |id, pending| {
        let idle_ms = idle_time_ms(pending, now);
        if idle_ms < min_idle_ms {
            return false;
        }
        is_there = stream.contains(id);
        match is_there {
            Ok(true) => idle.found.push((id, idle_ms, pending.deliveries)),
            Ok(false) if id <= last => idle.gone.push(id),
            _ => {}
        }
        is_there.is_ok() && idle.found.len() < limit
    })?;
    is_there.map(|_| idle)
}

/// Whether [`claimable`] would meet an entry, be it there or gone. This may differ between replicas.
pub(super) fn has_idle(stream: &dyn StreamView, group: GroupId, min_idle_ms: i64, now: UnixMs) -> StorageResult<bool> {
    let (mut found, last) = (false, stream.head().last);
    stream.pending_by_rank(group, &mut |id, pending| {
        let is_idle = idle_time_ms(pending, now) >= min_idle_ms;
        found = is_idle && id <= last;
        is_idle && !found
    })?;
    Ok(found)
}

/// Takes entries that are gone out of a group's index.
pub(super) fn forget_gone(stream: &mut dyn StreamEdit, group: GroupId, gone: &[StreamId]) -> StorageResult<()> {
    gone.iter().try_for_each(|&id| stream.unindex_pending(group, id))
}

/// Returns the pending entries after `last` to the indexes. When the last id goes back there, their ids can be added again.
pub(super) fn recall_after(stream: &mut dyn StreamEdit, last: StreamId) -> StorageResult<()> {
    let Some(start) = last.next().filter(|_| last < stream.head().last) else { return Ok(()) };
    let mut groups = Vec::new();
    stream.groups(&mut |_, group, _| {
        groups.push(group);
        true
    })?;
    for group in groups {
        let mut later = Vec::new();
        stream.pending(Owner { group, consumer: None }, IdRange::from(start), &mut |id, pending| {
            later.push((id, *pending));
            true
        })?;
        later.into_iter().try_for_each(|(id, pending)| stream.put_pending(group, id, pending))?;
    }
    Ok(())
}
