//! Decides when the proposer may close an entry while others are in flight.
//!
//! An entry costs far more than a command in it, so with a short round trip, commands wait for the entry in flight and
//! fill the next one. With a long round trip, that wait could double their latency, so several entries are in flight.

use std::time::Duration;

use crate::limits::PROPOSALS_IN_FLIGHT_MAX;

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

/// `round_trip` is the round-trip time to a quorum. `sync` is the fsync time, or zero if entries wait for no fsync.
pub(super) fn pace(in_flight: usize, is_full: bool, round_trip: Duration, sync: Duration) -> Pace {
    let interval = sync.max(INTERVAL_MIN).max(round_trip / PROPOSALS_IN_FLIGHT_MAX as u32);
    if in_flight == 0 || (is_full && in_flight < FULL_IN_FLIGHT_MAX) {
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
    fn only_a_long_link_or_a_full_entry_adds_entries_in_flight() {
        let ms = Duration::from_millis;
        for (in_flight, is_full, round_trip_ms, sync_ms, expected) in [
            (0, false, 0, 0, Pace::Now),
            (1, false, 1, 0, Pace::Later),
            (1, true, 1, 5, Pace::Now),
            (2, true, 1, 5, Pace::Later),
            (1, false, 5, 1, Pace::After(ms(2))),
            (3, false, 5, 1, Pace::Later),
            (5, false, 60, 2, Pace::After(ms(10))),
            (6, true, 60, 2, Pace::Later),
            (1, false, 60, 25, Pace::After(ms(25))),
            (1, false, 60, 300, Pace::Later),
        ] {
            let found = pace(in_flight, is_full, ms(round_trip_ms), ms(sync_ms));
            assert_eq!(found, expected, "{in_flight} in flight, round trip {round_trip_ms} ms, sync {sync_ms} ms");
        }
    }
}
