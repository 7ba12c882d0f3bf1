//! Prefetching for a batch of lookups.
//!
//! A lookup makes four dependent memory reads: the slot's table, its index, its entries, and the record. In a large
//! store each is a cache miss. So each stage prefetches one of these levels for all keys, and reads only what the
//! previous stage prefetched. The stages are repeated in a large value's own table for a field or member. Pops name no
//! member, but the members that they will remove can be predicted from a sorted set's order or from the commands'
//! random seeds.

use smallvec::SmallVec;

use super::HashEngine;
use super::cpu;
use super::dense::{DenseTable, hash_of};
use super::record::Payload;
use super::slot_table::{Large, SlotTable};
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::storage::{Address, LookUp};
use crate::types::UnixMs;
use crate::types::rng::Rng;

type Batch<T> = SmallVec<[T; LOOK_AHEAD_COMMANDS_MAX]>;

#[derive(Clone, Copy)]
struct Probe<'a> {
    table: &'a DenseTable,
    hash: u64,
    /// The record's likely position, once the index has been read.
    position: Option<usize>,
}

/// Prefetches what the first [`LOOK_AHEAD_COMMANDS_MAX`] lookups will read.
pub(super) fn read(engine: &HashEngine, look_ups: &[LookUp<'_>]) {
    let mut keys: Batch<Probe<'_>> = Batch::new();
    // Consecutive lookups of the same key share one probe.
    let mut runs: Batch<(&SlotTable, &[LookUp<'_>])> = Batch::new();
    let is_same_key = |one: &LookUp<'_>, next: &LookUp<'_>| {
        (one.at.slot, one.at.db) == (next.at.slot, next.at.db) && one.at.key == next.at.key
    };
    for run in look_ups[..look_ups.len().min(LOOK_AHEAD_COMMANDS_MAX)].chunk_by(is_same_key) {
        let at = run[0].at;
        if let Some(slot) = engine.database(at.db).and_then(|database| database.slot(at.slot)) {
            cpu::prefetch(slot);
            keys.push(Probe { table: &slot.table, hash: at.hash, position: None });
            runs.push((slot, run));
        }
    }
    records(&mut keys);
    let mut members: Batch<Probe<'_>> = Batch::new();
    for (&(slot, run), key) in runs.iter().zip(&keys) {
        // If the slot has no large values, skip reading the record, which would stall on the cache miss.
        if !slot.large_values().is_empty()
            && run.iter().any(|look_up| look_up.member.is_some())
            && let Some(position) = key.position
            && let Payload::Large(index) = slot.table.record(position).payload()
            && let Some(table) = slot.large(index).members()
        {
            cpu::prefetch(table);
            for member in run.iter().filter_map(|look_up| look_up.member) {
                members.push(Probe { table, hash: hash_of(member), position: None });
            }
        }
    }
    records(&mut members);
}

/// Prefetches each probe's record and stores its likely position.
fn records(probes: &mut [Probe<'_>]) {
    for probe in &*probes {
        probe.table.prefetch_positions(probe.hash);
    }
    for Probe { table, hash, position } in &mut *probes {
        *position = table.candidate(*hash);
        match *position {
            Some(position) => table.entries().prefetch(position),
            None => table.entries().prefetch_end(),
        }
    }
    for probe in &*probes {
        if let Some(position) = probe.position {
            probe.table.entries()[position].prefetch();
        }
    }
}

impl HashEngine {
    /// Prefetches for consecutive random pops from a large set. `generators` yields each pop's random number generator.
    pub(crate) fn prefetch_random_pops(&self, at: Address<'_>, generators: impl Iterator<Item = Rng>) {
        if let Some(Large::Set(set)) = self.large_value(at)
            && set.records().has_pages()
        {
            let draws = generators.zip((1..=set.len() as u64).rev()).take(LOOK_AHEAD_COMMANDS_MAX);
            let positions: Batch<usize> = draws.map(|(mut rng, len)| rng.below(len) as usize).collect();
            set.table().prefetch_removals(&positions);
        }
    }

    /// Prefetches for `count` pops from the low end of a large sorted set, or from the high end if `reverse`.
    pub(crate) fn prefetch_ranked_pops(&self, at: Address<'_>, count: usize, reverse: bool) {
        if let Some(Large::Zset(zset)) = self.large_value(at) {
            zset.prefetch_removals(if reverse { zset.len().saturating_sub(count)..zset.len() } else { 0..count });
        }
    }

    fn large_value(&self, at: Address<'_>) -> Option<&Large> {
        let found = self.live(at, UnixMs(i64::MIN))?;
        let Payload::Large(index) = found.record.payload() else { return None };
        Some(found.table.large(index))
    }
}

impl Large {
    /// Returns the table of fields or members, if the value has one.
    fn members(&self) -> Option<&DenseTable> {
        match self {
            Self::Hash(hash) => Some(hash.table()),
            Self::Set(set) => Some(set.table()),
            Self::Zset(zset) => Some(zset.table()),
            Self::String(_) | Self::List(_) | Self::Stream(_) | Self::Extension(_) => None,
        }
    }
}
