//! Finds the most expensive keys in bounded memory (HOTKEYS).
//!
//! The algorithm is weighted Misra-Gries, as in Anderson et al., "A High-Performance Algorithm for Identifying Frequent
//! Items in Data Streams" (2017): a full table subtracts the median weight from all keys, and drops those that reach 0.

use std::collections::{BTreeSet, HashMap};

use super::usage;
use crate::clock;
use crate::limits::{HOT_KEY_MAX_BYTES, HOT_KEYS_TRACKED_MAX};
use crate::ordered::ColdSort;
use crate::types::rng::Rng;
use crate::types::slot::slot_of;

/// The index of the execution time, in nanoseconds, in a [`Cost`].
pub(crate) const CPU: usize = 0;
/// The index of the request and reply bytes in a `Cost`.
pub(crate) const NET: usize = 1;

pub(crate) type Cost = [u64; 2];

/// The arguments of HOTKEYS START.
pub(crate) struct HotKeysOptions {
    /// Whether keys are ranked by each metric.
    pub(crate) metrics: [bool; 2],
    /// The number of keys to report for each metric.
    pub(crate) count: usize,
    /// The time after which tracking stops by itself.
    pub(crate) duration_ms: i64,
    /// One in this many commands is sampled.
    pub(crate) sample_ratio: u64,
    /// The slots whose keys are tracked; empty for all.
    pub(crate) slots: BTreeSet<u16>,
}

pub(crate) struct HotKeys {
    pub(crate) options: HotKeysOptions,
    /// In ms since the Unix epoch.
    pub(crate) started_ms: i64,
    /// The cost of all commands with keys.
    pub(crate) all: Cost,
    /// The part of `all` in the selected slots.
    pub(crate) selected: Cost,
    /// The part of `selected` that was sampled.
    pub(crate) sampled: Cost,
    started_cpu_ms: [u64; 2],
    /// [`Self::elapsed_ms`] when tracking stopped.
    stopped: Option<(i64, [u64; 2])>,
    rankings: [Ranking<HOT_KEYS_TRACKED_MAX>; 2],
    rng: Rng,
}

impl HotKeys {
    pub(crate) fn start(options: HotKeysOptions) -> Self {
        Self {
            options,
            started_ms: clock::now().0,
            all: Cost::default(),
            selected: Cost::default(),
            sampled: Cost::default(),
            started_cpu_ms: usage::cpu_ms(),
            stopped: None,
            rankings: Default::default(),
            rng: Rng::new(clock::entropy()),
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.stopped.is_none()
    }

    pub(crate) fn stop(&mut self) {
        self.stopped = Some(self.elapsed_ms());
    }

    pub(super) fn stop_if_due(&mut self) {
        if clock::now().0 - self.started_ms >= self.options.duration_ms {
            self.stop();
        }
    }

    /// Returns the duration of the tracking, and the process's user and system time during it.
    pub(crate) fn elapsed_ms(&self) -> (i64, [u64; 2]) {
        self.stopped.unwrap_or_else(|| {
            let cpu_ms = usage::cpu_ms();
            let duration_ms = (clock::now().0 - self.started_ms).clamp(0, self.options.duration_ms);
            (duration_ms, std::array::from_fn(|mode| cpu_ms[mode].saturating_sub(self.started_cpu_ms[mode])))
        })
    }

    pub(super) fn note<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>, cost: Cost) {
        if !self.is_active() {
            return;
        }
        let is_sampled = self.rng.below(self.options.sample_ratio) == 0;
        for key in keys {
            let is_selected = self.options.slots.is_empty() || self.options.slots.contains(&slot_of(key).0);
            for (metric, amount) in cost.into_iter().enumerate() {
                self.all[metric] += amount;
                self.selected[metric] += if is_selected { amount } else { 0 };
                if is_selected && is_sampled {
                    self.sampled[metric] += amount;
                    if self.options.metrics[metric] {
                        self.rankings[metric].add(&key[..key.len().min(HOT_KEY_MAX_BYTES)], amount);
                    }
                }
            }
        }
    }

    /// Returns the most expensive keys by a metric, hottest first. The amounts are lower bounds.
    pub(crate) fn hottest(&self, metric: usize) -> Vec<(&[u8], u64)> {
        self.rankings[metric].top(self.options.count)
    }
}

/// For each key, its remaining weight, and the total amount added since it entered the table.
#[derive(Default)]
pub(super) struct Ranking<const KEYS_MAX: usize>(HashMap<Box<[u8]>, (u64, u64)>);

impl<const KEYS_MAX: usize> Ranking<KEYS_MAX> {
    pub(super) fn add(&mut self, key: &[u8], amount: u64) {
        if let Some((weight, given)) = self.0.get_mut(key) {
            *weight += amount;
            *given += amount;
            return;
        }
        if self.0.len() == KEYS_MAX {
            let mut weights: Vec<u64> = self.0.values().map(|&(weight, _)| weight).collect();
            let median = *weights.select_nth_unstable(KEYS_MAX / 2).1;
            self.0.retain(|_, (weight, _)| {
                *weight = weight.saturating_sub(median);
                *weight > 0
            });
        }
        self.0.insert(key.into(), (amount, amount));
    }

    pub(super) fn top(&self, count: usize) -> Vec<(&[u8], u64)> {
        let mut all: Vec<_> = self.0.iter().map(|(key, &(_, given))| (&**key, given)).collect();
        all.cold_sort_by_key(|&(key, given)| (std::cmp::Reverse(given), key));
        all.truncate(count);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_gets_hot_late_is_found_among_many() {
        let mut ranking = Ranking::<HOT_KEYS_TRACKED_MAX>::default();
        for number in 0..40_000u32 {
            ranking.add(&number.to_le_bytes(), 10);
            if number >= 20_000 && number.is_multiple_of(100) {
                ranking.add(b"hot", 10);
            }
            assert!(ranking.0.len() <= HOT_KEYS_TRACKED_MAX);
        }
        assert!(matches!(ranking.top(1)[..], [(b"hot", 1980..=2000)]));
    }
}
