//! Tracks the space that a node has reserved for migrations, so that no space is granted twice.

use std::time::{Duration, Instant};

use crate::cluster::plan::Space;
use crate::codec::{Decode, Encode};
use crate::ordered::VecMap;
use crate::types::ShardId;

/// An unreleased reservation expires at this age, unless its slots are still arriving.
const LIFETIME: Duration = Duration::from_secs(15);

/// A source's request for space on one replica of its target.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(in crate::cluster) struct Request {
    /// A random ID for the reservation.
    pub(in crate::cluster) ticket: u64,
    pub(in crate::cluster) source: ShardId,
    /// The space needed for the first slot.
    pub(in crate::cluster) least: Space,
    /// The space needed for all slots.
    pub(in crate::cluster) most: Space,
    /// The space that replicas moving to the node still need. The source computes it from all nodes' reports.
    pub(in crate::cluster) moving_in: Space,
    /// Whether the node may evict keys or use its overdraft. Set while a resharding job is running.
    pub(in crate::cluster) may_evict: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(in crate::cluster) enum Admission {
    /// The migration may use `space` out of `spare`.
    Granted { space: Space, spare: Space },
    /// Space is reserved for other migrations or is about to be freed, so the source should retry.
    Busy,
    /// The node has too little space.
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

    /// Decides a request. `spare` is the spare space before subtracting reservations, and `is_freeing` means that more
    /// is about to be freed.
    ///
    /// A migration gets at most half of the remaining space, because its size is an estimate and clients keep writing.
    /// It gets more only if its first slot needs more. When space is scarce, migrations run one at a time, because
    /// concurrent ones would each be tiny.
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

    /// Returns the ticket and target of each of a source's reservations.
    pub(super) fn of_source(&self, source: ShardId) -> Vec<(u64, ShardId)> {
        let own = self.0.iter().filter(|(_, reservation)| reservation.source == source);
        own.map(|(ticket, reservation)| (*ticket, reservation.target)).collect()
    }

    pub(super) fn sources_of(&self, target: ShardId) -> Vec<ShardId> {
        self.0.values().filter(|it| it.target == target).map(|it| it.source).collect()
    }

    pub(super) fn release(&mut self, ticket: u64) {
        self.0.remove(&ticket);
    }

    /// Drops abandoned reservations. `is_arriving(source, target)` says whether the target is still receiving slots.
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

    /// Requests memory from a node that has 100 bytes to spare.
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
