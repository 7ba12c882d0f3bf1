//! The ticker: a shard's periodic background work, and the timeouts of clients that wait for the log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::rest::rest_if_idle;
use crate::clock;
use crate::limits::{GARBAGE_STEP_ROWS, GARBAGE_STEPS_PER_TICK};
use crate::shard::expiry::sweep_expired;
use crate::shard::read::store_lock::is_stuck_follower;
use crate::shard::snapshot::start_snapshot_if_due;
use crate::shard::space::retry_engines;
use crate::shard::time::TICK;
use crate::shard::write::proposer::{OUTCOME_UNKNOWN, bounce, lose, refuse};
use crate::shard::{Shard, moving, search};

/// The retry interval for an engine whose files cannot grow.
const ENGINE_RETRY: Duration = Duration::from_millis(500);
/// The least time between two attempts, as a multiple of what the last one took.
const ENGINE_RETRY_PAUSE: u32 = 10;
/// How long commands in flight wait for room on a full disk.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long commands in flight wait for a majority of the replicas.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

const DISK_FULL_UNKNOWN: &str = "MISCONF the disk is full and the outcome of this command is unknown: it is not \
                                 durable, and may be executed once space is freed";
const NO_FILES_UNKNOWN: &str = "MISCONF the server has too many open files and the outcome of this command is unknown; \
                                raise 'ulimit -n' or lower maxclients";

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
            // Nobody reads meanwhile, and what waits may be gigabytes.
            retry_at = clock::instant() + ENGINE_RETRY.max(begun.elapsed() * ENGINE_RETRY_PAUSE);
        }
        answer_those_who_wait(&shard, &mut stalled_since);
        give_up_leading(&shard, &mut cut_off_since);
        if is_stuck_follower(&shard) {
            shard.reads.note_stuck();
        }
        shard.maintain_integrity();
        shard.settle_rows_if_due();
        sweep_expired(&shard);
        sweep_garbage(&shard);
        shard.report_memory();
        shard.outcomes.sweep(clock::instant());
        shard.events.watches().forget_overdue(leadership.borrow().term);
        shard.serve_again();
        shard.maintain_locks();
        if shard.queue.has_deciding() || (shard.time.is_ahead_of(clock::now()) && shard.is_leader()) {
            // What waits may have waited for the first entry of a term.
            shard.queue.wake_proposer();
        }
        start_snapshot_if_due(&shard);
        moving::start_if_due(&shard);
        search::start_if_due(&shard);
        // Not after the first tick behind an entry: the store may still have been locked.
        if ticked.replace(applied) == Some(applied) && cut_off_since.is_none() {
            rest_if_idle(&shard, applied, &mut leadership).await;
        }
    }
}

/// On a full disk, answers those who have waited long enough for it.
fn answer_those_who_wait(shard: &Shard, stalled_since: &mut Option<Instant>) {
    if shard.log.is_stalled().is_none() {
        *stalled_since = None;
    } else if stalled_since.get_or_insert_with(clock::instant).elapsed() >= STALL_TIMEOUT {
        give_up_waiting(shard);
    }
}

/// On a leader that has not heard from a majority for a while, answers those who wait: what raft has already may
/// still be executed, the rest goes to whoever leads now. The time before it led does not count. A former leader whose
/// disk is stalled would never learn the outcomes, so it does not wait.
fn give_up_leading(shard: &Shard, cut_off_since: &mut Option<Instant>) {
    // A leader that is out of service because it has diverged has its own entries in flight.
    if !shard.is_replicated() || shard.group().has_lease() || (!shard.is_leader() && shard.queue.is_idle()) {
        *cut_off_since = None;
    } else if cut_off_since.get_or_insert_with(clock::instant).elapsed() >= QUORUM_TIMEOUT || is_stuck_follower(shard) {
        shard.queue.refuse_waiting().into_iter().for_each(bounce);
        for proposal in shard.queue.abandon_all() {
            lose(proposal, OUTCOME_UNKNOWN);
        }
    }
}

/// Answers everybody whose commands wait for a log that cannot grow. What raft has already may still be
/// executed, when there is room; the rest never is.
fn give_up_waiting(shard: &Shard) {
    // Reads are served on a full disk.
    shard.group().release_reads();
    let lacks_files = shard.log.is_stalled() == Some(crate::raft::StallReason::TooManyFiles);
    for proposal in shard.queue.refuse_waiting() {
        refuse(proposal, shard.space.refusal());
    }
    for proposal in shard.queue.abandon_all() {
        refuse(proposal, if lacks_files { NO_FILES_UNKNOWN } else { DISK_FULL_UNKNOWN });
    }
}

/// Removes rows of values that are gone already, a little at a time.
pub(in crate::shard) fn sweep_garbage(shard: &Shard) {
    for _ in 0..GARBAGE_STEPS_PER_TICK {
        let is_blocked = shard.log.is_stalled().is_some() || shard.space.is_engine_full();
        if is_blocked || !shard.store.try_read().is_some_and(|store| store.has_garbage()) {
            return;
        }
        // Somebody is busy: the next tick will do.
        let Some(mut store) = shard.store.try_write() else { return };
        if shard.lifecycle.is_stopped() {
            // There may be half an entry in it, which must not come to the files.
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
