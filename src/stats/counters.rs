//! The counters of a shard, and those that all shards of a process share.

use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use super::budget::Budget;
use super::cross_shard::CrossShard;
use super::errors::ErrorStats;
use super::import_hold::ImportHold;
use super::load::LoadSampler;
use super::migrations::MigrationStats;
use super::planted::PlantedBugs;
use super::slowlog::{Origin, SlowLog};
use super::striped::{STRIPES, StripedCounter, own_stripe};
use super::traffic::Traffic;
use super::waits::{Wait, Waited};
use crate::command::{CommandOutcome, CommandSpec, table};
use crate::types::rng::Rng;
use crate::types::{ReadPolicy, UnixMs};

/// Delay before a failed snapshot is retried.
const SNAPSHOT_RETRY_MS: i64 = 5_000;

#[derive(Default)]
pub(crate) struct CommandStats {
    /// Calls that were rejected before execution.
    pub(crate) rejected: AtomicU64,
    /// Calls that returned an error.
    pub(crate) failed: AtomicU64,
    /// Striped by thread. Each stripe is allocated at its first use.
    stripes: [OnceLock<Box<Executions>>; STRIPES],
}

#[derive(Default)]
#[repr(align(128))]
struct Executions {
    calls: AtomicU64,
    nanos: AtomicU64,
    durations: [AtomicU64; BUCKETS],
}

impl CommandStats {
    pub(crate) fn record(&self, nanos: u64, failed: bool, track: bool) {
        let own = self.add(1, nanos, failed.into());
        if track {
            own.durations[bucket_of(nanos)].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records a shard's part of a call that another node or thread [counts](Tally::note_untimed).
    pub(crate) fn record_part(&self, nanos: u64, track: bool) {
        let own = self.add(0, nanos, 0);
        if track {
            own.durations[bucket_of(nanos)].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns whether any figure is above zero.
    pub(crate) fn is_used(&self) -> bool {
        let errors = self.rejected.load(Ordering::Relaxed) + self.failed.load(Ordering::Relaxed);
        self.calls() > 0 || self.nanos() > 0 || errors > 0
    }

    #[inline]
    fn add(&self, calls: u64, nanos: u64, failed: u64) -> &Executions {
        let own = self.stripes[own_stripe()].get_or_init(Box::default);
        own.calls.fetch_add(calls, Ordering::Relaxed);
        own.nanos.fetch_add(nanos, Ordering::Relaxed);
        if failed > 0 {
            self.failed.fetch_add(failed, Ordering::Relaxed);
        }
        own
    }

    fn used(&self) -> impl Iterator<Item = &Executions> {
        self.stripes.iter().filter_map(|stripe| stripe.get().map(Box::as_ref))
    }

    pub(crate) fn calls(&self) -> u64 {
        self.used().map(|stripe| stripe.calls.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn nanos(&self) -> u64 {
        self.used().map(|stripe| stripe.nanos.load(Ordering::Relaxed)).sum()
    }

    /// Returns the number of executions in each duration bucket; see [`bucket_of`].
    pub(crate) fn histogram(&self) -> [u64; BUCKETS] {
        self.used().fold([0; BUCKETS], |sum, stripe| {
            std::array::from_fn(|bucket| sum[bucket] + stripe.durations[bucket].load(Ordering::Relaxed))
        })
    }

    fn reset(&self) {
        let striped = self.used().flat_map(|stripe| stripe.durations.iter().chain([&stripe.calls, &stripe.nanos]));
        for counter in striped.chain([&self.rejected, &self.failed]) {
            counter.store(0, Ordering::Relaxed);
        }
    }
}

/// The number of duration buckets. Their upper bounds double from 128 ns to 17 s.
pub(crate) const BUCKETS: usize = 28;

/// Base-2 logarithm of the first bucket's upper bound.
const FIRST_BOUND_LOG2: u32 = 7;

#[inline]
pub(crate) fn bucket_of(nanos: u64) -> usize {
    let above = nanos.saturating_sub(1) >> FIRST_BOUND_LOG2;
    ((u64::BITS - above.leading_zeros()) as usize).min(BUCKETS - 1)
}

/// Returns a bucket's inclusive upper bound, in nanoseconds. The last bucket also holds all longer durations.
pub(crate) fn bucket_bound(bucket: usize) -> u64 {
    1 << (bucket as u32 + FIRST_BOUND_LOG2)
}

/// The counters and other state that all shards of a process share.
pub struct Counters {
    /// Indexed by the command's position in the table.
    pub(crate) commands: Box<[CommandStats]>,
    /// Indexed by the command's position in the table, then by the subcommand's.
    subcommands: Box<[Box<[CommandStats]>]>,
    pub(crate) errors: ErrorStats,
    pub(crate) import: ImportHold,
    pub(crate) migrations: MigrationStats,
    pub(crate) cross_shard: CrossShard,
    pub(crate) outcomes: super::outcomes::OutcomeStats,
    pub(crate) crossing: super::crossing::CrossingStats,
    pub(crate) awaited: super::awaited::AwaitedKeys,
    pub(crate) planted: PlantedBugs,
    pub(crate) scrub: super::scrub::ScrubStats,
    /// The `latency-tracking` setting.
    track_latency: AtomicBool,
    pub(crate) budget: Budget,
    /// Key lookups that found the key.
    pub(crate) hits: StripedCounter,
    /// Key lookups that found no key.
    pub(crate) misses: StripedCounter,
    pub expired: AtomicU64,
    pub expired_fields: AtomicU64,
    pub(crate) scripts: super::scripts::RunningScripts,
    pub(crate) slowlog: SlowLog,
    pub(crate) traffic: Traffic,
    pub(crate) load: LoadSampler,
    waits: [CommandStats; Wait::ALL.len()],
    reads: [StripedCounter; 4],
    read_seed: AtomicU64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplicaUsage {
    /// The memory of all engines, including buffers and caches.
    pub(crate) memory_bytes: u64,
    pub(crate) hash_bytes: u64,
    pub(crate) lsm_bytes: u64,
    pub(crate) btree_bytes: u64,
    /// An estimate of how much larger the files would be without compression.
    pub(crate) compression_saved_bytes: u64,
}

pub struct ShardStats {
    /// Changes since the shard was opened. Never reset.
    pub(crate) dirty: AtomicU64,
    pub(crate) entries: AtomicU64,
    /// The size of the data when it was last measured.
    pub(crate) seen_bytes: AtomicU64,
    /// The memory and file sizes of the engines when they were last measured.
    pub(crate) seen_usage: parking_lot::Mutex<ReplicaUsage>,
    snapshot_last_ms: AtomicI64,
    snapshot_failed_ms: AtomicI64,
    snapshot_bytes: AtomicU64,
    /// Snapshots taken since start.
    pub snapshots: AtomicU64,
    /// When the running snapshot began; 0 if none is running.
    snapshot_began_ms: AtomicI64,
    /// How long the last snapshot took; negative before the first.
    snapshot_took_ms: AtomicI64,
}

impl Default for Counters {
    fn default() -> Self {
        Self {
            commands: table::all().map(|_| CommandStats::default()).collect(),
            subcommands: table::all()
                .map(|spec| spec.subcommands.iter().map(|_| CommandStats::default()).collect())
                .collect(),
            errors: ErrorStats::default(),
            import: ImportHold::default(),
            migrations: MigrationStats::default(),
            cross_shard: CrossShard::default(),
            outcomes: Default::default(),
            crossing: Default::default(),
            awaited: Default::default(),
            planted: PlantedBugs::default(),
            scrub: Default::default(),
            track_latency: AtomicBool::new(true),
            budget: Budget::new(Vec::new()),
            hits: StripedCounter::default(),
            misses: StripedCounter::default(),
            expired: AtomicU64::default(),
            expired_fields: AtomicU64::default(),
            scripts: Default::default(),
            slowlog: SlowLog::default(),
            traffic: Traffic::default(),
            load: LoadSampler::default(),
            waits: Default::default(),
            reads: Default::default(),
            read_seed: AtomicU64::new(crate::clock::entropy()),
        }
    }
}

impl Default for ShardStats {
    fn default() -> Self {
        Self {
            dirty: AtomicU64::default(),
            entries: AtomicU64::default(),
            seen_bytes: AtomicU64::default(),
            seen_usage: Default::default(),
            snapshot_last_ms: AtomicI64::default(),
            snapshot_failed_ms: AtomicI64::new(i64::MIN),
            snapshot_bytes: AtomicU64::default(),
            snapshots: AtomicU64::default(),
            snapshot_began_ms: AtomicI64::default(),
            snapshot_took_ms: AtomicI64::new(-1),
        }
    }
}

impl Counters {
    pub(crate) fn with_budget(budget: Budget) -> Self {
        Self { budget, ..Self::default() }
    }

    pub(crate) fn of(&self, spec: &'static CommandSpec) -> &CommandStats {
        &self.commands[table::index_of(spec)]
    }

    /// Returns the counters of a request's subcommand, if it has one, or else of its command.
    pub(crate) fn of_request(&self, spec: &'static CommandSpec, args: &[&[u8]]) -> &CommandStats {
        let position = match args.get(1) {
            Some(name) => spec.subcommands.iter().position(|sub| sub.name.as_bytes().eq_ignore_ascii_case(name)),
            None => None,
        };
        let command = table::index_of(spec);
        position.map_or(&self.commands[command], |position| &self.subcommands[command][position])
    }

    /// Returns all counters with their names in INFO: `get`, `config`, `config|get`.
    pub(crate) fn named(&self) -> impl Iterator<Item = (String, &CommandStats)> {
        table::all().zip(&self.commands).zip(&self.subcommands).flat_map(|((spec, counters), subcounters)| {
            let subcommands = spec.subcommands.iter().zip(subcounters).map(|(subcommand, counters)| {
                (format!("{}|{}", spec.name, subcommand.name).to_ascii_lowercase(), counters)
            });
            std::iter::once((spec.name.to_ascii_lowercase(), counters)).chain(subcommands)
        })
    }

    pub(crate) fn waits_for(&self, wait: Wait) -> &CommandStats {
        &self.waits[wait as usize]
    }

    pub(crate) fn reads_of(&self, policy: ReadPolicy) -> &StripedCounter {
        &self.reads[policy as usize]
    }

    #[inline]
    pub(crate) fn tracks_latency(&self) -> bool {
        self.track_latency.load(Ordering::Relaxed)
    }

    pub(crate) fn set_latency_tracking(&self, on: bool) {
        self.track_latency.store(on, Ordering::Relaxed);
    }

    /// Returns a seed for the random numbers of reads, sampling and the like. The seed is itself random, because evenly
    /// spaced seeds could yield overlapping sequences.
    pub(crate) fn next_read_seed(&self) -> u64 {
        thread_local! {
            /// Each thread counts from its own random start, so that no counter is shared.
            static NEXT: Cell<Option<u64>> = const { Cell::new(None) };
        }
        let start = || Rng::new(self.read_seed.fetch_add(1, Ordering::Relaxed)).next_u64();
        let number = NEXT.get().unwrap_or_else(start);
        NEXT.set(Some(number.wrapping_add(1)));
        Rng::new(number).next_u64()
    }

    /// Implements `CONFIG RESETSTAT`.
    pub(crate) fn reset(&self) {
        for counters in self.commands.iter().chain(self.subcommands.iter().flatten()).chain(&self.waits) {
            counters.reset();
        }
        self.errors.reset();
        self.traffic.reset_slots();
        self.budget.reset();
        self.cross_shard.reset();
        self.outcomes.reset();
        self.reads.iter().chain([&self.hits, &self.misses]).for_each(StripedCounter::reset);
        for counter in [&self.expired, &self.expired_fields] {
            counter.store(0, Ordering::Relaxed);
        }
    }
}

impl ShardStats {
    pub(crate) fn snapshot_begins(&self, now: UnixMs) {
        self.snapshot_began_ms.store(now.0, Ordering::Relaxed);
    }

    /// Returns how long the current snapshot has been running, if there is one.
    pub fn snapshot_running_ms(&self, now: UnixMs) -> Option<i64> {
        let began = self.snapshot_began_ms.load(Ordering::Relaxed);
        (began != 0).then(|| (now.0 - began).max(0))
    }

    pub fn snapshot_took_ms(&self) -> Option<i64> {
        Some(self.snapshot_took_ms.load(Ordering::Relaxed)).filter(|&took| took >= 0)
    }

    pub(crate) fn snapshot_done(&self, ok: bool, now: UnixMs) {
        let began = self.snapshot_began_ms.swap(0, Ordering::Relaxed);
        self.snapshot_took_ms.store((now.0 - began).max(0), Ordering::Relaxed);
        if ok {
            self.snapshots.fetch_add(1, Ordering::Relaxed);
            self.snapshot_last_ms.store(now.0, Ordering::Relaxed);
            self.snapshot_failed_ms.store(i64::MIN, Ordering::Relaxed);
        } else {
            self.snapshot_failed_ms.store(now.0, Ordering::Relaxed);
        }
    }

    pub(crate) fn set_snapshot_bytes(&self, bytes: u64) {
        self.snapshot_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn snapshot_last(&self) -> Option<UnixMs> {
        Some(self.snapshot_last_ms.load(Ordering::Relaxed)).filter(|&at| at != 0).map(UnixMs)
    }

    pub(crate) fn snapshot_ok(&self) -> bool {
        self.snapshot_failed_ms.load(Ordering::Relaxed) == i64::MIN
    }

    pub(crate) fn snapshot_may_retry(&self, now: UnixMs) -> bool {
        let failed = self.snapshot_failed_ms.load(Ordering::Relaxed);
        failed == i64::MIN || now.0 >= failed.saturating_add(SNAPSHOT_RETRY_MS)
    }
}

/// Accumulates the counts of a batch of commands, so that shared counters are touched rarely.
#[derive(Default)]
pub(crate) struct Tally {
    spec: Option<&'static CommandSpec>,
    calls: u64,
    nanos: u64,
    failed: u64,
    durations: [u32; BUCKETS],
    /// A bit for each nonzero bucket.
    buckets_used: u32,
    /// A wait that reached the slow log's threshold. It is logged with the next command that is recorded.
    long_wait: Option<Box<Waited>>,
    pub(crate) lease_reads: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
}

impl Tally {
    /// Records an executed command in the command statistics, and in the slow log if it was slow.
    #[inline(always)]
    pub(crate) fn note(
        &mut self,
        stats: &Counters,
        (spec, args): (&'static CommandSpec, &[&[u8]]),
        nanos: u64,
        outcome: &CommandOutcome,
        origin: impl Fn() -> Origin,
    ) {
        self.add(stats, spec, nanos, outcome.error().is_some());
        if let Some(waited) = self.long_wait.take() {
            stats.slowlog.waits.push(waited.total().as_micros() as u64, args, origin(), Some(waited));
        }
        stats.slowlog.observe(spec, nanos, args, origin);
    }

    /// Like `note`, but leaves the command's time to [`CommandStats::record_part`].
    pub(crate) fn note_untimed(
        &mut self,
        stats: &Counters,
        command: (&'static CommandSpec, &[&[u8]]),
        outcome: &CommandOutcome,
        origin: impl Fn() -> Origin,
    ) {
        self.note(stats, command, 0, outcome, origin);
        self.durations[bucket_of(0)] -= 1;
    }

    /// Records the waits that preceded the next commands.
    pub(crate) fn note_waits(&mut self, stats: &Counters, waited: Waited) {
        let mut total_nanos = 0;
        for wait in Wait::ALL.into_iter().filter(|&wait| !waited[wait].is_zero()) {
            let nanos = waited[wait].as_nanos() as u64;
            stats.waits_for(wait).record(nanos, false, true);
            stats.slowlog.monitor(wait.event(), nanos);
            total_nanos += nanos;
        }
        if total_nanos > 0 && stats.slowlog.waits.takes(total_nanos / 1000) {
            self.long_wait = Some(Box::new(waited));
        }
    }

    #[inline]
    fn add(&mut self, stats: &Counters, spec: &'static CommandSpec, nanos: u64, failed: bool) {
        if !self.spec.is_some_and(|current| std::ptr::eq(current, spec)) {
            self.flush_command(stats);
            self.spec = Some(spec);
        }
        self.calls += 1;
        self.nanos += nanos;
        self.failed += u64::from(failed);
        let bucket = bucket_of(nanos);
        self.durations[bucket] += 1;
        self.buckets_used |= 1 << bucket;
    }

    fn flush_command(&mut self, stats: &Counters) {
        if let Some(spec) = self.spec.take() {
            let counters = stats.of(spec).add(self.calls, self.nanos, self.failed);
            let track = stats.tracks_latency();
            while self.buckets_used != 0 {
                let bucket = self.buckets_used.trailing_zeros() as usize;
                self.buckets_used &= self.buckets_used - 1;
                let count = u64::from(std::mem::take(&mut self.durations[bucket]));
                if track {
                    counters.durations[bucket].fetch_add(count, Ordering::Relaxed);
                }
            }
        }
        (self.calls, self.nanos, self.failed) = (0, 0, 0);
    }

    pub(crate) fn flush(&mut self, stats: &Counters) {
        self.flush_command(stats);
        let lease_reads = stats.reads_of(ReadPolicy::Lease);
        for (counter, count) in
            [(&stats.hits, &mut self.hits), (&stats.misses, &mut self.misses), (lease_reads, &mut self.lease_reads)]
        {
            if *count > 0 {
                counter.add(std::mem::take(count));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_duration_is_in_the_first_bucket_that_holds_it() {
        for bucket in 0..BUCKETS - 1 {
            assert_eq!(bucket_of(bucket_bound(bucket)), bucket);
            assert_eq!(bucket_of(bucket_bound(bucket) + 1), bucket + 1);
        }
        assert_eq!(bucket_of(0), 0);
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
        const { assert!(BUCKETS <= u32::BITS as usize) }
    }

    #[test]
    fn no_batch_of_reads_draws_what_another_has_drawn() {
        let counters = Counters::default();
        let drawn: BTreeSet<u64> = (0..10)
            .flat_map(|_| {
                let mut rng = Rng::new(counters.next_read_seed());
                std::iter::repeat_with(move || rng.next_u64()).take(100)
            })
            .collect();
        assert_eq!(drawn.len(), 1000);
    }

    #[test]
    fn a_tally_adds_up_by_command() {
        let stats = Counters::default();
        let get = table::find(b"get").unwrap();
        let set = table::find(b"set").unwrap();
        let mut tally = Tally::default();
        for (spec, nanos, failed) in [(get, 100, false), (get, 200, true), (set, 5000, false), (get, 100, false)] {
            tally.add(&stats, spec, nanos, failed);
        }
        tally.flush(&stats);
        let counters = stats.of(get);
        assert_eq!(counters.calls(), 3);
        assert_eq!(counters.nanos(), 400);
        assert_eq!(counters.failed.load(Ordering::Relaxed), 1);
        assert_eq!(counters.histogram()[..2], [2, 1]);
        assert_eq!(stats.of(set).histogram()[bucket_of(5000)], 1);
        stats.reset();
        assert_eq!(stats.of(get).histogram(), [0; BUCKETS]);
    }

    #[test]
    fn subcommands_are_counted_apart() {
        let stats = Counters::default();
        let config = table::find(b"config").unwrap();
        stats.of_request(config, &[b"config", b"Get", b"*"]).record(1, false, true);
        stats.of_request(config, &[b"config", b"nosuch"]).record(1, false, true);
        let counted: Vec<String> =
            stats.named().filter(|(_, counters)| counters.calls() > 0).map(|(name, _)| name).collect();
        assert_eq!(counted, ["config", "config|get"]);
    }
}
