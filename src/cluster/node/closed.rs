//! The replicas that this node should have but has not opened, each with the reason and its next retry.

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
/// The longest time between two attempts.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// For how long a replica has to serve before its failures are forgotten.
const SOUND_AFTER: Duration = Duration::from_secs(60);
/// For how long a replica that is to be closed stays open when the others cannot do without it, before they are asked again.
const KEPT_FOR: Duration = Duration::from_secs(3);
/// So often a replica may stop soon after it was opened before it is copied from its leader.
const STOPS_MAX: u32 = 2;

/// The replicas that are to be here and are not open.
pub(in crate::cluster) struct Closed {
    replicas: Mutex<VecMap<ShardId, Attempts>>,
    /// Taken while files are read, and not while other nodes are waited for.
    pub(in crate::cluster) turns: Semaphore,
    /// Signalled when a replica was opened or closed.
    pub(in crate::cluster) changed: Notify,
}

/// What was tried with one of them.
struct Attempts {
    is_busy: bool,
    failures: u32,
    /// How often it has stopped soon after it was opened.
    stops: u32,
    /// The attempt before has found damage.
    was_damaged: bool,
    /// The time of the next retry, or the time when it was opened.
    at: Instant,
    why: Option<String>,
}

impl Default for Attempts {
    fn default() -> Self {
        Self { is_busy: false, failures: 0, stops: 0, was_damaged: false, at: clock::instant(), why: None }
    }
}

/// Why a replica has stopped.
#[derive(Clone, Copy)]
pub(in crate::cluster) enum Stop {
    /// It is of another history than its leader: opening it again is of no use.
    Foreign,
    /// After an error, against which this helps.
    Failed(Remedy),
}

impl Default for Closed {
    fn default() -> Self {
        Self { replicas: Mutex::default(), turns: Semaphore::new(OPENING_MAX), changed: Notify::new() }
    }
}

impl Closed {
    /// Whether a replica is due to be opened, closed or deleted. Returns true once for each attempt.
    pub(in crate::cluster) fn begin(&self, id: ShardId) -> bool {
        let mut replicas = self.replicas.lock();
        let attempts = replicas.entry(id).or_default();
        let now = clock::instant();
        !attempts.is_busy && attempts.at <= now && !std::mem::replace(&mut attempts.is_busy, true)
    }

    /// Notes that there are files of a replica.
    pub(in crate::cluster) fn note(&self, id: ShardId) {
        self.replicas.lock().entry(id).or_default();
    }

    /// All replicas that may have files here, open or not.
    pub(in crate::cluster) fn known(&self) -> Vec<ShardId> {
        self.replicas.lock().keys().copied().collect()
    }

    /// Notes that a replica is deleted.
    pub(in crate::cluster) fn forget(&self, id: ShardId) {
        self.replicas.lock().remove(&id);
        self.changed.notify_one();
    }

    /// Notes that a replica is open.
    pub(in crate::cluster) fn opened(&self, id: ShardId) {
        if let Some(attempts) = self.replicas.lock().get_mut(&id) {
            (attempts.is_busy, attempts.at, attempts.why) = (false, clock::instant(), None);
            attempts.was_damaged = false;
        }
        self.changed.notify_one();
    }

    /// Notes that a replica which is to be closed stays open for now.
    pub(in crate::cluster) fn keep(&self, id: ShardId) {
        if let Some(attempts) = self.replicas.lock().get_mut(&id) {
            (attempts.is_busy, attempts.at) = (false, clock::instant() + KEPT_FOR);
        }
    }

    /// Notes that a replica has stopped by itself.
    pub(in crate::cluster) fn stopped(&self, id: ShardId, why: Stop) {
        if let Some(attempts) = self.replicas.lock().get_mut(&id) {
            let is_soon = attempts.at.elapsed() < SOUND_AFTER;
            attempts.stops = match why {
                Stop::Foreign => STOPS_MAX,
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

    /// Records that a replica's files seem damaged. Returns whether they did at the last attempt too, since a disk error
    /// may be transient.
    pub(in crate::cluster) fn is_damaged_again(&self, id: ShardId) -> bool {
        let mut replicas = self.replicas.lock();
        replicas.get_mut(&id).is_some_and(|attempts| std::mem::replace(&mut attempts.was_damaged, true))
    }

    /// Whether a replica keeps stopping. Returns true once for each series of stops.
    pub(in crate::cluster) fn is_spoilt(&self, id: ShardId) -> bool {
        let mut replicas = self.replicas.lock();
        let Some(attempts) = replicas.get_mut(&id).filter(|attempts| attempts.stops >= STOPS_MAX) else { return false };
        attempts.stops = 0;
        true
    }

    /// Records why a replica is closed, and schedules a retry. Returns whether the reason is new.
    pub(in crate::cluster) fn failed(&self, id: ShardId, why: &str) -> bool {
        let mut replicas = self.replicas.lock();
        let Some(attempts) = replicas.get_mut(&id) else { return false };
        if attempts.why.is_none() && attempts.at.elapsed() >= SOUND_AFTER {
            attempts.failures = 0;
        }
        let pause = (RETRY_MIN * 2u32.saturating_pow(attempts.failures)).min(RETRY_MAX);
        (attempts.is_busy, attempts.at) = (false, clock::instant() + pause);
        attempts.failures = attempts.failures.saturating_add(1);
        let is_news = attempts.why.as_deref() != Some(why);
        attempts.why = Some(why.to_owned());
        is_news
    }

    /// Tries at once what waits for its next attempt.
    pub(in crate::cluster) fn hurry(&self) {
        let mut replicas = self.replicas.lock();
        replicas.values_mut().filter(|attempts| attempts.why.is_some()).for_each(|it| it.at = clock::instant());
        drop(replicas);
        self.changed.notify_one();
    }

    /// Why replicas are closed that could not be opened.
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
            assert!(!closed.is_spoilt(id), "what passes never costs the data");
        }
        closed.stopped(id, Stop::Failed(Remedy::Rebuild));
        assert!(!closed.is_spoilt(id), "that can happen");
        closed.stopped(id, Stop::Failed(Remedy::Rebuild));
        assert!(closed.is_spoilt(id) && !closed.is_spoilt(id));
        assert!(!closed.is_damaged_again(id) && closed.is_damaged_again(id));
        closed.opened(id);
        assert!(!closed.is_damaged_again(id), "it was sound in between");
    }
}
