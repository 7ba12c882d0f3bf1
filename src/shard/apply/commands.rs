//! Decodes an entry's commands a few at a time, so that their keys can be prefetched.

use smallvec::SmallVec;

use crate::command::looked_up_arguments;
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::shard::log_entry::{Guard, Record, Records};
use crate::storage::hash::HashEngine;
use crate::storage::store::Store;
use crate::storage::{Address, LookUp, StorageResult};
use crate::types::Db;
use crate::types::rng::Rng;

/// The arguments for which each command gets room in advance.
const USUAL_ARGS: usize = 4;

#[derive(Clone, Copy, Default)]
struct Prefetched<'p> {
    db: Db,
    /// The start of the command's arguments in `Commands::args`.
    start: usize,
    end: usize,
    /// The address of the argument that is probably the key.
    at: Option<Address<'p>>,
    pop: Option<Pop>,
    /// The guard that precedes the command, until `next` returns it. This lets look-ahead continue across batches.
    guard: Option<Guard<'p>>,
}

/// A command that pops one member from a set or sorted set.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pop {
    Random,
    Lowest,
    Highest,
}

impl Pop {
    #[inline]
    fn of(args: &[&[u8]]) -> Option<Self> {
        let [name, _key] = args else { return None };
        let names = [("spop", Self::Random), ("zpopmin", Self::Lowest), ("zpopmax", Self::Highest)];
        names.into_iter().find(|(other, _)| other.as_bytes().eq_ignore_ascii_case(name)).map(|(_, pop)| pop)
    }
}

/// An iterator over records that prefetches the upcoming keys into the CPU cache.
pub(in crate::shard) struct Commands<'p> {
    records: Records<'p>,
    /// The concatenated arguments of the commands in `prefetched`.
    args: Vec<&'p [u8]>,
    prefetched: [Prefetched<'p>; LOOK_AHEAD_COMMANDS_MAX],
    /// The seed of the command before `prefetched[0]`. Each command's seed is the previous one plus one.
    seed: u64,
    decoded: usize,
    taken: usize,
    /// A non-command record that follows the commands in `prefetched`.
    other: Option<Record<'p>>,
}

impl<'p> Commands<'p> {
    pub(in crate::shard) fn new(records: Records<'p>, seed: u64) -> Self {
        let prefetched = [Prefetched::default(); LOOK_AHEAD_COMMANDS_MAX];
        Self { records, args: Vec::new(), prefetched, seed, decoded: 0, taken: 0, other: None }
    }

    /// Returns the next record. For a command, replaces the contents of `args` with its arguments.
    #[inline(always)]
    pub(in crate::shard) fn next(
        &mut self,
        store: &Store,
        args: &mut Vec<&'p [u8]>,
    ) -> StorageResult<Option<Record<'p>>> {
        if self.taken == self.decoded {
            if self.other.is_some() {
                return Ok(self.other.take());
            }
            self.decode(store)?;
            if self.decoded == 0 {
                return Ok(self.other.take());
            }
        }
        if let Some(guard) = self.prefetched[self.taken].guard.take() {
            return Ok(Some(Record::Guard(guard)));
        }
        Ok(self.next_decoded(args).map(|db| Record::Command { db }))
    }

    /// Like `next`, but returns `None` unless the next record is a command that is already decoded.
    #[inline(always)]
    pub(super) fn next_decoded(&mut self, args: &mut Vec<&'p [u8]>) -> Option<Db> {
        let next = self.prefetched[..self.decoded].get(self.taken).filter(|next| next.guard.is_none())?;
        self.taken += 1;
        args.clear();
        args.extend_from_slice(&self.args[next.start..next.end]);
        Some(next.db)
    }

    /// Returns the next record, unless it is a command or a command's guard.
    pub(super) fn next_internal(&mut self, store: &Store) -> StorageResult<Option<Record<'p>>> {
        if self.taken == self.decoded && self.other.is_none() {
            self.decode(store)?;
        }
        Ok(if self.taken == self.decoded { self.other.take() } else { None })
    }

    /// Returns the address of the probable key of the last command returned.
    #[inline]
    pub(super) fn known(&self) -> Option<&Address<'p>> {
        self.prefetched.get(self.taken.wrapping_sub(1))?.at.as_ref()
    }

    fn decode(&mut self, store: &Store) -> StorageResult<()> {
        self.args.clear();
        self.args.reserve(self.records.remaining_bytes().min(USUAL_ARGS * LOOK_AHEAD_COMMANDS_MAX));
        self.seed = self.seed.wrapping_add(self.decoded as u64);
        (self.decoded, self.taken) = (0, 0);
        let mut look_ups: SmallVec<[LookUp<'_>; LOOK_AHEAD_COMMANDS_MAX]> = SmallVec::new();
        let (mut guard, mut has_pops) = (None, false);
        while self.decoded < LOOK_AHEAD_COMMANDS_MAX {
            if !self.records.is_at_command() {
                match self.records.other()? {
                    Some(Record::Guard(next)) if next.writes > 0 => guard = Some(next),
                    other => {
                        self.other = other;
                        break;
                    }
                }
                continue;
            }
            let start = self.args.len();
            let db = self.records.command(&mut self.args)?;
            let args = &self.args[start..];
            let (key, member) = looked_up_arguments(args.first().copied().unwrap_or_default());
            let at = args.get(key).map(|&key| {
                let at = Address::after(look_ups.last().map(|last| &last.at), db, key);
                look_ups.push(LookUp { at, member: args.get(member).copied() });
                at
            });
            let pop = Pop::of(args);
            has_pops |= pop.is_some();
            self.prefetched[self.decoded] =
                Prefetched { db, start, end: self.args.len(), at, pop, guard: guard.take() };
            self.decoded += 1;
        }
        if look_ups.len() > 1 {
            store.prefetch(&look_ups);
        }
        if has_pops {
            self.prefetch_pops(store.hash_engine());
        }
        Ok(())
    }

    /// Prefetches the members that each run of identical pops will remove.
    fn prefetch_pops(&self, engine: &HashEngine) {
        let effect = |it: &Prefetched<'p>| (it.pop, it.db, it.at.map(|at| at.key));
        let mut seed = self.seed;
        for run in self.prefetched[..self.decoded].chunk_by(|one, next| effect(one) == effect(next)) {
            if let Prefetched { at: Some(at), pop: Some(pop), .. } = run[0] {
                if pop == Pop::Random {
                    engine.prefetch_random_pops(at, (1..=run.len() as u64).map(|n| Rng::new(seed.wrapping_add(n))));
                } else {
                    engine.prefetch_ranked_pops(at, run.len(), pop == Pop::Highest);
                }
            }
            seed = seed.wrapping_add(run.len() as u64);
        }
    }
}
