//! Prefetches for a batch of look-ups.
//!
//! A look-up in a large store reads four places in memory, each of which tells where the next is:
//! the slot's table, its index, its entries, the record. None is in the processor's caches, and
//! one look-up after the other waits for memory four times. So each stage prefetches one of these places for all
//! keys, and reads only what the stage before it prefetched. A field or member of a large value takes the
//! same stages again, in the value's own table.

use super::HashEngine;
use super::cpu;
use super::dense::{DenseTable, hash_of};
use super::record::Payload;
use super::slot_table::{Large, SlotTable};
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::storage::LookUp;

type Of<T> = [Option<T>; LOOK_AHEAD_COMMANDS_MAX];

/// Prefetches what the first [`LOOK_AHEAD_COMMANDS_MAX`] look-ups will read.
pub(super) fn read(engine: &HashEngine, look_ups: &[LookUp<'_>]) {
    let mut slots: Of<&SlotTable> = [None; LOOK_AHEAD_COMMANDS_MAX];
    let mut tables: Of<(&DenseTable, u64)> = [None; LOOK_AHEAD_COMMANDS_MAX];
    for ((look_up, slot), table) in look_ups.iter().zip(&mut slots).zip(&mut tables) {
        let at = look_up.at;
        *slot = engine.database(at.db).and_then(|database| database.slot(at.slot));
        if let Some(slot) = *slot {
            cpu::prefetch(slot);
            *table = Some((&slot.table, hash_of(at.key)));
        }
    }
    let positions = records(&tables);
    let mut any = false;
    for (((look_up, slot), position), table) in look_ups.iter().zip(slots).zip(positions).zip(&mut tables) {
        *table = None;
        // In a slot without large values, nothing waits for the record.
        if let (Some(member), Some(slot), Some(position)) = (look_up.member, slot, position)
            && !slot.large_values().is_empty()
            && let Payload::Large(index) = slot.table.record(position).payload()
            && let Some(members) = slot.large(index).members()
        {
            cpu::prefetch(members);
            *table = Some((members, hash_of(member)));
            any = true;
        }
    }
    if any {
        records(&tables);
    }
}

/// Prefetches the record with a hash in each table. Answers their likely positions.
fn records(tables: &Of<(&DenseTable, u64)>) -> Of<usize> {
    for (table, hash) in tables.iter().flatten() {
        table.prefetch_positions(*hash);
    }
    let mut positions = [None; LOOK_AHEAD_COMMANDS_MAX];
    for (table, position) in tables.iter().zip(&mut positions) {
        let Some((table, hash)) = table else { continue };
        *position = table.candidate(*hash);
        match *position {
            Some(position) => table.entries().prefetch(position),
            None => table.entries().prefetch_end(),
        }
    }
    for (table, position) in tables.iter().zip(positions) {
        if let (Some((table, _)), Some(position)) = (table, position) {
            table.entries()[position].prefetch();
        }
    }
    positions
}

impl Large {
    /// The table of fields or members, where the value has one.
    fn members(&self) -> Option<&DenseTable> {
        match self {
            Self::Hash(hash) => Some(hash.table()),
            Self::Set(set) => Some(set.table()),
            Self::Zset(zset) => Some(zset.table()),
            Self::String(_) | Self::List(_) | Self::Stream(_) => None,
        }
    }
}
