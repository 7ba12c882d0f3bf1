//! Admission control: bounds the groups that a node has in flight.
//!
//! Without a bound, a burst takes thousands of locks at once. Their holders then wait for the CPU until the leaders
//! consider them abandoned, and all are retried. Requests beyond the bound wait without locks, and form large groups,
//! which are far cheaper.
//!
//! The *width* of a group estimates the number of independent transactions into which it could split: it counts the
//! jobs that have added a new lock name, and merged pipelines count as one. A group occupies that many *places*.

use std::time::{Duration, Instant};

use crate::ordered::VecMap;

const PLACES: usize = 64;
/// A group of this width takes no further job that needs a new lock name.
pub(super) const WIDTH_MAX: usize = 256;
const PATIENCE_MIN: Duration = Duration::from_millis(250);
const PATIENCE_PER_WIDTH: Duration = Duration::from_millis(10);
/// Replaces `patience` while the node is overloaded. It is finite, because the groups may be waiting for a long script.
pub(super) const OVERLOAD_PATIENCE: Duration = Duration::from_secs(10);

/// Returns how long a group may wait for a lock or a leader before other requests proceed without it. A greater `width`
/// gets longer: such a group mostly waits for other large groups, which are slow, and costs more to split.
pub(super) fn patience(width: usize) -> Duration {
    PATIENCE_MIN.max(PATIENCE_PER_WIDTH * width.min(WIDTH_MAX) as u32)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim(u64);

#[derive(Default)]
pub(super) struct Places {
    /// The width and start time of each group.
    held: VecMap<Claim, (usize, Instant)>,
    taken: usize,
    claims: u64,
    /// A group has ended since the last call of [`reclaim`](Self::reclaim).
    has_progress: bool,
}

impl Places {
    pub(super) fn are_all_taken(&self) -> bool {
        self.taken >= PLACES
    }

    /// Takes `width` places, even if fewer are free.
    pub(super) fn take(&mut self, width: usize, now: Instant) -> Claim {
        (self.taken, self.claims) = (self.taken + width, self.claims + 1);
        self.held.insert(Claim(self.claims), (width, now));
        Claim(self.claims)
    }

    pub(super) fn give_back(&mut self, claim: Claim) {
        if let Some((count, _)) = self.held.remove(&claim) {
            (self.taken, self.has_progress) = (self.taken - count, true);
        }
    }

    /// If no group has ended since the last call, frees the places of groups that have exceeded their `patience`. These
    /// may be waiting for a lost shard or a long script, which must not block other requests.
    pub(super) fn reclaim(&mut self, now: Instant, is_overloaded: bool) {
        if !std::mem::take(&mut self.has_progress) {
            self.held.retain(|_, &mut (width, begun)| {
                now < begun + if is_overloaded { OVERLOAD_PATIENCE } else { patience(width) }
            });
            self.taken = self.held.values().map(|(count, _)| count).sum();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_reclaimed_only_from_late_groups_and_only_while_none_ends() {
        let (mut places, begun) = (Places::default(), crate::clock::instant());
        let claims = Vec::from_iter((0..=PLACES).map(|_| places.take(1, begun)));
        places.reclaim(begun + PATIENCE_MIN / 2, false);
        places.reclaim(begun + OVERLOAD_PATIENCE / 2, true);
        assert!(places.are_all_taken());
        places.give_back(claims[0]);
        places.reclaim(begun + PATIENCE_MIN, false);
        assert!(places.are_all_taken());
        let wide = places.take(WIDTH_MAX, begun);
        places.reclaim(begun + PATIENCE_MIN, false);
        claims.into_iter().for_each(|claim| places.give_back(claim));
        assert!(places.are_all_taken(), "the wide group has more patience");
        places.give_back(wide);
        assert_eq!(places.taken, 0);
    }
}
