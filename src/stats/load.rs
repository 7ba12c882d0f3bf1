//! Samples a cluster node's commands to estimate the work per slot and the busiest keys, for the balancer.
//!
//! A command that is not sampled costs one thread-local decrement. Sampling gets rarer as a time window fills, down to
//! one in `PERIOD_MAX`. A standalone server opens a window only while its console is being watched.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::hot_keys::Ranking;
use crate::clock;
use crate::codec::{Decode, Encode};
use crate::command::{CommandSpec, Flags, keys_of};
use crate::limits::{HOT_KEY_MAX_BYTES, SAMPLED_KEYS_REPORTED_MAX, SAMPLED_KEYS_TRACKED_MAX};
use crate::types::rng::Rng;
use crate::types::slot::slot_of;

/// One in this many commands is sampled when a window opens.
const PERIOD_MIN: u32 = 1;
/// The period doubles after this many samples, up to [`PERIOD_MAX`].
const SAMPLES_PER_PERIOD: u32 = 2048;
const PERIOD_MAX: u32 = 512;
/// At most this many of a command's keys are sampled.
const KEYS_MAX: usize = 8;
/// Commands this slow are always recorded, with weight 1. As weighted samples, a few would dominate the result.
const SLOW_NANOS: u64 = 50_000;
/// The assumed cost of a request besides its execution: socket I/O, parsing and the reply.
const REQUEST_NANOS: u64 = 2000;
/// The assumed overhead of a write at a follower.
const REPLAY_NANOS: u64 = 500;
/// Caps the time of an O(1) command. If it took longer, its thread is assumed to have been descheduled.
const CONSTANT_MAX_NANOS: u64 = 20_000;

thread_local! {
    /// Commands until this thread's next sample.
    static COUNTDOWN: Cell<u32> = const { Cell::new(0) };
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Work {
    /// The estimated number of commands. A command with several keys counts once for each key.
    pub(crate) operations: u64,
    /// Time at this node as the shard's leader.
    pub(crate) leader_nanos: u64,
    /// Estimated time that each follower spends replaying the writes.
    pub(crate) replay_nanos: u64,
    /// Time at this node for reads as a follower.
    pub(crate) follower_nanos: u64,
}

#[derive(Clone, Debug, Default, Encode, Decode)]
pub(crate) struct Samples {
    pub(crate) duration: Duration,
    pub(crate) slots: BTreeMap<u16, Work>,
    /// The busiest keys, each with its slot and its estimated time in nanoseconds since it last entered the ranking.
    pub(crate) keys: Vec<(u16, Vec<u8>, u64)>,
}

struct Window {
    opened: Instant,
    samples: u32,
    slots: BTreeMap<u16, Work>,
    /// Each key is prefixed with its slot, which cannot be computed from a truncated key.
    keys: Ranking<SAMPLED_KEYS_TRACKED_MAX>,
    scratch: Vec<u8>,
    rng: Rng,
}

#[derive(Default)]
pub(crate) struct LoadSampler {
    /// One in this many commands is sampled; 0 without a window.
    period: AtomicU32,
    window: Mutex<Option<Window>>,
}

impl LoadSampler {
    /// Offers an executed command to the sampler. `leads` returns whether this node leads its shard.
    #[inline]
    pub(crate) fn observe(&self, spec: &CommandSpec, args: &[&[u8]], nanos: u64, leads: impl FnOnce() -> bool) {
        if self.is_due(nanos) {
            self.note(spec, args, nanos, leads(), spec.flags.has(Flags::WRITE));
        }
    }

    /// Like `observe`, for a command that no follower replays, even if it is a write.
    #[inline]
    pub(crate) fn observe_unlogged(
        &self,
        spec: &CommandSpec,
        args: &[&[u8]],
        nanos: u64,
        leads: impl FnOnce() -> bool,
    ) {
        if self.is_due(nanos) {
            self.note(spec, args, nanos, leads(), false);
        }
    }

    #[inline]
    fn is_due(&self, nanos: u64) -> bool {
        self.period.load(Relaxed) != 0
            && (nanos >= SLOW_NANOS || COUNTDOWN.replace(COUNTDOWN.get().wrapping_sub(1)) == 0)
    }

    #[cold]
    fn note(&self, spec: &CommandSpec, args: &[&[u8]], nanos: u64, leads: bool, is_replayed: bool) {
        let positions = keys_of(spec, args).unwrap_or_default();
        let mut window = self.window.lock();
        let Some(window) = window.as_mut() else { return COUNTDOWN.set(0) };
        let mut weight = 1;
        if nanos < SLOW_NANOS {
            let period = self.period.load(Relaxed);
            weight = u64::from(period);
            // Use a random interval, so that no periodic pattern of commands escapes the samples.
            COUNTDOWN.set(window.rng.below(2 * weight - 1) as u32);
            window.samples = window.samples.wrapping_add(1);
            if window.samples.is_multiple_of(SAMPLES_PER_PERIOD) {
                self.period.store(PERIOD_MAX.min(2 * period), Relaxed);
            }
        }
        let is_constant = spec.complexity == "O(1)";
        let nanos = if is_constant { nanos.min(CONSTANT_MAX_NANOS) } else { nanos };
        let stride = positions.len().div_ceil(KEYS_MAX).max(1);
        let chosen = positions.iter().skip(window.rng.below(stride as u64) as usize).step_by(stride);
        let weight = weight * stride as u64;
        let share = |overhead_nanos: u64| weight * (nanos + overhead_nanos) / positions.len().max(1) as u64;
        for key in chosen.map(|&(index, _)| args[index]) {
            let slot = slot_of(key).0;
            let work = window.slots.entry(slot).or_default();
            work.operations += weight;
            *(if leads { &mut work.leader_nanos } else { &mut work.follower_nanos }) += share(REQUEST_NANOS);
            if is_replayed {
                work.replay_nanos += share(REPLAY_NANOS);
            }
            window.scratch.clear();
            window.scratch.extend(slot.to_le_bytes().iter().chain(&key[..key.len().min(HOT_KEY_MAX_BYTES)]));
            window.keys.add(&window.scratch, share(REQUEST_NANOS));
        }
    }

    /// Opens a new window, and returns the results of the previous one.
    pub(crate) fn turn(&self) -> Option<Samples> {
        let new = Window {
            opened: clock::instant(),
            samples: 0,
            slots: BTreeMap::new(),
            keys: Ranking::default(),
            scratch: Vec::new(),
            rng: Rng::new(clock::entropy()),
        };
        let old = {
            let mut window = self.window.lock();
            self.period.store(PERIOD_MIN, Relaxed);
            window.replace(new)?
        };
        let keys = old.keys.top(SAMPLED_KEYS_REPORTED_MAX).into_iter().filter_map(|(entry, nanos)| {
            entry.split_first_chunk().map(|(slot, key)| (u16::from_le_bytes(*slot), key.to_vec(), nanos))
        });
        Some(Samples { duration: old.opened.elapsed(), keys: keys.collect(), slots: old.slots })
    }

    /// Stops sampling until the next [`Self::turn`].
    pub(crate) fn stop(&self) {
        let mut window = self.window.lock();
        self.period.store(0, Relaxed);
        *window = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::table;

    #[test]
    fn a_write_without_a_log_entry_costs_followers_nothing() {
        let sampler = LoadSampler::default();
        sampler.turn();
        sampler.observe_unlogged(table::find(b"lpop").unwrap(), &[b"lpop", b"empty"], SLOW_NANOS, || true);
        let work = Work { operations: 1, leader_nanos: SLOW_NANOS + REQUEST_NANOS, ..Work::default() };
        assert_eq!(sampler.turn().unwrap().slots[&slot_of(b"empty").0], work);
    }

    #[test]
    fn samples_estimate_the_work_and_find_a_hot_key() {
        let (sampler, get, set) = (LoadSampler::default(), table::find(b"get").unwrap(), table::find(b"set").unwrap());
        sampler.observe(get, &[b"get", b"early"], SLOW_NANOS, || true);
        assert!(sampler.turn().is_none());
        for number in 0..100_000u32 {
            sampler.observe(get, &[b"get", &[b"{cold}", &number.to_le_bytes()[..]].concat()], 1000, || false);
            sampler.observe(set, &[b"set", b"hot", b"value"], 1000, || true);
        }
        sampler.observe(get, &[b"get", b"preempted"], 1 << 30, || true);
        let samples = sampler.turn().unwrap();
        let work = |key: &[u8]| samples.slots[&slot_of(key).0];
        let (hot, cold) = (work(b"hot"), work(b"cold"));
        assert!([hot, cold].iter().all(|work| (80_000..120_000).contains(&work.operations)), "{hot:?} {cold:?}");
        assert_eq!((hot.leader_nanos, hot.replay_nanos), (hot.operations * 3000, hot.operations * 1500));
        assert_eq!((cold.follower_nanos, cold.leader_nanos + cold.replay_nanos), (cold.operations * 3000, 0));
        assert_eq!(work(b"preempted").leader_nanos, CONSTANT_MAX_NANOS + REQUEST_NANOS);
        assert_eq!(
            (samples.slots.len(), samples.keys[0].0, &samples.keys[0].1[..]),
            (3, slot_of(b"hot").0, &b"hot"[..])
        );
    }
}
