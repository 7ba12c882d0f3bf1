//! How commands and steps wait in the line.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::Work;
use super::line::{Mode, Ticket};
use crate::clock;
use crate::limits::LOCK_WAIT_MAX;
use crate::raft::Role;
use crate::shard::{CommandBatch, Shard, WatchId};
use crate::stats::planted::Bug;
use crate::types::Slot;

impl Shard {
    /// Whether this replica leads and a slot of the batch is locked.
    #[inline]
    pub(in crate::shard) fn meets_lock(&self, batch: &CommandBatch) -> bool {
        self.locks.has_locks() && self.locks.line.is_any_locked(&batch.needs().to_vec()) && self.is_leader()
    }

    /// The slots that a conditional transaction needs for its watch.
    pub(in crate::shard) fn watched_slots(&self, watch: WatchId) -> Vec<Slot> {
        if self.queue.takes_lock_steps() && !self.counters.planted.has(Bug::GuardWithoutWatches) {
            self.events.watches().slots(watch)
        } else {
            Vec::new()
        }
    }

    /// Waits for the end of the transactions that are prepared now, whose clients may have been answered. A read of all keys
    /// passes locks, and would miss their writes. Returns false if they last too long.
    pub(in crate::shard) async fn outwait_prepared(&self, matters: impl Fn(&Work) -> bool) -> bool {
        const POLL: Duration = Duration::from_millis(1);
        let until = clock::instant() + LOCK_WAIT_MAX;
        let mut ids: Vec<_> = self
            .locks
            .with_locks(|locks| locks.transactions().filter(|it| matters(&it.work)).map(|it| it.id).collect());
        loop {
            self.locks.with_locks(|locks| ids.retain(|id| locks.get(*id).is_some_and(|it| it.phase.is_prepared())));
            if ids.is_empty() || (clock::instant() >= until && !self.locks.is_occupied()) {
                return ids.is_empty();
            }
            self.locks.hasten_commits();
            tokio::time::sleep(POLL).await;
        }
    }

    /// Enters the line and waits for its turn. `None` if that has not come in time, or this replica does not lead.
    pub(in crate::shard) async fn wait_in_line(&self, slots: Vec<Slot>, mode: Mode, until: Instant) -> Option<Ticket> {
        let ticket = self.locks.take_ticket(slots, mode);
        if ticket.is_granted() {
            return Some(ticket);
        }
        // Whoever takes locks may hold others meanwhile, and asks again instead.
        let is_patient = || mode == Mode::Shared && self.locks.is_occupied();
        if clock::instant() >= until && !is_patient() {
            return None;
        }
        let time_is_over = async {
            tokio::time::sleep_until(until.into()).await;
            while is_patient() {
                tokio::time::sleep(LOCK_WAIT_MAX).await;
            }
        };
        self.counters.cross_shard.lock_waits.fetch_add(1, Relaxed);
        let mut leadership = self.leadership();
        let other_leads = async {
            let _ = leadership.wait_for(|now| now.role != Role::Leader).await;
        };
        let is_granted = tokio::select! {
            biased;
            () = ticket.granted() => true,
            () = other_leads => false,
            () = time_is_over => false,
        };
        is_granted.then_some(ticket)
    }
}
