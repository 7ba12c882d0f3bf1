//! Finds the pending entries that `XREADGROUP … CLAIM` claims, using the group's *claim index*, which lists pending
//! entries in claim order: first those released by XNACK, then the others by delivery time.
//!
//! An entry that was deleted from the stream stays pending. The first XREADGROUP that skips it removes it from the
//! claim index. An ID above the stream's last ID stays indexed, because XADD could add it again. Replicas may differ in
//! which deleted entries their indexes omit. This does not affect which entries are claimed.

use crate::storage::StorageResult;
use crate::storage::streams::{GroupId, IdRange, Owner, Pending, StreamEdit, StreamView};
use crate::types::{StreamId, UnixMs};

/// Pending entries that have reached the minimum idle time.
#[derive(Default)]
pub(super) struct Idle {
    /// `(id, idle time in ms, delivery count)`, in claim order.
    pub(super) found: Vec<(StreamId, i64, u64)>,
    /// Deleted entries that were skipped, and whose IDs cannot be added to the stream again.
    pub(super) gone: Vec<StreamId>,
}

/// Returns an entry's idle time. An entry released by XNACK counts as idle since the Unix epoch.
fn idle_time_ms(pending: &Pending, now: UnixMs) -> i64 {
    now.0.saturating_sub(pending.delivered_at().0).max(0)
}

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

/// Returns whether the claim index has an idle entry, even a deleted one, whose ID is at most the stream's last ID. The
/// result may differ between replicas.
pub(super) fn has_idle(stream: &dyn StreamView, group: GroupId, min_idle_ms: i64, now: UnixMs) -> StorageResult<bool> {
    let (mut found, last) = (false, stream.head().last);
    stream.pending_by_rank(group, &mut |id, pending| {
        let is_idle = idle_time_ms(pending, now) >= min_idle_ms;
        found = is_idle && id <= last;
        is_idle && !found
    })?;
    Ok(found)
}

pub(super) fn unindex_deleted(stream: &mut dyn StreamEdit, group: GroupId, gone: &[StreamId]) -> StorageResult<()> {
    gone.iter().try_for_each(|&id| stream.unindex_pending(group, id))
}

/// Puts the pending entries with IDs above `last` back into the claim indexes. Needed when the stream's last ID is
/// lowered to `last`, because entries with those IDs can then be added again.
pub(super) fn reindex_pending_after(stream: &mut dyn StreamEdit, last: StreamId) -> StorageResult<()> {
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
