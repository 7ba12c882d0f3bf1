//! The original keys that a snapshot saves when a slot changes before it has been serialized.
//!
//! A write to a key affects one position of the slot's table, and a removal also the last one. The slot's original
//! state is the current table with the saved keys put back, so no write waits for a slot to be serialized.

use std::collections::BTreeMap;

use super::blob::Blob;
use super::dense::PREFETCH_DISTANCE;
use super::frozen::{FrozenValue, should_freeze};
use super::layout::{push_large_head, write_large};
use super::record::{Payload, Record};
use super::sharing::Counted;
use super::slot_table::{Large, SlotTable};
use crate::codec::push_sized;

/// A key as of the start of the snapshot.
enum Original {
    /// The key, already serialized.
    Written(Vec<u8>),
    Frozen(Blob, Box<FrozenValue>),
}

/// How a slot differs from its state at the start of the snapshot, and how much of it has been serialized.
pub(super) struct Originals {
    /// The slot's original number of keys.
    pub(super) len: usize,
    /// Number of keys serialized so far.
    pub(super) given: usize,
    /// Saved keys by position. Includes every position from `given` on that was changed or removed.
    keys: BTreeMap<usize, (Original, Counted)>,
}

fn large_value<'t>(table: &'t SlotTable, blob: &Blob) -> Option<&'t Large> {
    match Record::of(blob).payload() {
        Payload::Large(index) => Some(table.large(index)),
        _ => None,
    }
}

/// Serializes the key at `position`. If its value should be frozen, instead returns the record and the frozen value.
#[inline]
fn write_key(out: &mut Vec<u8>, table: &SlotTable, position: usize) -> Option<(Blob, Box<FrozenValue>)> {
    let blob = &table.table.entries()[position];
    match large_value(table, blob) {
        None => push_sized(out, blob.bytes()),
        Some(value) if should_freeze(value) => return Some((blob.clone(), FrozenValue::of(value))),
        Some(value) => {
            push_large_head(out, blob);
            write_large(out, value);
        }
    }
    None
}

impl Originals {
    /// Starts tracking a slot that has not changed yet.
    pub(super) fn of(table: &SlotTable) -> Self {
        Self { len: table.table.len(), given: 0, keys: BTreeMap::new() }
    }

    /// Saves the key at `position` before it changes, if the snapshot still needs it.
    pub(super) fn note(&mut self, table: &SlotTable, position: usize) {
        if !(self.given..self.len).contains(&position) {
            return;
        }
        self.keys.entry(position).or_insert_with(|| {
            let (mut written, place_bytes) = (Vec::new(), size_of::<(usize, Original, Counted)>());
            let frozen = write_key(&mut written, table, position);
            written.shrink_to_fit();
            let counted = Counted::new(written.len() + place_bytes);
            (frozen.map_or(Original::Written(written), |(blob, value)| Original::Frozen(blob, value)), counted)
        });
    }

    /// Writes the next keys while `fits` accepts the count so far and the length of `out`, and returns the count. Stops
    /// at a key with a frozen value, which is returned instead of written. `table` is `None` if the slot is now empty.
    pub(super) fn take(
        &mut self,
        table: Option<&SlotTable>,
        out: &mut Vec<u8>,
        fits: impl Fn(usize, usize) -> bool,
    ) -> (usize, Option<(Blob, Box<FrozenValue>)>) {
        let prefetch = |position: usize| {
            if let Some(entries) = table.map(|it| it.table.entries()).filter(|it| position < it.len()) {
                entries[position].prefetch();
            }
        };
        (self.given..self.given + PREFETCH_DISTANCE).for_each(prefetch);
        let mut count = 0;
        while self.given < self.len && fits(count, out.len()) {
            let position = self.given;
            prefetch(position + PREFETCH_DISTANCE);
            self.given += 1;
            let frozen = match self.keys.first_entry().filter(|first| *first.key() == position).map(|it| it.remove().0)
            {
                None => write_key(out, table.expect("an unchanged key is in its table"), position),
                Some(Original::Frozen(blob, value)) => Some((blob, value)),
                Some(Original::Written(bytes)) => {
                    out.extend_from_slice(&bytes);
                    None
                }
            };
            if frozen.is_some() {
                return (count, frozen);
            }
            count += 1;
        }
        (count, None)
    }
}
