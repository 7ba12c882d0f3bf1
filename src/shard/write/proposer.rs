//! The proposer drains the queue into successive log entries.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::pacing::{Pace, Path, pace};
use crate::clock;
use crate::raft::{FsyncPolicy, Leadership, ProposeError, Role};
use crate::runtime;
use crate::shard::Shard;
use crate::shard::log_entry::{LABELS, fence_of, insert_settings, set_fence};
use crate::shard::outcomes::Position;
use crate::shard::queue::Proposal;
use crate::shard::recovery::history::check_rows_as_leader;
use crate::shard::time::TICK;
use crate::types::{LogIndex, UnixMs};

/// Maximum number of yields to other tasks before an entry is closed.
const JOIN_ROUNDS_MAX: usize = 8;
/// After an entry with more batches than this, the proposer yields first: more requests have probably arrived.
const FEW_BATCHES_MAX: usize = 4;
/// Time limit for those yields.
const JOIN_MAX: Duration = Duration::from_millis(1);
/// Polling interval while a row engine applies backpressure. Waiting in the proposer does not block readers.
const WRITE_PAUSE: Duration = Duration::from_millis(1);

/// Maximum time for which a newly opened shard delays writes until the cluster's time is known.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(4);
pub(in crate::shard) const OUTCOME_UNKNOWN: &str =
    "ERR outcome unknown: leadership was lost while the command was in flight; it may or may not be executed";

pub(in crate::shard) struct Proposer {
    pub(in crate::shard) shard: Arc<Shard>,
    /// Selects the kind of waiting decision that goes first, so that the kinds take turns.
    pub(super) turn: usize,
    /// Set if the last entry has commands of blocked clients that may stay blocked. The next entry then waits for it.
    holds_clients: bool,
    /// When the last ordinary entry was proposed. Entries that result from decisions do not count.
    proposed_at: Instant,
}

impl Proposer {
    pub(in crate::shard) fn new(shard: Arc<Shard>) -> Self {
        Self { shard, turn: 0, holds_clients: false, proposed_at: clock::instant() }
    }

    pub(in crate::shard) async fn run(mut self) {
        let (shard, mut sequence, mut last_now) = (Arc::clone(&self.shard), 0u64, UnixMs(0));
        // The number of batches in the last entry, and so the number of connections expected to send again soon.
        let mut expected = 0;
        let mut leadership = shard.leadership();
        let (begun, mut checked_term) = (clock::instant(), 0);
        let mut outage_mark = 0;
        loop {
            let was_idle = shard.is_replicated() && shard.queue.is_empty();
            shard.queue.changed().await;
            if was_idle {
                outage_mark = shard.group().outage_mark();
            }
            while shard.keyspaces.has_row_engines()
                && shard.store.try_read().is_some_and(|store| store.asks_for_pause())
            {
                tokio::time::sleep(WRITE_PAUSE).await;
            }
            if !self.wait_for_pace().await {
                continue;
            }
            if shard.is_replicated() {
                shard.log.rounds.wait(shard.id()).await;
            }
            // If every entry is synced, yield more readily: a yield's system call is negligible next to an fsync.
            let few = if shard.log.policy() == FsyncPolicy::Always { 1 } else { FEW_BATCHES_MAX };
            if expected > few || !runtime::has_waited_in_queue() {
                yield_to_connections(&shard).await;
            }
            while self.wait_for_pace().await {
                if shard.lifecycle.is_stopped() {
                    // Work that was being decided when the shard stopped has returned to the queue.
                    return refuse_all(&shard);
                }
                let Leadership { role, term, .. } = *leadership.borrow_and_update();
                if shard.is_replicated() && role == Role::Leader && shard.group().applied_term() != term {
                    // Apply earlier leaders' entries first, because their time may be ahead of this node's clock.
                    let _ = tokio::time::timeout(TICK, leadership.changed()).await;
                    continue;
                }
                if shard.is_replicated() && !clock::is_settled_on() && begun.elapsed() < CLOCK_TIMEOUT {
                    // Wait until the other nodes have reported their clocks.
                    tokio::time::sleep(TICK).await;
                    continue;
                }
                // Term 0 makes all replicas skip a non-leader's entry, in case this node becomes leader just now.
                let term = if role == Role::Leader { term } else { 0 };
                if shard.is_replicated() && term > std::mem::replace(&mut checked_term, term) {
                    check_rows_as_leader(&shard);
                }
                if shard.is_replicated()
                    && std::mem::replace(&mut outage_mark, shard.group().outage_mark()) != outage_mark
                {
                    // This leader was without a lease for a while, so the clients of queued batches may have been told
                    // "outcome unknown", and may read to learn the outcome. Such a read waits for entries in flight,
                    // not for queued batches. So these must not run: they could take effect after the read.
                    shard.queue.drain_waiting().into_iter().for_each(bounce);
                }
                let full_keyspaces = shard.counters.budget.full_keyspaces();
                shard.queue.change_settings(|settings| settings.full_keyspaces = full_keyspaces);
                sequence += 1;
                if shard.queue.in_flight() == 0 {
                    // Forget the previous entry's time, because another leader may have set the shard's time back.
                    last_now = UnixMs(0);
                }
                clock::notice_step();
                let machine_now = clock::now();
                if shard.time.is_ahead_of(machine_now) {
                    if shard.queue.in_flight() > 0 {
                        break;
                    }
                    if let Some(payload) =
                        self.decide_time_reset((sequence, machine_now, clock_seed(machine_now, sequence)))
                    {
                        last_now = machine_now;
                        propose(&shard, sequence, payload).await;
                        continue;
                    }
                }
                let choose = |sequence, last_now| {
                    shard.time.entries().choose(sequence, || shard.time.of_entry(clock::now()).max(last_now))
                };
                if shard.queue.has_deciding() {
                    // Entries in flight may change the state on which the decisions depend.
                    if shard.queue.in_flight() > 0 {
                        break;
                    }
                    self.turn += 1;
                    let now = choose(sequence, last_now);
                    if let Some(mut payload) = self.decide((sequence, now, clock_seed(now, sequence))) {
                        last_now = now;
                        self.holds_clients = self.offer_blocked_clients(&mut payload, true);
                        propose(&shard, sequence, payload).await;
                    } else {
                        shard.time.entries().forget(sequence);
                    }
                    // Go on to an ordinary entry, so that deferred decisions cannot starve other writes.
                    sequence += 1;
                }
                if self.holds_clients && shard.queue.in_flight() > 0 {
                    break;
                }
                expected = shard.queue.next_batches();
                // Choose the time after the commands are taken, so that none executes at a time before it was sent.
                let header = |not_before: UnixMs| {
                    last_now = choose(sequence, last_now.max(not_before));
                    (sequence, last_now, clock_seed(last_now, sequence))
                };
                let Some(mut payload) = shard.queue.take(header, term) else { break };
                self.holds_clients = self.offer_blocked_clients(&mut payload, false);
                self.proposed_at = clock::instant();
                propose(&shard, sequence, payload).await;
                if shard.queue.in_flight() == 0 {
                    // The entry is already applied. Let its clients run before closing the next one.
                    break;
                }
            }
        }
    }

    /// Waits until the next entry may be closed. Returns false if the proposer must wait for a queue event instead.
    async fn wait_for_pace(&self) -> bool {
        let shard = &self.shard;
        let in_flight = shard.queue.in_flight();
        if in_flight == 0 || shard.lifecycle.is_stopped() {
            return true;
        }
        let path = Path {
            round_trip: shard.group().round_trip(),
            sync: sync_time(shard),
            syncs_max: shard.log.syncs_in_flight_max(),
        };
        match pace(in_flight, shard.queue.has_full_entry(), path) {
            Pace::Now => true,
            Pace::After(interval) if !shard.queue.is_empty() => {
                tokio::time::sleep_until((self.proposed_at + interval).into()).await;
                true
            }
            Pace::After(_) | Pace::Later => false,
        }
    }
}

/// Yields so that ready connections can add their commands to the next entry, and repeats while more arrive. An entry
/// costs as much as several commands with their system calls. Connections that are not ready are not waited for.
async fn yield_to_connections(shard: &Shard) {
    let begun = clock::instant();
    for _ in 0..JOIN_ROUNDS_MAX {
        let before = shard.queue.next_batches();
        tokio::task::yield_now().await;
        if shard.queue.next_batches() == before || begun.elapsed() >= JOIN_MAX {
            return;
        }
    }
}

/// Returns how long the last fsync took, or zero if entries do not wait for one.
fn sync_time(shard: &Shard) -> Duration {
    let waits = shard.log.policy() == FsyncPolicy::Always;
    if waits { Duration::from_micros(shard.log.stats().last_fsync_us) } else { Duration::ZERO }
}

/// Returns a seed that differs between entries. It need not be unpredictable.
fn clock_seed(now: UnixMs, sequence: u64) -> u64 {
    now.0.unsigned_abs().rotate_left(32) ^ sequence.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Adds the request IDs to a closed entry. If one of its requests must not be executed, gives the entry a fence that
/// matches no term, so that all its requests are resubmitted.
fn label(shard: &Shard, sequence: u64, payload: &mut Vec<u8>) {
    let now = Position { term: fence_of(payload).unwrap_or(0), index: shard.applied_index() };
    let labels = shard.queue.with_proposal(sequence, |proposal| {
        // Clients may have been queued before the replica detected that it has diverged.
        proposal.labels(now).filter(|_| !(shard.recovery.is_foreign() && proposal.has_clients()))
    });
    match labels.flatten() {
        Some(labels) if labels.is_empty() => {}
        Some(labels) => insert_settings(payload, LABELS, [&labels[..]].into_iter()),
        None => set_fence(payload, u64::MAX),
    }
}

async fn propose(shard: &Arc<Shard>, sequence: u64, mut payload: Vec<u8>) {
    if shard.is_replicated() {
        label(shard, sequence, &mut payload);
    }
    let done = {
        let (shard, round) = (Arc::clone(shard), shard.is_replicated().then(|| shard.log.rounds.enter(shard.id())));
        move |result: Result<LogIndex, ProposeError>| {
            if let Err(error) = result {
                abandon(&shard, sequence, &error);
            }
            shard.time.entries().forget(sequence);
            shard.queue.entry_done();
            round.inspect(|&round| shard.log.rounds.leave(round));
        }
    };
    // On an error, `done` has already run.
    let _ = shard.group().propose(Bytes::from(payload), done).await;
}

fn abandon(shard: &Shard, sequence: u64, error: &ProposeError) {
    let Some(proposal) = shard.queue.abandon(sequence) else { return };
    let text = match error {
        ProposeError::NotLeader { .. } | ProposeError::Stopped if shard.is_replicated() => return bounce(proposal),
        ProposeError::NotLeader { .. } => "CLUSTERDOWN this node does not lead the shard; the command was not executed",
        ProposeError::Unknown => return lose(proposal, OUTCOME_UNKNOWN),
        ProposeError::Stopped => "ERR the shard has stopped; the command was not executed",
        ProposeError::TooLarge => "ERR the commands are too large for one log entry; they were not executed",
    };
    refuse(proposal, text);
}

/// Reports every batch of a proposal as not executed, so that it can be retried on another replica.
pub(in crate::shard) fn bounce(mut proposal: Proposal) {
    for batch in proposal.clients() {
        batch.bounce();
    }
    for call in std::mem::take(&mut proposal.calls) {
        call.bounce();
    }
    for done in proposal.done {
        done(false);
    }
}

/// Replies with the same error to every command of a proposal that has no reply yet.
pub(in crate::shard) fn refuse(mut proposal: Proposal, text: &str) {
    for batch in proposal.clients() {
        batch.refuse(text);
    }
    for done in proposal.done {
        done(false);
    }
}

/// Abandons a proposal that may still be committed. Batches without an attempt ID get `text` as an error.
pub(in crate::shard) fn lose(mut proposal: Proposal, text: &str) {
    proposal.clients().for_each(|batch| batch.lose(text));
    refuse(proposal, text);
}

/// Empties the queue of a shard that has stopped. In a cluster the commands can be retried; otherwise they fail.
pub(in crate::shard) fn refuse_all(shard: &Shard) {
    for proposal in shard.queue.drain_waiting() {
        if shard.is_replicated() {
            bounce(proposal);
        } else {
            refuse(proposal, "ERR the shard has stopped; the command was not executed. See the server's log");
        }
    }
}

pub(crate) const DISK_FULL: &str =
    "MISCONF the disk is full; the write was not executed; writes resume once space is freed";
