//! Lets a long trim leave its entries to the garbage sweep, so that its memory use does not grow with their number.
//!
//! The rows of these entries and their nodes lie before the stream's first entry and first node, where reads never
//! look. Code that scans all rows of a stream must skip [`RowStream::trimmed_rows`].

use super::edit::RowStreamEdit;
use super::format::{decode_node, entry_row, entry_rows, id_of, node_row, node_rows};
use super::view::RowStream;
use crate::storage::StorageResult;
use crate::storage::rows::format::{Garbage, RowRange, after_row};
use crate::storage::streams::{IdRange, NodeMark};
use crate::types::StreamId;

/// Once the overlay has this many rows, a trim leaves whole nodes to the sweep.
const OVERLAY_MAX_ROWS: usize = 1 << 16;

/// Returns the row ranges of the entries and of the nodes up to and including `end`, in that order.
pub(in crate::storage::rows) fn rows_up_to(version: u64, end: StreamId) -> [RowRange; 2] {
    let ids = IdRange { start: StreamId::MIN, end };
    [entry_rows(version, ids), node_rows(version, ids)]
}

impl RowStream<'_> {
    /// Returns the sorted ranges that may hold trimmed rows that have not been swept yet.
    pub(in crate::storage::rows) fn trimmed_rows(&self) -> StorageResult<[RowRange; 2]> {
        let [mut entries, mut nodes] = rows_up_to(self.version, StreamId::MAX);
        if self.state.head.len > 0 {
            let first = self.state.head.first;
            entries.end = entry_row(self.version, first);
            nodes.end = node_row(self.version, self.node_of(first)?.map_or(StreamId::MIN, |node| node.master));
        }
        Ok([entries, nodes])
    }

    /// Returns the node after the one whose master ID is `master`. `master` must not be that of the current tail.
    fn node_after(&self, master: StreamId) -> StorageResult<Option<NodeMark>> {
        let mut next = Some(self.state.tail).filter(|tail| tail.live > 0);
        let mut rows = node_rows(self.version, IdRange::ALL);
        rows.start = after_row(&node_row(self.version, master));
        self.reads.walk(&rows, &mut |row, value| {
            next = Some(decode_node(id_of(row)?, value)?);
            Ok(false)
        })?;
        Ok(next)
    }
}

impl RowStreamEdit<'_> {
    pub(super) fn leaves_trims_to_sweep(&self) -> bool {
        self.engine.overlay.len() >= OVERLAY_MAX_ROWS
    }

    /// Advances the start of the stream past its first node, without deleting any rows.
    pub(super) fn abandon_first_node(&mut self, node: &NodeMark) -> StorageResult<()> {
        if self.state.tail.live > 0 && self.state.tail.master == node.master {
            self.state.tail = NodeMark::default();
        }
        let (view, mut first) = (self.view(), StreamId::MIN);
        let next = view.node_after(node.master)?.map(|next| next.master);
        if let Some(master) = next {
            view.ids(IdRange::from(master), |id| {
                first = id;
                false
            })?;
        }
        drop(view);
        let head = &mut self.state.head;
        let start = self.abandoned.map_or(head.first, |ids| ids.start);
        let end = next.map_or(head.last, |master| master.previous().unwrap_or(StreamId::MIN));
        self.abandoned = Some(IdRange { start, end });
        (head.first, head.len, head.nodes) = (first, head.len - u64::from(node.live), head.nodes - 1);
        Ok(())
    }

    /// Marks the entries that `abandon_first_node` skipped as garbage. Must be called at the end of each trim.
    pub(super) fn note_abandoned(&mut self) {
        if let Some(IdRange { start, end }) = self.abandoned.take() {
            self.engine.note_garbage(Garbage::Trimmed(self.version, end), entry_row(self.version, start));
        }
    }

    /// Immediately deletes the trimmed rows of an empty stream whose IDs are about to be reused.
    pub(super) fn sweep_now(&mut self) -> StorageResult<()> {
        let [first, last] = [StreamId::MIN, StreamId::MAX].map(|id| Garbage::Trimmed(self.version, id).row());
        let garbage = RowRange { start: first, end: after_row(&last) };
        for (_, garbage) in self.engine.collect_rows(&garbage, usize::MAX, |row, _| Garbage::decode(row))? {
            self.engine.forget_garbage(&garbage);
        }
        // Delete by ID range, not by garbage row, because a fork does not see its engine's garbage rows.
        for rows in rows_up_to(self.version, StreamId::MAX) {
            self.engine.sweep_rows(rows, false, usize::MAX)?;
        }
        Ok(())
    }
}
