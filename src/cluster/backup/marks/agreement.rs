//! Pure functions that decide whether the leaders' positions form a mark, and how long leaders may be paused for it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::backup::EntryId;
use crate::types::ShardId;

/// Bounds on the time limit of a hold. A hold pauses a leader's state machine for one round trip, and the longest
/// supported round trip is 250 ms.
const LIMIT_MIN: Duration = Duration::from_millis(20);
const LIMIT_MAX: Duration = Duration::from_millis(320);

/// For each shard, the last entry that its leader has passed to its state machine.
pub(super) type Positions = BTreeMap<ShardId, EntryId>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::cluster::backup) enum CutError {
    /// Detected before any shard is held.
    #[error("shard {} has no leader that answers", .0.0)]
    NoLeader(ShardId),
    /// The shard's leader was slow, or has changed.
    #[error("shard {} did not stand still long enough", .0.0)]
    Moved(ShardId),
}

/// Returns the positions of all shards if they are the same in two rounds. The second round must have begun after the
/// first ended. Positions only grow, so all shards were at these positions between the rounds.
pub(super) fn agree(shards: &[ShardId], first: &Positions, second: &Positions) -> Result<Positions, CutError> {
    let unmoved = |shard: &ShardId| match first.get(shard) {
        Some(position) if second.get(shard) == Some(position) => Ok((*shard, *position)),
        _ => Err(CutError::Moved(*shard)),
    };
    shards.iter().map(unmoved).collect()
}

/// Adapts the time limit of holds to slow nodes. After a failure, the interval between marks grows with the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Backoff {
    limit: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { limit: LIMIT_MIN }
    }
}

impl Backoff {
    /// Returns the time limit of the next hold.
    pub(super) fn limit(self) -> Duration {
        self.limit
    }

    /// Returns the time until the next periodic mark. It grows with the limit only after a failure, because a
    /// successful hold ends before its limit.
    pub(super) fn interval(self, configured: Duration, has_failed: bool) -> Duration {
        if has_failed { configured.mul_f64(self.limit.div_duration_f64(LIMIT_MIN * 2).max(1.0)) } else { configured }
    }

    pub(super) fn note_failure(&mut self) {
        self.limit = (self.limit * 2).min(LIMIT_MAX);
    }

    /// Halves the limit only if half would still be ample, so that a distant node does not fail every second mark.
    pub(super) fn note_success(&mut self, took: Duration) {
        if took * 4 <= self.limit {
            self.limit = (self.limit / 2).max(LIMIT_MIN);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LogIndex;

    #[test]
    fn every_shard_must_answer_the_same_twice() {
        let at = |all: &[(u32, u64, u64)]| -> Positions {
            all.iter()
                .map(|&(shard, term, index)| (ShardId(shard), EntryId { term, node: 1, index: LogIndex(index) }))
                .collect()
        };
        let (shards, first) = ([ShardId(1), ShardId(2)], at(&[(1, 1, 5), (2, 3, 9), (7, 1, 1)]));
        assert_eq!(agree(&shards, &first, &first), Ok(at(&[(1, 1, 5), (2, 3, 9)])));
        for second in [at(&[(1, 1, 5), (2, 3, 10)]), at(&[(1, 1, 5), (2, 4, 9)]), at(&[(1, 1, 5)])] {
            assert_eq!(agree(&shards, &first, &second), Err(CutError::Moved(ShardId(2))));
            assert_eq!(agree(&shards, &second, &first), Err(CutError::Moved(ShardId(2))));
        }
    }

    #[test]
    fn failures_lengthen_holds_and_intervals_up_to_a_bound() {
        let (mut backoff, second) = (Backoff::default(), Duration::from_secs(1));
        let mut fail = || {
            backoff.note_failure();
            (backoff.limit().as_millis(), backoff.interval(second, true).as_secs())
        };
        assert_eq!([(); 5].map(|()| fail()), [(40, 1), (80, 2), (160, 4), (320, 8), (320, 8)]);
        backoff.note_success(Duration::from_millis(100));
        assert_eq!((backoff.limit(), backoff.interval(second, false)), (LIMIT_MAX, second));
        (0..4).for_each(|_| backoff.note_success(Duration::from_millis(1)));
        assert_eq!(backoff, Backoff::default());
    }
}
