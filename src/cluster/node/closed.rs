//! Tracks the attempts to open, close and delete this node's replicas, with each failure's reason and the next retry.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use super::shard_factory::OPENING_MAX;
use crate::clock;
use crate::ordered::VecMap;
use crate::shard::Remedy;
use crate::types::ShardId;

/// The delay before the first retry. It doubles with each failure.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// How long a replica must stay open before its failure counts are reset.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// The delay before rechecking a replica that should close, but that its raft group may still need.
const RECHECK_DELAY: Duration = Duration::from_secs(3);
/// A replica is rebuilt once it has stopped this often in quick succession with an error whose remedy is a rebuild.
const STOPS_MAX: u32 = 2;

/// The retry state of every replica that may have files on this node.
pub(in crate::cluster) struct Closed {
    replicas: Mutex<VecMap<ShardId, Attempts>>,
    /// Limits concurrent opens. Held while files are read, but not while waiting for other nodes.
    pub(in crate::cluster) turns: Semaphore,
    /// Wakes the controller, for example when a replica was opened or deleted.
    pub(in crate::cluster) changed: Notify,
}

struct Attempts {
    is_busy: bool,
    failures: u32,
    /// The stops in quick succession whose remedy is a rebuild. Divergence sets this to `STOPS_MAX`.
    stops: u32,
    /// Whether an attempt has found corruption since the replica was last open.
    was_damaged: bool,
    /// The time of the next retry, or when the replica was opened.
    at: Instant,
    why: Option<String>,
}

impl Default for Attempts {
    fn default() -> Self {
        Self { is_busy: false, failures: 0, stops: 0, was_damaged: false, at: clock::instant(), why: None }
    }
}

#[derive(Clone, Copy)]
pub(in crate::cluster) enum Stop {
    /// The replica has diverged from its leader, so reopening it is useless.
    Diverged,
    Failed(Remedy),
}

impl Default for Closed {
    fn default() -> Self {
        Self { replicas: Mutex::default(), turns: Semaphore::new(OPENING_MAX), changed: Notify::new() }
    }
}

impl Closed {
    /// Starts an attempt to open, close or delete a replica. Returns `false` if one is running or none is due yet.
    pub(in crate::cluster) fn begin(&self, id: ShardId) -> bool {
        let mut replicas = self.replicas.lock();
        let attempts = replicas.entry(id).or_default();
        let now = clock::instant();
        !attempts.is_busy && attempts.at <= now && !std::mem::replace(&mut attempts.is_busy, true)
    }

    pub(in crate::cluster) fn note(&self, id: ShardId) {
        self.replicas.lock().entry(id).or_default();
    }

    /// Returns all replicas that may have files on this node, open or not.
    pub(in crate::cluster) fn known(&self) -> Vec<ShardId> {
        self.replicas.lock().keys().copied().collect()
    }

    pub(in crate::cluster) fn forget(&self, id: ShardId) {
        self.replicas.lock().remove(&id);
        self.changed.notify_one();
    }

    pub(in crate::cluster) fn opened(&self, id: ShardId) {
        if let Some(attempts) = self.replicas.lock().get_mut(&id) {
            (attempts.is_busy, attempts.at, attempts.why) = (false, clock::instant(), None);
            attempts.was_damaged = false;
        }
        self.changed.notify_one();
    }

    /// Ends an attempt to close or delete a replica without doing so, and schedules another.
    pub(in crate::cluster) fn keep(&self, id: ShardId) {
        if let Some(attempts) = self.replicas.lock().get_mut(&id) {
            (attempts.is_busy, attempts.at) = (false, clock::instant() + RECHECK_DELAY);
        }
    }

    /// Records that a replica has stopped on its own.
    pub(in crate::cluster) fn stopped(&self, id: ShardId, why: Stop) {
        if let Some(attempts) = self.replicas.lock().get_mut(&id) {
            let is_soon = attempts.at.elapsed() < STABLE_AFTER;
            attempts.stops = match why {
                Stop::Diverged => STOPS_MAX,
                Stop::Failed(Remedy::Rebuild) => {
                    if is_soon {
                        attempts.stops + 1
                    } else {
                        1
                    }
                }
                Stop::Failed(Remedy::TryAgain) => attempts.stops,
            };
        }
    }

    /// Records that a replica's files seem corrupt. Returns whether they already did since it was last open,
    /// because a disk error may be transient.
    pub(in crate::cluster) fn is_damaged_again(&self, id: ShardId) -> bool {
        let mut replicas = self.replicas.lock();
        replicas.get_mut(&id).is_some_and(|attempts| std::mem::replace(&mut attempts.was_damaged, true))
    }

    /// Returns whether a replica keeps stopping or has diverged. If so, resets its count of stops.
    pub(in crate::cluster) fn take_keeps_failing(&self, id: ShardId) -> bool {
        let mut replicas = self.replicas.lock();
        let Some(attempts) = replicas.get_mut(&id).filter(|attempts| attempts.stops >= STOPS_MAX) else { return false };
        attempts.stops = 0;
        true
    }

    /// Records why a replica is closed, and schedules a retry. Returns whether the reason changed.
    pub(in crate::cluster) fn failed(&self, id: ShardId, why: &str) -> bool {
        let mut replicas = self.replicas.lock();
        let Some(attempts) = replicas.get_mut(&id) else { return false };
        if attempts.why.is_none() && attempts.at.elapsed() >= STABLE_AFTER {
            attempts.failures = 0;
        }
        let pause = (RETRY_MIN * 2u32.saturating_pow(attempts.failures)).min(RETRY_MAX);
        (attempts.is_busy, attempts.at) = (false, clock::instant() + pause);
        attempts.failures = attempts.failures.saturating_add(1);
        let is_news = attempts.why.as_deref() != Some(why);
        attempts.why = Some(why.to_owned());
        is_news
    }

    /// Makes all retries of failed replicas due immediately.
    pub(in crate::cluster) fn hurry(&self) {
        let mut replicas = self.replicas.lock();
        replicas.values_mut().filter(|attempts| attempts.why.is_some()).for_each(|it| it.at = clock::instant());
        drop(replicas);
        self.changed.notify_one();
    }

    /// Returns the latest error of each replica that is closed after a failure.
    pub(super) fn reasons(&self) -> VecMap<ShardId, String> {
        let replicas = self.replicas.lock();
        replicas.iter().filter_map(|(id, attempts)| Some((*id, attempts.why.clone()?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_fails_is_tried_again_less_and_less_often() {
        let (closed, id) = (Closed::default(), ShardId(3));
        assert!(closed.begin(id) && !closed.begin(id), "one attempt at a time");
        assert!(closed.failed(id, "no memory"));
        assert!(!closed.begin(id), "not at once");
        let due = |closed: &Closed| closed.replicas.lock()[&id].at.saturating_duration_since(clock::instant());
        let mut last = due(&closed);
        for _ in 0..10 {
            assert!(!closed.failed(id, "no memory"), "it is known");
            assert!(due(&closed) >= last && due(&closed) <= RETRY_MAX);
            last = due(&closed).min(RETRY_MAX / 2);
        }
        assert_eq!(closed.reasons(), VecMap::from([(id, "no memory".to_owned())]));
        closed.replicas.lock().get_mut(&id).expect("known").at = clock::instant();
        assert!(closed.begin(id));
        closed.failed(id, "no memory");
        assert!(!closed.begin(id));
        closed.hurry();
        assert!(closed.begin(id));
        closed.opened(id);
        assert!(closed.reasons().is_empty());
        for _ in 0..5 {
            closed.stopped(id, Stop::Failed(Remedy::TryAgain));
            assert!(!closed.take_keeps_failing(id), "what passes never costs the data");
        }
        closed.stopped(id, Stop::Failed(Remedy::Rebuild));
        assert!(!closed.take_keeps_failing(id), "that can happen");
        closed.stopped(id, Stop::Failed(Remedy::Rebuild));
        assert!(closed.take_keeps_failing(id) && !closed.take_keeps_failing(id));
        assert!(!closed.is_damaged_again(id) && closed.is_damaged_again(id));
        closed.opened(id);
        assert!(!closed.is_damaged_again(id), "it was sound in between");
    }
}
