//! Decides when the proposer may close an entry while others are in flight.
//!
//! An entry costs far more than a command in it, so with a short round trip, commands wait for the entry in flight and
//! fill the next one. With a long round trip or a slow disk, that wait could double their latency, so several entries
//! are in flight.

use std::time::Duration;

use crate::limits::{LOG_SYNCS_IN_FLIGHT_MAX, PROPOSALS_IN_FLIGHT_MAX};

/// Minimum interval between paced entries. A shorter one would save too little latency to pay for the extra entries.
const INTERVAL_MIN: Duration = Duration::from_millis(2);
/// A full entry is not delayed while fewer than this many are in flight. Two keep the disk and the state machine busy.
const FULL_IN_FLIGHT_MAX: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    Now,
    /// This long after the previous entry.
    After(Duration),
    /// Not before an entry in flight is applied or abandoned.
    Later,
}

/// The way of an entry to its commit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Path {
    /// The round-trip time to a quorum.
    pub(super) round_trip: Duration,
    /// The fsync time, or zero if entries wait for no fsync.
    pub(super) sync: Duration,
    /// How many fsyncs the log overlaps.
    pub(super) syncs_max: usize,
}

const _: () = assert!(LOG_SYNCS_IN_FLIGHT_MAX <= PROPOSALS_IN_FLIGHT_MAX);

pub(super) fn pace(in_flight: usize, is_full: bool, Path { round_trip, sync, syncs_max }: Path) -> Pace {
    let interval = sync.max(INTERVAL_MIN).max(round_trip / PROPOSALS_IN_FLIGHT_MAX as u32);
    // On a long link, the first commands would take all places, and the others would wait for a round trip.
    let unpaced_max = if round_trip < interval { syncs_max } else { 1 };
    if in_flight < unpaced_max || (is_full && in_flight < FULL_IN_FLIGHT_MAX) {
        Pace::Now
    } else if in_flight < PROPOSALS_IN_FLIGHT_MAX && interval * in_flight as u32 <= round_trip {
        Pace::After(interval)
    } else {
        Pace::Later
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_link_a_slow_disk_or_a_full_entry_adds_entries_in_flight() {
        let ms = Duration::from_millis;
        for (in_flight, is_full, round_trip_ms, sync_ms, syncs_max, expected) in [
            (0, false, 0, 0, 1, Pace::Now),
            (1, false, 1, 0, 1, Pace::Later),
            (1, true, 1, 5, 1, Pace::Now),
            (2, true, 1, 5, 1, Pace::Later),
            (1, false, 5, 1, 1, Pace::After(ms(2))),
            (3, false, 5, 1, 1, Pace::Later),
            (5, false, 60, 2, 4, Pace::After(ms(10))),
            (6, true, 60, 2, 4, Pace::Later),
            (1, false, 60, 25, 4, Pace::After(ms(25))),
            (1, false, 60, 300, 1, Pace::Later),
            (3, false, 60, 300, 4, Pace::Now),
            (3, false, 0, 1, 4, Pace::Now),
            (4, true, 0, 1, 4, Pace::Later),
        ] {
            let path = Path { round_trip: ms(round_trip_ms), sync: ms(sync_ms), syncs_max };
            assert_eq!(pace(in_flight, is_full, path), expected, "{in_flight} in flight, {path:?}");
        }
    }
}
