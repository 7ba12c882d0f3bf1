//! Lets commands and steps wait for locks.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::Work;
use super::line::{Mode, Ticket};
use super::names::LockName;
use crate::clock;
use crate::limits::LOCK_WAIT_MAX;
use crate::raft::Role;
use crate::shard::{CommandBatch, Shard, WatchId};
use crate::stats::planted::Bug;
use crate::types::Slot;

impl Shard {
    /// Returns whether this replica leads and a lock conflicts with the batch.
    #[inline]
    pub(in crate::shard) fn meets_lock(&self, batch: &CommandBatch) -> bool {
        self.locks.has_locks() && self.locks.line.is_any_locked(&batch.lock_names()) && self.is_leader()
    }

    /// Returns the slots of a watch's keys, which the guard of the transaction's EXEC must include.
    pub(in crate::shard) fn watched_slots(&self, watch: WatchId) -> Vec<Slot> {
        if self.counters.planted.has(Bug::GuardWithoutWatches) {
            Vec::new()
        } else {
            self.events.watches().slots(watch)
        }
    }

    /// Waits until the currently prepared transactions whose work `matters` have finished. Their clients may already
    /// have replies, so a read that ignores locks must not miss their writes. Returns false on timeout.
    pub(in crate::shard) async fn wait_for_prepared(&self, matters: impl Fn(&Work) -> bool) -> bool {
        const POLL: Duration = Duration::from_millis(1);
        let until = clock::instant() + LOCK_WAIT_MAX;
        let mut ids: Vec<_> = self
            .locks
            .with_locks(|locks| locks.transactions().filter(|it| matters(&it.work)).map(|it| it.id).collect());
        loop {
            self.locks.with_locks(|locks| ids.retain(|id| locks.get(*id).is_some_and(|it| it.phase.is_prepared())));
            if ids.is_empty() || (clock::instant() >= until && self.locks.has_stuck_lock()) {
                return ids.is_empty();
            }
            self.locks.hasten_commits();
            tokio::time::sleep(POLL).await;
        }
    }

    /// Joins the line and waits for the ticket to be granted. Returns `None` on timeout or loss of leadership.
    pub(in crate::shard) async fn wait_in_line(
        &self,
        names: Vec<LockName>,
        mode: Mode,
        until: Instant,
    ) -> Option<Ticket> {
        wait_for_turn(self, self.locks.take_ticket(names, mode), mode, until, false).await
    }
}

/// With `is_brief`, the wait also ends as soon as the ticket is parked.
pub(super) async fn wait_for_turn(
    shard: &Shard,
    ticket: Ticket,
    mode: Mode,
    until: Instant,
    is_brief: bool,
) -> Option<Ticket> {
    if ticket.is_granted() {
        return Some(ticket);
    }
    // Only shared waiters extend their wait. Any other waiter may hold locks, so it times out and retries.
    let is_patient = || mode == Mode::Shared && !shard.locks.has_stuck_lock();
    if clock::instant() >= until && !is_patient() {
        return None;
    }
    let time_is_over = async {
        tokio::time::sleep_until(until.into()).await;
        while is_patient() {
            tokio::time::sleep(LOCK_WAIT_MAX / 5).await;
        }
    };
    shard.counters.cross_shard.lock_waits.fetch_add(1, Relaxed);
    let mut leadership = shard.leadership();
    let other_leads = async {
        let _ = leadership.wait_for(|now| now.role != Role::Leader).await;
    };
    let is_granted = tokio::select! {
        biased;
        () = ticket.granted_or_parked(), if is_brief => ticket.is_granted(),
        () = ticket.granted(), if !is_brief => true,
        () = other_leads => false,
        () = time_is_over => false,
    };
    is_granted.then_some(ticket)
}
