//! The ticker: a shard's periodic background work, and the timeouts of clients that wait for the log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::rest::sleep_if_idle;
use crate::clock;
use crate::limits::{GARBAGE_STEP_ROWS, GARBAGE_STEPS_PER_TICK};
use crate::raft::StallReason;
use crate::shard::expiry::sweep_expired;
use crate::shard::read::store_lock::is_stuck_follower;
use crate::shard::snapshot::start_snapshot_if_due;
use crate::shard::space::retry_engines;
use crate::shard::time::TICK;
use crate::shard::write::proposer::{OUTCOME_UNKNOWN, bounce, lose, refuse};
use crate::shard::{Shard, moving, search};

/// The retry interval for an engine whose files cannot grow.
const ENGINE_RETRY: Duration = Duration::from_millis(500);
/// Minimum pause between two retries, as a multiple of the last attempt's duration.
const ENGINE_RETRY_PAUSE: u32 = 10;
/// How long commands wait for a stalled log.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a replica may be without a lease before it releases the clients that wait for the log.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

const DISK_FULL_UNKNOWN: &str = "MISCONF the disk is full and the outcome of this command is unknown: it is not \
                                 durable, and may be executed once space is freed";
const NO_FILES_UNKNOWN: &str = "MISCONF the server has too many open files and the outcome of this command is unknown; \
                                raise 'ulimit -n' or lower maxclients";
const FILES_MISSING_UNKNOWN: &str = "MISCONF files in the data directory were deleted or replaced, and the outcome of \
                                     this command is unknown; see 'kvorum cluster status'";

/// Runs expiry, snapshots and the engines' background work until the shard stops.
pub(super) async fn tick_forever(shard: Arc<Shard>) {
    let mut interval = tokio::time::interval(TICK);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut stalled_since, mut cut_off_since) = (None, None);
    let mut retry_at = clock::instant();
    let (mut leadership, mut ticked) = (shard.leadership(), None);
    while !shard.lifecycle.is_stopped() {
        interval.tick().await;
        leadership.mark_unchanged();
        let applied = shard.applied_index();
        clock::pull();
        if shard.space.is_engine_full() && clock::instant() >= retry_at {
            let begun = clock::instant();
            retry_engines(&shard);
            // A retry blocks reads and may write gigabytes, so back off in proportion to its duration.
            retry_at = clock::instant() + ENGINE_RETRY.max(begun.elapsed() * ENGINE_RETRY_PAUSE);
        }
        time_out_stalled_log(&shard, &mut stalled_since);
        time_out_lost_quorum(&shard, &mut cut_off_since);
        if is_stuck_follower(&shard) {
            shard.reads.note_stuck();
        }
        shard.maintain_integrity();
        shard.reconcile_if_due();
        sweep_expired(&shard);
        sweep_garbage(&shard);
        shard.report_memory();
        shard.outcomes.sweep(clock::instant());
        shard.events.watches().forget_overdue(leadership.borrow().term);
        shard.serve_again();
        shard.maintain_locks();
        if shard.queue.has_deciding() || (shard.time.is_ahead_of(clock::now()) && shard.is_leader()) {
            // The proposer may be waiting for the term's first entry to be applied, or have to set the time back.
            shard.queue.wake_proposer();
        }
        start_snapshot_if_due(&shard);
        moving::start_if_due(&shard);
        search::start_if_due(&shard);
        // Do not sleep after the first tick that follows an entry: that tick may have skipped work on a locked store.
        if ticked.replace(applied) == Some(applied) && cut_off_since.is_none() {
            sleep_if_idle(&shard, applied, &mut leadership).await;
        }
    }
}

/// Fails the waiting commands once the log has been stalled for `STALL_TIMEOUT`.
fn time_out_stalled_log(shard: &Shard, stalled_since: &mut Option<Instant>) {
    if shard.log.is_stalled().is_none() {
        *stalled_since = None;
    } else if stalled_since.get_or_insert_with(clock::instant).elapsed() >= STALL_TIMEOUT {
        fail_stalled_commands(shard);
    }
}

/// Releases waiting clients once a leader has had no lease for `QUORUM_TIMEOUT`. Proposed entries get an unknown
/// outcome, and queued batches are retried at the current leader. The timer does not run on a follower with an empty
/// queue. A former leader with a stalled disk would never learn the outcomes, so it releases its clients at once.
fn time_out_lost_quorum(shard: &Shard, cut_off_since: &mut Option<Instant>) {
    // Check the lease and not `leads`: a leader that has diverged is out of service, but has its own entries in flight.
    if !shard.is_replicated() || shard.group().has_lease() || (!shard.is_leader() && shard.queue.is_idle()) {
        *cut_off_since = None;
    } else if cut_off_since.get_or_insert_with(clock::instant).elapsed() >= QUORUM_TIMEOUT || is_stuck_follower(shard) {
        shard.queue.drain_waiting().into_iter().for_each(bounce);
        for proposal in shard.queue.abandon_all() {
            lose(proposal, OUTCOME_UNKNOWN);
        }
    }
}

/// Fails all commands that wait for a stalled log. Proposed entries may still execute later; queued batches never will.
fn fail_stalled_commands(shard: &Shard) {
    // Reads are still served on a full disk.
    shard.group().release_reads();
    let unknown = match shard.log.is_stalled() {
        Some(StallReason::TooManyFiles) => NO_FILES_UNKNOWN,
        Some(StallReason::FilesMissing) => FILES_MISSING_UNKNOWN,
        _ => DISK_FULL_UNKNOWN,
    };
    for proposal in shard.queue.drain_waiting() {
        refuse(proposal, shard.space.refusal());
    }
    for proposal in shard.queue.abandon_all() {
        refuse(proposal, unknown);
    }
}

/// Incrementally removes the rows of deleted values.
pub(in crate::shard) fn sweep_garbage(shard: &Shard) {
    for _ in 0..GARBAGE_STEPS_PER_TICK {
        let is_blocked = shard.log.is_stalled().is_some() || shard.space.is_engine_full();
        if is_blocked || !shard.store.try_read().is_some_and(|store| store.has_garbage()) {
            return;
        }
        // If the store is locked, retry on the next tick.
        let Some(mut store) = shard.store.try_write() else { return };
        if shard.lifecycle.is_stopped() {
            // The store may contain a partly applied entry, which must not reach the files.
            return;
        }
        let swept = store.sweep(GARBAGE_STEP_ROWS);
        drop(store);
        if let Err(error) = shard.space.engine_result(swept) {
            shard.fail("removing old rows failed", &error);
            return;
        }
    }
}
