//! The room that a node has promised to migrations, so that no two of them count on the same.

use std::time::{Duration, Instant};

use crate::cluster::plan::Space;
use crate::codec::{Decode, Encode};
use crate::ordered::VecMap;
use crate::types::ShardId;

/// A reservation that is not released ends at this age, unless its slots are arriving.
const LIFETIME: Duration = Duration::from_secs(15);

/// A source's request for room on one replica of its target.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(in crate::cluster) struct Request {
    /// A random number that names the reservation.
    pub(in crate::cluster) ticket: u64,
    pub(in crate::cluster) source: ShardId,
    /// What the first slot needs.
    pub(in crate::cluster) least: Space,
    /// What all slots need.
    pub(in crate::cluster) most: Space,
    /// What the replicas that are moving to the node still need. The node does not know their sizes.
    pub(in crate::cluster) moving_in: Space,
    /// A job waits for the migration, so a cache may evict keys for it.
    pub(in crate::cluster) may_evict: bool,
}

/// A node's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(in crate::cluster) enum Admission {
    /// The migration may take `space` of the `spare` room.
    Granted { space: Space, spare: Space },
    /// Room is about to be freed.
    Busy,
    /// The node has too little.
    Lacks { needed: Space, spare: Space },
}

struct Reservation {
    source: ShardId,
    target: ShardId,
    space: Space,
    since: Instant,
}

/// The reservations, by ticket.
#[derive(Default)]
pub(super) struct Ledger(VecMap<u64, Reservation>);

impl Ledger {
    pub(super) fn total(&self) -> Space {
        self.0.values().map(|reservation| reservation.space).sum()
    }

    /// Answers a request, given the `spare` room before any reservation. `is_freeing` says that the node is about to have more.
    ///
    /// A migration gets half of what is left, because its size is an estimate and clients write meanwhile. Only a single slot may
    /// take it all. When room is scarce, migrations take turns: side by side they would be tiny.
    pub(super) fn admit(
        &mut self,
        (request, target): (&Request, ShardId),
        spare: Space,
        is_freeing: bool,
        now: Instant,
    ) -> Admission {
        self.0.remove(&request.ticket);
        let reserved = self.total();
        let spare = spare - reserved - request.moving_in;
        let half = spare.scaled(1, 2);
        if !request.most.fits_in(half) && (is_freeing || reserved != Space::default()) {
            return Admission::Busy;
        }
        if !request.least.fits_in(spare) {
            return Admission::Lacks { needed: request.least, spare };
        }
        let space = request.most.zip(half, u64::min).zip(request.least, u64::max);
        self.0.insert(request.ticket, Reservation { source: request.source, target, space, since: now });
        Admission::Granted { space, spare }
    }

    /// The tickets and targets of a source's reservations.
    pub(super) fn of_source(&self, source: ShardId) -> Vec<(u64, ShardId)> {
        let own = self.0.iter().filter(|(_, reservation)| reservation.source == source);
        own.map(|(ticket, reservation)| (*ticket, reservation.target)).collect()
    }

    /// The sources that have reserved room for a target.
    pub(super) fn sources_of(&self, target: ShardId) -> Vec<ShardId> {
        self.0.values().filter(|it| it.target == target).map(|it| it.source).collect()
    }

    pub(super) fn release(&mut self, ticket: u64) {
        self.0.remove(&ticket);
    }

    /// Drops the reservations whose source has gone away. `is_arriving` is asked with a source and a target.
    pub(super) fn expire(&mut self, now: Instant, is_arriving: impl Fn(ShardId, ShardId) -> bool) {
        self.0.retain(|_, it| now < it.since + LIFETIME || is_arriving(it.source, it.target));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    fn memory(memory_bytes: u64) -> Space {
        Space { memory_bytes, disk_bytes: 0 }
    }

    /// Asks a node with 100 bytes to spare.
    fn ask(ledger: &mut Ledger, ticket: u64, least: u64, most: u64) -> Admission {
        let (least, most) = (memory(least), memory(most));
        let request = Request { ticket, source: ShardId(1), least, most, moving_in: memory(20), may_evict: false };
        ledger.admit((&request, ShardId(2)), memory(120), false, clock::instant())
    }

    fn granted(space: u64, spare: u64) -> Admission {
        Admission::Granted { space: memory(space), spare: memory(spare) }
    }

    #[test]
    fn a_migration_gets_half_of_the_room_and_a_single_slot_all() {
        assert_eq!(ask(&mut Ledger::default(), 1, 1, 500), granted(50, 100));
        assert_eq!(ask(&mut Ledger::default(), 1, 100, 500), granted(100, 100));
        let lacks = Admission::Lacks { needed: memory(101), spare: memory(100) };
        assert_eq!(ask(&mut Ledger::default(), 1, 101, 500), lacks);
    }

    #[test]
    fn no_room_is_promised_twice() {
        let mut ledger = Ledger::default();
        assert_eq!(ask(&mut ledger, 1, 1, 40), granted(40, 100));
        assert_eq!(ask(&mut ledger, 1, 1, 40), granted(40, 100), "a request may be repeated");
        assert_eq!(ask(&mut ledger, 2, 1, 40), Admission::Busy);
        assert_eq!(ask(&mut ledger, 2, 1, 30), granted(30, 60));
        ledger.release(1);
        assert_eq!(ledger.total(), memory(30));
    }

    #[test]
    fn an_abandoned_reservation_ends_when_its_slots_stop_arriving() {
        let mut ledger = Ledger::default();
        ask(&mut ledger, 1, 1, 40);
        let now = clock::instant();
        for (now, is_arriving, left) in [(now, false, 40), (now + LIFETIME, true, 40), (now + LIFETIME, false, 0)] {
            ledger.expire(now, |_, _| is_arriving);
            assert_eq!(ledger.total(), memory(left));
        }
    }
}
