//! The commands of an entry, decoded a few ahead.

use smallvec::SmallVec;

use crate::command::looked_up_arguments;
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::shard::log_entry::{Guard, Record, Records};
use crate::storage::hash::HashEngine;
use crate::storage::store::Store;
use crate::storage::{Address, LookUp, StorageResult};
use crate::types::rng::Rng;
use crate::types::{Db, Slot};

/// A command decoded ahead.
#[derive(Clone, Copy, Default)]
struct Prefetched<'p> {
    db: Db,
    /// Where its arguments end.
    end: usize,
    /// Its likely key, with the slot of that.
    first: Option<(&'p [u8], Slot)>,
    pop: Option<Pop>,
    /// The guard before it, until that is taken. Reading ahead goes on across batches.
    guard: Option<Guard<'p>>,
}

/// A command that takes one member from a set or a sorted set, without naming it.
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

/// Decodes records, and has the store read the memory of the next keys ahead.
pub(in crate::shard) struct Commands<'p> {
    records: Records<'p>,
    /// Arguments of the commands decoded ahead, one after the other.
    args: Vec<&'p [u8]>,
    prefetched: [Prefetched<'p>; LOOK_AHEAD_COMMANDS_MAX],
    /// The seed of the command before them. That of each command is one more.
    seed: u64,
    decoded: usize,
    taken: usize,
    /// A record of another kind that comes after them.
    other: Option<Record<'p>>,
}

impl<'p> Commands<'p> {
    pub(in crate::shard) fn new(records: Records<'p>, seed: u64) -> Self {
        let prefetched = [Prefetched::default(); LOOK_AHEAD_COMMANDS_MAX];
        Self { records, args: Vec::new(), prefetched, seed, decoded: 0, taken: 0, other: None }
    }

    /// The next record; a command's arguments replace the contents of `args`.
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
        let start = if self.taken == 0 { 0 } else { self.prefetched[self.taken - 1].end };
        let Prefetched { db, end, .. } = self.prefetched[self.taken];
        self.taken += 1;
        args.clear();
        args.extend_from_slice(&self.args[start..end]);
        Ok(Some(Record::Command { db }))
    }

    /// The next record, unless it is a command or the guard of one.
    pub(super) fn next_internal(&mut self, store: &Store) -> StorageResult<Option<Record<'p>>> {
        if self.taken == self.decoded && self.other.is_none() {
            self.decode(store)?;
        }
        Ok(if self.taken == self.decoded { self.other.take() } else { None })
    }

    /// The likely key of the last command, with the slot of that: it was computed to read ahead.
    #[inline]
    pub(super) fn first_argument(&self) -> Option<(&'p [u8], Slot)> {
        self.prefetched[self.taken.checked_sub(1)?].first
    }

    fn decode(&mut self, store: &Store) -> StorageResult<()> {
        self.args.clear();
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
            let first = args.get(key).map(|&key| {
                let at = Address::after(look_ups.last().map(|last| &last.at), db, key);
                look_ups.push(LookUp { at, member: args.get(member).copied() });
                (key, at.slot)
            });
            let pop = Pop::of(args);
            has_pops |= pop.is_some();
            self.prefetched[self.decoded] = Prefetched { db, end: self.args.len(), first, pop, guard: guard.take() };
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

    /// Has the engine read ahead for each run of equal pops.
    fn prefetch_pops(&self, engine: &HashEngine) {
        let is_same = |one: &Prefetched<'_>, next: &Prefetched<'_>| {
            (one.pop, one.db, one.first) == (next.pop, next.db, next.first)
        };
        let mut seed = self.seed;
        for run in self.prefetched[..self.decoded].chunk_by(is_same) {
            if let Prefetched { db, first: Some((key, slot)), pop: Some(pop), .. } = run[0] {
                let at = Address { db, slot, key, touch: false };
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
