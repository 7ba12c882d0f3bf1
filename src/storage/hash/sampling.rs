//! The hash engine's support for eviction: memory use by key class, and sampling of candidates.
//!
//! Sampling is systematic: from a random start, it counts off evenly spaced runs of eligible keys in slot order. Each
//! slot contributes as many keys as fall into the runs, picked at scattered positions. The `census` module counts each
//! slot's keys by class (`KeyClass`), so sampling a few volatile keys among millions reads records only in the slots
//! that contain them.

use std::iter::successors;

use super::census::{Counts, GROUP, GROUPS, Mark, PrefixList};
use super::database::Database;
use super::expiry::DUE_BYTES;
use super::record::Record;
use super::{HashEngine, access, cpu};
use crate::limits::EVICTION_LOOKS_MAX;
use crate::storage::Address;
use crate::types::eviction::{Amount, Order};
use crate::types::rng::Rng;
use crate::types::{Db, Slot, UnixMs};

/// A prime above any table's length. Stepping by it modulo the length visits each position once, in scattered order.
const SCATTER: u64 = 1_000_000_000_000_000_003;

/// Approximate number of runs in a large sample. With fewer, one hash tag could dominate the sample; with many more,
/// sampling would visit every slot.
const RUNS: u64 = 64;

/// The keys of a database that share their longest metered prefix, and either all have an expiry or all have none.
#[derive(Clone, Copy)]
pub struct KeyClass<'a> {
    pub(crate) db: Db,
    /// The longest matching prefix among those passed to `HashEngine::meter`, or empty if none matches.
    pub(crate) prefix: &'a [u8],
    pub(crate) is_volatile: bool,
}

/// The amounts that [`HashEngine::for_each_change`] last reported, by database and class.
#[derive(Default)]
pub(crate) struct SeenAmounts(Vec<(Mark, Vec<Amount>)>);

pub struct Sample<'a> {
    pub(crate) db: Db,
    pub(crate) key: &'a [u8],
    /// The memory that evicting the key frees.
    pub(crate) bytes: u64,
    /// Keys of a higher rank are evicted first.
    pub(crate) rank: u64,
}

impl HashEngine {
    /// Sets the prefixes whose keys are counted separately.
    ///
    /// # Panics
    /// If a database has already been created.
    pub(crate) fn meter<'p>(&mut self, prefixes: impl Iterator<Item = &'p [u8]>) {
        assert!(self.databases.is_empty(), "prefixes are metered from the first key on");
        self.databases.prefixes = PrefixList::new(prefixes).into();
    }

    /// Visits each class whose amount differs from `seen`, with the old and the new amount, and updates `seen`. Hidden
    /// keys are included, since they use memory.
    pub(crate) fn for_each_change(&self, seen: &mut SeenAmounts, mut visit: impl FnMut(KeyClass<'_>, Amount, Amount)) {
        let prefixes = &self.databases.prefixes;
        seen.0.resize_with(seen.0.len().max(self.databases.len()), Default::default);
        for (db, (mark, amounts)) in (0..).map(Db).zip(&mut seen.0) {
            let database = self.database(db);
            if database.is_some() {
                amounts.resize(prefixes.class_count(), Amount::default());
            }
            let all = 0..amounts.len();
            let mut look_at = |class: usize| {
                let Amount { keys, bytes } = match database {
                    Some(database) if class == 0 => database.amount() - database.census().counted,
                    Some(database) => database.census().classes[class].amount,
                    None => Amount::default(),
                };
                let (prefix, is_volatile) = prefixes.meaning(class);
                let after = Amount { keys, bytes: bytes + keys * index_bytes(is_volatile) };
                let before = std::mem::replace(&mut amounts[class], after);
                if before != after {
                    visit(KeyClass { db, prefix, is_volatile }, before, after);
                }
            };
            match database.and_then(|database| database.census().changed_since(*mark)) {
                Some(changed) => changed.for_each(&mut look_at),
                None => all.for_each(&mut look_at),
            }
            match database {
                Some(database) => *mark = database.census().mark,
                None => (*mark, *amounts) = Default::default(),
            }
        }
    }

    /// Samples about one in `stride` visible keys of the wanted classes, and assigns each an eviction rank. In each
    /// database, stops at the first sample after looking at `EVICTION_LOOKS_MAX` keys.
    pub fn sample(
        &self,
        is_wanted: impl Fn(KeyClass<'_>) -> bool,
        (order, stride): (Order, u64),
        now: UnixMs,
        mut rng: Rng,
    ) -> Vec<Sample<'_>> {
        let stride = stride.max(1);
        let (mut databases, mut keys) = (Vec::new(), 0);
        for (db, database) in self.numbered() {
            let census = database.census();
            let wanted = Vec::from_iter(
                census.class_definitions().map(|(prefix, is_volatile)| is_wanted(KeyClass { db, prefix, is_volatile })),
            );
            let keys_of = |class: usize| {
                if class == 0 { database.len() - census.counted.keys } else { census.classes[class].amount.keys }
            };
            keys += (0..wanted.len()).filter(|&class| wanted[class]).map(keys_of).sum::<u64>();
            databases.push((db, database, wanted));
        }
        let run = (keys / stride / RUNS).max(1);
        let comb = SamplingPattern { run, gap: run * (stride - 1), left: 0, skip: rng.below(run * (stride - 1) + 1) };
        let mut sampler = Sampler {
            order,
            comb,
            now,
            rng,
            samples: Vec::with_capacity(((keys / stride + run) as usize).min(EVICTION_LOOKS_MAX)),
        };
        for (db, database, wanted) in databases {
            sampler.walk(db, database, &wanted);
        }
        sampler.samples
    }

    /// Returns a key's access counter, for `OBJECT FREQ`.
    pub(crate) fn frequency(&self, at: Address<'_>, now: UnixMs) -> Option<u8> {
        self.live(at, now).map(|found| access::frequency(found.blob().clock(), access::clock_of(now)))
    }

    /// Sets a key's access clock from RESTORE's IDLETIME and FREQ options.
    pub(crate) fn restore_accesses(&self, at: Address<'_>, now: UnixMs, idle_seconds: u64, frequency: Option<u8>) {
        if let Some(found) = self.live(at, now) {
            found.blob().set_clock(access::restored(access::clock_of(now), idle_seconds, frequency));
        }
    }

    pub(super) fn numbered(&self) -> impl Iterator<Item = (Db, &Database)> {
        (0..).zip(self.databases.iter()).filter_map(|(number, database)| Some((Db(number), database.as_deref()?)))
    }
}

/// Returns a key's size in the expiry index.
fn index_bytes(is_volatile: bool) -> u64 {
    if is_volatile { DUE_BYTES as u64 } else { 0 }
}

/// A repeating selection pattern: take `run` keys, then skip `gap` keys.
struct SamplingPattern {
    run: u64,
    gap: u64,
    /// Keys left in the current run. `skip` is the number of keys left in the gap after that run.
    left: u64,
    skip: u64,
}

impl SamplingPattern {
    /// Advances by `keys` keys and returns how many of them are selected.
    fn pass(&mut self, mut keys: u64) -> u64 {
        let mut taken = 0;
        loop {
            let more = self.left.min(keys);
            (taken, keys, self.left) = (taken + more, keys - more, self.left - more);
            if keys <= self.skip {
                self.skip -= keys;
                return taken;
            }
            (keys, self.left, self.skip) = (keys - self.skip, self.run, self.gap);
        }
    }
}

struct Sampler<'a> {
    order: Order,
    comb: SamplingPattern,
    now: UnixMs,
    rng: Rng,
    samples: Vec<Sample<'a>>,
}

impl<'a> Sampler<'a> {
    /// Samples a database. `wanted` is indexed by class.
    fn walk(&mut self, db: Db, database: &'a Database, wanted: &[bool]) {
        let census = database.census();
        // Class 0 (no prefix, no expiry) has no per-slot counts. So sum the classes whose `wanted` flag differs from
        // that of class 0. If class 0 is wanted, the wanted keys are all keys minus that sum.
        let others =
            census.classes.iter().zip(wanted).filter(|(counts, it)| **it != wanted[0] && counts.amount.keys > 0);
        let others: Vec<&Counts> = others.map(|(counts, _)| counts).collect();
        let wanted_of = |all: u32, others: u32| u64::from(if wanted[0] { all - others } else { others });
        let (first_group, mut looks) = (self.rng.below(GROUPS as u64) as usize, 0);
        let mut visits = Vec::new();
        for group in (first_group..GROUPS).chain(0..first_group) {
            let keys = wanted_of(database.keys_in_group(group), others.iter().map(|it| it.by_group[group]).sum());
            if keys == 0 || (self.comb.left == 0 && keys <= self.comb.skip) {
                self.comb.pass(keys);
                continue;
            }
            // Each loop prefetches for the next one, so that the cache misses of a group's samples overlap.
            let tables = (group * GROUP..(group + 1) * GROUP).filter_map(|slot| {
                let number = Slot(slot as u16);
                Some((slot, database.slot(number).filter(|_| !database.hides(number))?))
            });
            tables.clone().for_each(|(_, table)| cpu::prefetch(table.table.entries()));
            for (slot, table) in tables {
                let entries = table.table.entries();
                let keys = wanted_of(entries.len() as u32, others.iter().map(|it| it.by_slot[slot]).sum());
                let due = self.comb.pass(keys) as usize;
                if due > 0 {
                    let positions = scattered(entries.len(), &mut self.rng);
                    positions.clone().take(due).for_each(|position| entries.prefetch(position));
                    visits.push((table, positions, due));
                }
            }
            for (table, positions, due) in &visits {
                positions.clone().take(*due).for_each(|position| table.table.entries()[position].prefetch());
            }
            for (table, mut positions, mut due) in visits.drain(..) {
                while due > 0
                    && let Some(position) = positions.next()
                {
                    looks += 1;
                    let blob = &table.table.entries()[position];
                    let record = Record::of(blob);
                    let (key, is_volatile) = (record.key(), record.expires_at().is_some());
                    if wanted[census.class_of(key, is_volatile)] {
                        let bytes = table.key_bytes(blob) as u64 + index_bytes(is_volatile);
                        let rank = self.rank(record, blob.clock());
                        self.samples.push(Sample { db, key, bytes, rank });
                        due -= 1;
                        if looks >= EVICTION_LOOKS_MAX {
                            return;
                        }
                    }
                }
            }
        }
    }

    fn rank(&mut self, record: Record<'_>, clock: u32) -> u64 {
        let now = access::clock_of(self.now);
        match self.order {
            _ if record.is_expired(self.now) => u64::MAX,
            Order::Lru => access::age(clock, now).into(),
            Order::Lfu => (u64::from(!access::frequency(clock, now)) << 32) | u64::from(access::age(clock, now)),
            Order::Random => self.rng.next_u64(),
            Order::Ttl => record.expires_at().map_or(0, |at| at.0.abs_diff(i64::MAX)),
        }
    }
}

/// Iterates over all positions below `length`, in an order unrelated to the age of their records.
fn scattered(length: usize, rng: &mut Rng) -> impl Iterator<Item = usize> + Clone + use<> {
    let (start, step) = (rng.below(length as u64) as usize, (SCATTER % length as u64) as usize);
    successors(Some(start), move |at| Some((at + step).checked_sub(length).unwrap_or(at + step))).take(length)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{EncodingSettings, Engine, Expiry};

    const NOW: UnixMs = UnixMs(1_000_000);

    type Amounts = std::collections::BTreeMap<(Db, Vec<u8>, bool), Amount>;

    fn follow(engine: &HashEngine, seen: &mut SeenAmounts, amounts: &mut Amounts) {
        engine.for_each_change(seen, |class, before, after| {
            let known = amounts.insert((class.db, class.prefix.to_vec(), class.is_volatile), after);
            assert_eq!(known.unwrap_or_default(), before);
        });
        amounts.retain(|_, amount| *amount != Amount::default());
    }

    #[test]
    fn runs_give_each_key_the_same_chance() {
        let mut engine = HashEngine::new(EncodingSettings::default());
        for number in 0..20_000 {
            let key = if number % 4 == 0 { format!("{{tag}}{number}") } else { number.to_string() };
            engine.set_string(Address::new(Db(0), key.as_bytes()), b"v", Expiry::Clear, NOW).unwrap();
        }
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..60 {
            let samples = engine.sample(|_| true, (Order::Lru, 10), NOW, Rng::new(seed));
            let tagged = samples.iter().filter(|sample| sample.key.starts_with(b"{")).count();
            assert!(samples.len().abs_diff(2000) <= 32 && tagged.abs_diff(500) <= 40, "{} {tagged}", samples.len());
            seen.extend(samples.iter().map(|sample| sample.key));
        }
        assert!(seen.len() > 19_500, "{}", seen.len());
    }

    #[test]
    fn following_a_write_looks_at_its_class_only() {
        let mut engine = HashEngine::new(EncodingSettings::default());
        let prefixes: Vec<String> = (0..1000).map(|number| format!("k{number}:")).collect();
        engine.meter(prefixes.iter().map(String::as_bytes));
        let mut mark = Mark::default();
        for (number, prefix) in prefixes.iter().cycle().take(3000).enumerate() {
            engine.set_string(Address::new(Db(0), prefix.as_bytes()), b"v", Expiry::Clear, NOW).unwrap();
            let census = engine.database(Db(0)).unwrap().census();
            assert!(number == 0 || census.changed_since(mark).unwrap().count() <= 3);
            mark = census.mark;
        }
    }

    #[test]
    fn counts_and_samples_agree_with_the_keys_after_any_writes() {
        let mut engine = HashEngine::new(EncodingSettings::default());
        engine.meter([&b"a"[..], b"ab"].into_iter());
        let (mut rng, mut seen, mut followed) = (Rng::new(1), SeenAmounts::default(), Amounts::new());
        for step in 0..5000 {
            if rng.below(8) == 0 {
                follow(&engine, &mut seen, &mut followed);
                let mut all = Amounts::new();
                follow(&engine, &mut SeenAmounts::default(), &mut all);
                assert_eq!(followed, all, "step {step}");
            }
            if step % 1000 == 500 {
                engine.clear();
                continue;
            }
            let mut key = || format!("{}{}", ["a", "ab", "c", "a{t}", "{t}"][rng.below(5) as usize], rng.below(60));
            let (key, other) = (key(), key());
            let at = Address::new(Db(0), key.as_bytes());
            let expires_at = (rng.below(2) == 0).then_some(UnixMs(2 * NOW.0));
            let value = vec![b'v'; rng.below(400) as usize];
            match rng.below(6) {
                0 => engine.set_string(at, &value, expires_at.map_or(Expiry::Clear, Expiry::At), NOW),
                1 => engine.edit_string(at, NOW, &mut |bytes| bytes.extend(&value)),
                2 => engine.set_expiry(at, expires_at, NOW).map(drop),
                3 => engine.transfer(at, Address::new(Db(1), other.as_bytes()), true, NOW).map(drop),
                4 => engine.swap_db(Db(0), Db(1)),
                _ => engine.remove(at, NOW).map(drop),
            }
            .unwrap();
        }
        let mut all_keys = 0;
        engine.for_each_change(&mut SeenAmounts::default(), |class, _, amount| {
            let is_it =
                |it: KeyClass<'_>| (it.db, it.prefix, it.is_volatile) == (class.db, class.prefix, class.is_volatile);
            let samples = engine.sample(is_it, (Order::Lru, 1), NOW, rng);
            assert!(amount.keys > 0 && samples.iter().all(|sample| sample.key.starts_with(class.prefix)));
            assert_eq!(samples.iter().map(|sample| Amount { keys: 1, bytes: sample.bytes }).sum::<Amount>(), amount);
            assert!(engine.sample(is_it, (Order::Lru, 3), NOW, rng).len().abs_diff(samples.len() / 3) <= 1);
            all_keys += amount.keys;
        });
        assert_eq!(all_keys, engine.len(Db(0)) + engine.len(Db(1)));
    }
}
