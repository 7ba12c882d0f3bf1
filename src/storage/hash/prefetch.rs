//! Prefetches for a batch of lookups.
//!
//! A lookup in a large store reads four places in memory, each of which tells where the next is:
//! the slot's table, its index, its entries, the record. None is in the CPU caches, and
//! one lookup after the other waits for memory four times. So each stage prefetches one of these places for all
//! keys, and reads only what the stage before it prefetched. A field or member of a large value takes the
//! same stages again, in the value's own table. So do pops, which name no member: the members that they will take follow from
//! the order of a sorted set, or from the seeds of their commands.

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

/// A lookup in progress.
#[derive(Clone, Copy)]
struct Probe<'a> {
    table: &'a DenseTable,
    hash: u64,
    /// The likely position of the record, once the index has arrived.
    position: Option<usize>,
}

/// Prefetches what the first [`LOOK_AHEAD_COMMANDS_MAX`] lookups will read.
pub(super) fn read(engine: &HashEngine, look_ups: &[LookUp<'_>]) {
    let mut keys: Batch<Probe<'_>> = Batch::new();
    // Each run of lookups of one key has one probe.
    let mut runs: Batch<(&SlotTable, &[LookUp<'_>])> = Batch::new();
    let is_same_key = |one: &LookUp<'_>, next: &LookUp<'_>| {
        (one.at.slot, one.at.db) == (next.at.slot, next.at.db) && one.at.key == next.at.key
    };
    for run in look_ups[..look_ups.len().min(LOOK_AHEAD_COMMANDS_MAX)].chunk_by(is_same_key) {
        let at = run[0].at;
        if let Some(slot) = engine.database(at.db).and_then(|database| database.slot(at.slot)) {
            cpu::prefetch(slot);
            keys.push(Probe { table: &slot.table, hash: hash_of(at.key), position: None });
            runs.push((slot, run));
        }
    }
    records(&mut keys);
    let mut members: Batch<Probe<'_>> = Batch::new();
    for (&(slot, run), key) in runs.iter().zip(&keys) {
        // In a slot without large values, nothing waits for the record.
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

/// Prefetches the record of each probe, and notes its likely position.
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
    /// Prefetches what consecutive pops from a large set will read, each of which draws with its own generator.
    pub fn prefetch_random_pops(&self, at: Address<'_>, generators: impl Iterator<Item = Rng>) {
        if let Some(Large::Set(set)) = self.large_value(at)
            && set.records().has_pages()
        {
            let draws = generators.zip((1..=set.len() as u64).rev()).take(LOOK_AHEAD_COMMANDS_MAX);
            let positions: Batch<usize> = draws.map(|(mut rng, len)| rng.below(len) as usize).collect();
            set.table().prefetch_removals(&positions);
        }
    }

    /// The same for so many pops from the low end of a large sorted set or, when `reverse`, from its high end.
    pub fn prefetch_ranked_pops(&self, at: Address<'_>, count: usize, reverse: bool) {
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
    /// The table of fields or members, where the value has one.
    fn members(&self) -> Option<&DenseTable> {
        match self {
            Self::Hash(hash) => Some(hash.table()),
            Self::Set(set) => Some(set.table()),
            Self::Zset(zset) => Some(zset.table()),
            Self::String(_) | Self::List(_) | Self::Stream(_) | Self::Extension(_) => None,
        }
    }
}
