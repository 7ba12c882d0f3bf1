//! Quiescence of idle groups.
//!
//! An idle group pauses raft's timers on all replicas (`ticks`). One coalesced heartbeat per pair of nodes replaces its
//! heartbeats (`peers::heartbeats`). openraft does not see these, so this module reproduces the effects of a heartbeat.
//!
//! **The promise.** A follower that accepts a coalesced heartbeat neither grants nor requests a vote for the maximum
//! election timeout, unless that leader transfers leadership. An ordinary heartbeat gives the same promise, so the
//! lease stays valid (`lease`). A follower accepts only if its stored vote is for that leader and no vote is in
//! progress that could change it.
//!
//! **The election timer.** A follower's timers resume when an election is due, counted from the last coalesced
//! heartbeat. openraft then starts an election at once, unless ordinary heartbeats have arrived since.
//!
//! **The leader** stays quiescent while every follower accepts. Otherwise it resumes ordinary heartbeats. openraft
//! rejects entries once its own lease has expired, so the first proposal after quiescence waits for a round of ordinary
//! heartbeats.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::types::{LeaderId, LogId, Vote};

#[derive(Default)]
pub(super) struct Quiescence {
    state: Mutex<State>,
    /// This replica has quiesced as the leader, and has not renewed openraft's lease since.
    is_stale: AtomicBool,
    /// Notified when the replica quiesces, or is woken by `wake_leader`.
    pub(super) changed: Notify,
}

#[derive(Default)]
struct State {
    /// The leader under which this replica is quiescent, which may be itself.
    under: Option<LeaderId>,
    promised_until: Option<Instant>,
    /// The newest leader that has received a promise.
    promised_to: Option<LeaderId>,
    votes_in_progress: usize,
    /// On a leader: its last entry, and when that entry was first seen to be the last.
    idle: Option<(LogId, Instant)>,
}

/// A guard that marks a vote as in progress, whether it is being granted or requested.
pub(super) struct Voting<'a>(&'a Quiescence);

impl Drop for Voting<'_> {
    fn drop(&mut self) {
        self.0.state.lock().votes_in_progress -= 1;
    }
}

impl Quiescence {
    pub(super) fn is_under(&self, leader: LeaderId) -> bool {
        self.state.lock().under == Some(leader)
    }

    /// Marks a vote as in progress, or returns `None` if a promise forbids voting. `transfer_from` is the leader that
    /// requested this election, if any.
    pub(super) fn begin_vote(&self, transfer_from: Option<Vote>) -> Option<Voting<'_>> {
        let mut state = self.state.lock();
        // A delayed transfer request from an earlier leader must not override the promise to the current leader.
        let is_released = transfer_from.is_some_and(|vote| Some(vote.leader_id) >= state.promised_to);
        if !is_released && state.promised_until.is_some_and(|until| Instant::now() < until) {
            return None;
        }
        state.votes_in_progress += 1;
        Some(Voting(self))
    }

    /// Quiesces as a follower if no vote is in progress and `follows` returns true. Returns whether it did. No vote can
    /// begin or end while `follows` runs.
    pub(super) fn follow(&self, leader: LeaderId, until: Instant, follows: impl FnOnce() -> bool) -> bool {
        let mut state = self.state.lock();
        let accepts = state.votes_in_progress == 0 && follows();
        if accepts {
            self.quiesce(&mut state, leader, until);
        }
        accepts
    }

    /// Returns how long `last` has been the last entry of this leader's log.
    pub(super) fn idle_for(&self, last: LogId, now: Instant) -> Duration {
        let mut state = self.state.lock();
        let since = state.idle.filter(|(id, _)| *id == last).map_or(now, |(_, since)| since);
        state.idle = Some((last, since));
        now - since
    }

    /// Quiesces as the leader, unless a new entry has woken it since `idle_for` saw `last`. Returns whether it did.
    pub(super) fn lead(&self, last: LogId, until: Instant) -> bool {
        let mut state = self.state.lock();
        let is_idle = state.idle.is_some_and(|(id, _)| id == last);
        if is_idle {
            self.is_stale.store(true, Relaxed);
            self.quiesce(&mut state, last.leader_id, until);
        }
        is_idle
    }

    fn quiesce(&self, state: &mut State, leader: LeaderId, until: Instant) {
        state.promised_until = state.promised_until.max(Some(until));
        state.promised_to = state.promised_to.max(Some(leader));
        if state.under.replace(leader) != Some(leader) {
            self.changed.notify_one();
        }
    }

    /// Resumes the timers if this replica is a quiescent leader. `own` is this node's ID.
    pub(super) fn wake_leader(&self, own: u64) {
        if self.state.lock().under.take_if(|leader| leader.node_id == own).is_some() {
            self.changed.notify_one();
        }
    }

    pub(super) fn is_stale(&self) -> bool {
        self.is_stale.load(Relaxed)
    }

    /// Wakes the leader for a new entry. `own` is this node's ID, and `renew` performs a round of ordinary heartbeats.
    pub(super) async fn wake_for_entry(&self, own: u64, renew: impl Future) {
        self.state.lock().idle = None;
        self.wake_leader(own);
        renew.await;
        let state = self.state.lock();
        self.is_stale.store(state.under.is_some_and(|leader| leader.node_id == own), Relaxed);
    }

    /// Wakes the replica once its promise has expired and a further election timeout has passed.
    pub(super) async fn wake_after_silence(&self, election_timeout: impl Fn() -> Duration) {
        let promised_until = || self.state.lock().promised_until;
        while let Some(until) = promised_until() {
            // Sleep until `until` before adding the random timeout. All groups of one leader share `until`, so while
            // heartbeats keep arriving, their thread wakes only once for all of them.
            sleep_until(until).await;
            if promised_until() == Some(until) {
                sleep_until(until + election_timeout()).await;
                let mut state = self.state.lock();
                if state.promised_until == Some(until) {
                    state.under = None;
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: LeaderId = LeaderId { term: 3, node_id: 1 };
    const PROMISE: Duration = Duration::from_millis(600);

    #[tokio::test(start_paused = true)]
    async fn a_promise_and_a_vote_exclude_each_other() {
        let quiescence = Quiescence::default();
        let follow = || quiescence.follow(LEADER, Instant::now() + PROMISE, || true);
        let voting = quiescence.begin_vote(None).expect("nothing was promised");
        assert!(!follow());
        drop(voting);
        assert!(follow());
        tokio::time::advance(PROMISE - Duration::from_millis(1)).await;
        assert!(quiescence.begin_vote(None).is_none());
        let transfer =
            |term| quiescence.begin_vote(Some(Vote { leader_id: LeaderId { term, ..LEADER }, committed: true }));
        assert!(transfer(LEADER.term).is_some(), "the leader has given up its lease");
        assert!(transfer(LEADER.term + 1).is_some(), "the leader has been replaced");
        assert!(transfer(LEADER.term - 1).is_none(), "a delayed request");
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(quiescence.begin_vote(None).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_wakes_one_promise_and_one_election_timeout_after_the_last_heartbeat() {
        let (quiescence, begun, timeout) = (Quiescence::default(), Instant::now(), Duration::from_millis(400));
        let late = Duration::from_millis(800);
        let heartbeats = async {
            for pause in [Duration::ZERO, late] {
                sleep_until(begun + pause).await;
                assert!(quiescence.follow(LEADER, Instant::now() + PROMISE, || true));
            }
        };
        assert!(quiescence.follow(LEADER, begun + PROMISE, || true));
        tokio::join!(heartbeats, quiescence.wake_after_silence(|| timeout));
        assert_eq!(begun.elapsed(), late + PROMISE + timeout);
        assert!(!quiescence.is_under(LEADER));
    }
}
