//! The progress, findings and rate limit of the scrub, a background check for corrupt files and diverged replicas.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clock;
use crate::ordered::VecMap;
use crate::types::ShardId;

/// The longest sleep of a throttled reader, so that it notices a shutdown or a new rate.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// A kind of problem that lasts until the scrub sees it resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    /// A snapshot file is corrupt and has not been replaced yet.
    Snapshot,
    /// Replicas differ, and no majority agrees.
    Conflict,
}

#[derive(Default)]
pub(crate) struct ScrubStats {
    /// `SCRUB` has requested a pass that has not begun.
    pub(crate) is_requested: AtomicBool,
    pub(crate) is_running: AtomicBool,
    pub(crate) passes: AtomicU64,
    /// When the last pass ended, in ms since the Unix epoch; 0 before the first.
    pub(crate) last_pass_ms: AtomicI64,
    /// Comparisons that covered all slots on all replicas of a shard.
    pub(crate) comparisons: AtomicU64,
    /// Comparisons of a shard's replicas that missed a replica or ended early.
    pub(crate) incomplete_comparisons: AtomicU64,
    /// Corrupt files and diverged replicas found on this node, by the scrub or by any other read.
    pub(crate) findings: AtomicU64,
    last_finding: Mutex<String>,
    problems: Mutex<VecMap<(ShardId, Topic), String>>,
    throttle: Mutex<Throttle>,
}

impl ScrubStats {
    pub(crate) fn note_finding(&self, text: &str) {
        text.clone_into(&mut self.last_finding.lock());
        self.findings.fetch_add(1, Relaxed);
    }

    /// Returns the latest finding, or an empty string.
    pub(crate) fn last_finding(&self) -> String {
        self.last_finding.lock().clone()
    }

    /// Raises a problem, or clears it with `None`.
    pub(crate) fn set_problem(&self, shard: ShardId, topic: Topic, text: Option<String>) {
        let Some(text) = text else {
            self.problems.lock().remove(&(shard, topic));
            return;
        };
        if self.problems.lock().insert((shard, topic), text.clone()).is_none() {
            tracing::error!(shard = shard.0, "{text}");
            self.note_finding(&text);
        }
    }

    pub(crate) fn has_problem(&self, shard: ShardId, topic: Topic) -> bool {
        self.problems.lock().contains_key(&(shard, topic))
    }

    /// Removes the problems of shards for which `is_here` is false.
    pub(crate) fn retain_problems(&self, is_here: impl Fn(ShardId) -> bool) {
        self.problems.lock().retain(|(shard, _), _| is_here(*shard));
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        self.problems.lock().values().cloned().collect()
    }

    /// Changes the rate limit, even for readers that are already waiting.
    pub(crate) fn set_rate(&self, bytes_per_second: u64) {
        let mut throttle = self.throttle.lock();
        throttle.advance(clock::instant());
        throttle.bytes_per_second = bytes_per_second;
    }

    /// Returns the bytes that the scrub has read since the process started.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.throttle.lock().charged
    }

    /// Counts bytes that were read, and sleeps until the rate limit allows them. Returns false if cancelled meanwhile.
    pub(crate) fn pace(&self, bytes: usize, is_cancelled: impl Fn() -> bool) -> bool {
        let ticket = self.throttle.lock().charge(bytes as u64, clock::instant());
        while !is_cancelled() {
            let Some(wait) = self.throttle.lock().wait_for(ticket, clock::instant()) else { return true };
            std::thread::sleep(wait.min(SLEEP_MAX));
        }
        false
    }
}

/// Pays off charged bytes at a fixed rate, oldest first. Idle time earns no credit, so there are no bursts.
#[derive(Default)]
struct Throttle {
    bytes_per_second: u64,
    charged: u64,
    paid: u64,
    paid_at: Option<Instant>,
}

impl Throttle {
    fn advance(&mut self, now: Instant) {
        let elapsed = self.paid_at.replace(now).map(|at| now.saturating_duration_since(at)).unwrap_or_default();
        let earned = (elapsed.as_secs_f64() * self.bytes_per_second as f64).round() as u64;
        self.paid = self.paid.saturating_add(earned).min(self.charged);
    }

    fn charge(&mut self, bytes: u64, now: Instant) -> u64 {
        self.advance(now);
        self.charged += bytes;
        self.charged
    }

    fn wait_for(&mut self, ticket: u64, now: Instant) -> Option<Duration> {
        self.advance(now);
        let owed = ticket.saturating_sub(self.paid);
        (owed > 0).then(|| Duration::from_secs_f64(owed as f64 / self.bytes_per_second.max(1) as f64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_share_the_rate_and_idle_time_earns_nothing() {
        let start = clock::instant();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut throttle = Throttle { bytes_per_second: 100, ..Throttle::default() };
        let (first, second) = (throttle.charge(100, at(0)), throttle.charge(200, at(0)));
        assert_eq!(throttle.wait_for(second, at(0)), Some(Duration::from_secs(3)));
        assert_eq!(throttle.wait_for(first, at(1)), None);
        assert_eq!(throttle.wait_for(second, at(1)), Some(Duration::from_secs(2)));
        let later = throttle.charge(100, at(1000));
        assert_eq!(throttle.wait_for(later, at(1000)), Some(Duration::from_secs(1)));
    }
}
