//! The rank index, which lists a group's pending entries in the order in which they are claimed. It has two queues:
//! entries released by XNACK, then entries with a consumer. A *rank* is an entry's sort key.

use super::edit::RowStreamEdit;
use super::format::{GroupRow, rank_of, rank_row, rank_rows};
use super::view::RowStream;
use crate::storage::StorageResult;
use crate::storage::streams::pending::Rank;
use crate::storage::streams::{GroupId, IdRange, Owner, StreamView};
use crate::types::StreamId;

/// Returns the number of index rows in each queue.
fn queue_lengths(GroupRow { head, omitted, .. }: &GroupRow) -> [u64; 2] {
    [head.released - omitted[0], head.pending - head.released - omitted[1]]
}

impl RowStream<'_> {
    /// Visits a queue that has `left` rows and starts at the rank `front`. Returns false if `visit` stopped the scan.
    fn walk_queue(
        &self,
        group: GroupId,
        (front, mut left): (Rank, u64),
        visit: &mut dyn FnMut(Rank) -> StorageResult<bool>,
    ) -> StorageResult<bool> {
        let mut goes_on = true;
        if left > 0 {
            // Stop after the last rank, to avoid scanning any tombstones that follow it.
            self.reads.walk(&rank_rows(self.version, group, front), &mut |row, _| {
                left -= 1;
                goes_on = visit(rank_of(row)?)?;
                Ok(goes_on && left > 0)
            })?;
        }
        Ok(goes_on)
    }

    fn has_rank(&self, group: GroupId, rank: Rank) -> StorageResult<bool> {
        Ok(self.reads.get_with(&rank_row(self.version, group, rank), |_| Ok(()))?.is_some())
    }

    /// Visits a group's rank index. Returns false if the group has none.
    pub(super) fn walk_ranks(
        &self,
        group: GroupId,
        visit: &mut dyn FnMut(Rank) -> StorageResult<bool>,
    ) -> StorageResult<bool> {
        let row = self.group_row(group)?;
        let Some(fronts) = row.fronts else { return Ok(false) };
        for queue in fronts.into_iter().zip(queue_lengths(&row)) {
            if !self.walk_queue(group, queue, visit)? {
                break;
            }
        }
        Ok(true)
    }
}

impl RowStreamEdit<'_> {
    /// Builds a group's rank index, unless it has one.
    pub(super) fn build_ranks(&mut self, group: GroupId) -> StorageResult<()> {
        let row = self.group_mut(group)?;
        if row.fronts.is_some() {
            return Ok(());
        }
        row.fronts = Some(Rank::ends());
        let mut ranks = Vec::new();
        self.pending(Owner { group, consumer: None }, IdRange::ALL, &mut |id, pending| {
            ranks.push(Rank::of(id, pending));
            true
        })?;
        ranks.into_iter().try_for_each(|rank| self.move_rank(group, None, Some(rank)))
    }

    /// Removes an entry from the index, although it stays pending.
    pub(super) fn drop_rank(&mut self, group: GroupId, id: StreamId) -> StorageResult<()> {
        let Some(pending) = self.pending_entry(group, id)? else { return Ok(()) };
        if self.group_mut(group)?.fronts.is_some() {
            let rank = Rank::of(id, &pending);
            self.move_rank(group, Some(rank), None)?;
            self.group_mut(group)?.omitted[rank.queue()] += 1;
        }
        Ok(())
    }

    /// Moves a pending entry from its old rank to its new one, if the group has an index.
    pub(super) fn move_rank(&mut self, group: GroupId, old: Option<Rank>, new: Option<Rank>) -> StorageResult<()> {
        let omitted = self.group_mut(group)?.omitted;
        if let Some(old) = old
            && omitted[old.queue()] > 0
            && !self.view().has_rank(group, old)?
        {
            self.group_mut(group)?.omitted[old.queue()] -= 1;
        }
        let Some(fronts) = &mut self.group_mut(group)?.fronts else { return Ok(()) };
        let was_front = old.is_some_and(|old| fronts[old.queue()] == old);
        if let Some(new) = new {
            fronts[new.queue()] = fronts[new.queue()].min(new);
        }
        if was_front {
            self.changed.stale_fronts.insert(group);
        }
        if let Some(old) = old {
            self.engine.overlay.remove(rank_row(self.version, group, old));
        }
        if let Some(new) = new {
            self.engine.overlay.put(rank_row(self.version, group, new), Vec::new());
        }
        Ok(())
    }

    /// Recomputes the first rank of both queues of a group.
    pub(super) fn find_fronts(&mut self, group: GroupId) -> StorageResult<()> {
        let row = *self.group_mut(group)?;
        let Some(bounds) = row.fronts else { return Ok(()) };
        let mut fronts = Rank::ends();
        for (queue, front) in bounds.into_iter().zip(queue_lengths(&row)).zip(&mut fronts) {
            self.view().walk_queue(group, queue, &mut |rank| {
                *front = rank;
                Ok(false)
            })?;
        }
        self.group_mut(group)?.fronts = Some(fronts);
        Ok(())
    }
}
