//! What a snapshot keeps of a slot that changes before it is serialised.
//!
//! A write changes at most two positions of a slot: a removal also moves the last key. So the slot as it was is the table with
//! the keys at those positions put back, and no write waits for a slot to be serialised.

use std::collections::BTreeMap;

use super::blob::Blob;
use super::dense::WALK_AHEAD;
use super::frozen::{FrozenValue, is_to_freeze};
use super::layout::{push_large_head, write_large};
use super::record::{Payload, Record};
use super::sharing::Counted;
use super::slot_table::{Large, SlotTable};
use crate::codec::push_sized;

/// A key as it was.
enum Original {
    /// Its bytes in a chunk.
    Written(Vec<u8>),
    Frozen(Blob, Box<FrozenValue>),
}

/// The differences between a slot and what it was, and how far it is serialised.
pub(super) struct Originals {
    /// Number of keys that it had.
    pub(super) len: usize,
    /// Number of those that were given out.
    pub(super) given: usize,
    /// By position. Every position from `given` on that the table has lost or changed is here.
    keys: BTreeMap<usize, (Original, Counted)>,
}

fn large_value<'t>(table: &'t SlotTable, blob: &Blob) -> Option<&'t Large> {
    match Record::of(blob).payload() {
        Payload::Large(index) => Some(table.large(index)),
        _ => None,
    }
}

/// Writes the key at a position, unless its value is so large that it is returned frozen.
#[inline]
fn write_key(out: &mut Vec<u8>, table: &SlotTable, position: usize) -> Option<(Blob, Box<FrozenValue>)> {
    let blob = &table.table.entries()[position];
    match large_value(table, blob) {
        None => push_sized(out, blob.bytes()),
        Some(value) if is_to_freeze(value) => return Some((blob.clone(), FrozenValue::of(value))),
        Some(value) => {
            push_large_head(out, blob);
            write_large(out, value);
        }
    }
    None
}

impl Originals {
    /// Of a slot that has not changed yet.
    pub(super) fn of(table: &SlotTable) -> Self {
        Self { len: table.table.len(), given: 0, keys: BTreeMap::new() }
    }

    /// Keeps the key at a position that is about to change, if the snapshot still needs it.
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

    /// Writes the next keys while `fits` accepts their number so far and the length of `out`. It ends before a key with a frozen
    /// value, and returns that. The table is `None` if the slot has lost all its keys.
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
        (self.given..self.given + WALK_AHEAD).for_each(prefetch);
        let mut count = 0;
        while self.given < self.len && fits(count, out.len()) {
            let position = self.given;
            prefetch(position + WALK_AHEAD);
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
