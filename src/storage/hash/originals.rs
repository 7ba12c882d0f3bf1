//! What a snapshot keeps of a slot that has changed before it was serialised.
//!
//! To add a key or to overwrite a record moves no other record. So the slot as it was is its first records, with the overwritten
//! ones put back, and a write need not wait for the whole slot to be serialised.

use super::blob::Blob;
use super::dense::prefetched;
use super::record::Payload;
use super::sharing::Counted;
use super::slot_table::SlotTable;

/// Keys of a slot from which a write serialises it. A table gets its pages well above, and is then frozen as it is.
const KEYS_MAX: usize = 4096;

/// A change that moves no other record of its slot.
#[derive(Clone, Copy)]
pub(super) enum InPlace {
    /// A key is added.
    Append,
    /// The record at a position is replaced.
    Overwrite(usize),
}

/// The differences between a slot and what it was.
pub(super) struct Originals {
    /// Number of keys that it had.
    len: usize,
    /// The overwritten records, by ascending position. None names a large value.
    records: Vec<(usize, Blob, Counted)>,
}

impl Originals {
    /// Of a slot that has not changed yet.
    pub(super) fn of(table: &SlotTable) -> Self {
        Self { len: table.table.len(), records: Vec::new() }
    }

    /// Whether [`note`](Self::note) can keep all that a change would destroy.
    pub(super) fn can_note(table: &SlotTable, change: InPlace) -> bool {
        let is_small = table.table.len() < KEYS_MAX && !table.table.entries().has_pages();
        match change {
            InPlace::Append => is_small,
            InPlace::Overwrite(position) => {
                is_small && !matches!(table.table.record(position).payload(), Payload::Large(_))
            }
        }
    }

    /// Keeps what a change is about to destroy, unless it is newer than the snapshot.
    pub(super) fn note(&mut self, table: &SlotTable, change: InPlace) {
        if let InPlace::Overwrite(position) = change
            && position < self.len
            && let Err(index) = self.records.binary_search_by_key(&position, |&(position, ..)| position)
        {
            let copy = Blob::concat(&[table.table.entries()[position].bytes()], 0);
            let counted = Counted::new(copy.taken_bytes() + size_of::<(usize, Blob, Counted)>());
            self.records.insert(index, (position, copy, counted));
        }
    }

    /// The records that the slot had, in order.
    pub(super) fn records<'a>(&'a self, table: &'a SlotTable) -> impl Iterator<Item = &'a Blob> {
        self.records.iter().for_each(|(_, blob, _)| blob.prefetch());
        let mut originals = self.records.iter().peekable();
        prefetched(table.table.entries()).take(self.len).enumerate().map(move |(position, current)| {
            originals.next_if(|original| original.0 == position).map_or(current, |original| &original.1)
        })
    }
}
