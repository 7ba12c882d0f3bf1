//! One attempt of a transaction: its ID, the locks that it holds, and its commit or abort.

mod committing;
mod holding;
mod locking;
mod withdrawing;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

pub(super) use committing::Proposal;

use super::early_replies::Permit;
use super::failure::Failure;
use super::renewing::Renewing;
use super::routes::{Routes, until};
use crate::clock;
use crate::limits::{FORWARD_TIMEOUT, LOCK_WAIT_MAX};
use crate::ordered::VecMap;
use crate::runtime;
use crate::shard::locks::{Answer, Basis, Call, LockName, Response, Step, Steps, TransactionId};
use crate::types::{LogIndex, NodeId, ShardId, Slot, SlotSet, UnixMs};

/// How long the next attempt waits for this one's locks to be released.
const ABORT_WAIT_MAX: Duration = Duration::from_millis(100);
/// A wait that times out loses its place in the lock queue, so on slow links a transaction would starve. There a wait
/// lasts this many rounds, which is enough for several transactions ahead.
const WAIT_ROUNDS: u32 = 32;
/// The limit of such a wait, because the driver notices a departed client only between attempts.
const SLOW_WAIT_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Held {
    slots: Vec<Slot>,
    time: UnixMs,
    epoch: u64,
    /// The log index of the last `Lock`.
    index: LogIndex,
}

/// An attempt ends with a successful `commit` and then `finish`, or with [`abort`](Self::abort). If it is dropped
/// earlier, the shards' leaders settle it.
pub(super) struct Attempt {
    pub(super) routes: Routes,
    pub(super) id: TransactionId,
    pub(super) deadline: Instant,
    /// Limit on each wait in a shard's lock queue.
    pub(super) wait_max: Duration,
    /// The longest round of the transaction, without its wait, that has met the lock of an active transaction.
    pub(super) slowest_round: Duration,
    /// How long the attempt keeps its locks while a shard is silent. Set only for pipelines of single-slot requests.
    pub(super) lag_max: Option<Duration>,
    /// A shard has rejected the `Prepare`, because it would have had to wait for a newer transaction (`ids.rs`).
    pub(super) is_outranked: bool,
    /// The shard at which a wait for locks has ended without them. The next attempt waits there, holding none.
    pub(super) blocked_at: Option<ShardId>,
    /// How much longer `Commit` took than `Prepare`. Both take one log round, so this estimates the shards' work.
    pub(super) work: Duration,
    /// The locked keys on each shard. If the map is empty, the attempt locks whole slots.
    keys: VecMap<ShardId, Vec<LockName>>,
    renewing: Renewing,
    is_in_trial: bool,
    begun: Instant,
    /// The shards that may have logged the attempt's `MarkPipeline`, and so could commit their part alone.
    marked: Vec<(ShardId, Basis)>,
    held: VecMap<ShardId, Held>,
    /// The shards that may hold locks or prepared writes of the attempt, and to which `abort` sends `Abort`.
    abortable: BTreeSet<ShardId>,
    /// The `Commit` calls that `finish` still has to send, because the clients get their replies first.
    deferred: Option<(Vec<(ShardId, Steps)>, Permit)>,
}

impl Attempt {
    pub(super) fn new(routes: Routes, deadline: Instant) -> Self {
        let node = routes.participants().node.map_or(NodeId(0), |node| node.number);
        let id = routes.server.driver.next_id(node);
        Self {
            renewing: routes.server.driver.renewals.begin(id),
            is_outranked: false,
            blocked_at: None,
            work: Duration::ZERO,
            keys: VecMap::new(),
            is_in_trial: false,
            routes,
            id,
            deadline,
            wait_max: Duration::MAX,
            slowest_round: Duration::ZERO,
            lag_max: None,
            begun: clock::instant(),
            marked: Vec::new(),
            held: VecMap::new(),
            abortable: BTreeSet::new(),
            deferred: None,
        }
    }

    /// Returns the latest time at which one of the attempt's locks was taken.
    pub(super) fn time(&self) -> Option<UnixMs> {
        self.held.values().map(|held| held.time).max()
    }

    /// Makes the attempt lock only these keys. It must use no others, and must not [extend](Self::extend) its locks.
    pub(super) fn restrict_to(&mut self, keys: &[LockName]) {
        for &key in keys {
            self.keys.entry(self.routes.shard_of(key.slot())).or_default().push(key);
        }
    }

    pub(super) fn locks_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Appends the step that narrows `steps` to the attempt's keys on a shard, if the attempt locks keys. `steps` must
    /// name all the attempt's slots there.
    fn with_keys(&self, shard: ShardId, mut steps: Vec<Step>) -> Vec<Step> {
        steps.extend(self.keys.get(&shard).map(|names| Step::Keys { id: self.id, names: names.clone() }));
        steps
    }

    pub(super) fn locked_slots(&self) -> SlotSet {
        self.held.values().flat_map(|held| held.slots.iter().copied()).collect()
    }

    /// Returns, for each locked shard, the log index that a replica must have applied to see the locks.
    pub(super) fn lock_entries(&self) -> VecMap<ShardId, LogIndex> {
        self.held.iter().map(|(&shard, held)| (shard, held.index)).collect()
    }

    /// Extends the attempt's keep-alives to all shards, because a trial also uses shards where it has no locks.
    pub(super) fn begin_trial(&mut self) {
        self.is_in_trial = true;
        self.renewing.set_scope(None);
    }

    /// Extends the deadline by the time that completed calls have taken beyond `wait_ms`, on the network and in logs.
    /// The deadline is meant to limit only the wait for locks.
    fn excuse(&mut self, begun: Instant, wait_ms: u64, responses: &[(ShardId, Response)]) {
        if !responses.iter().any(|(_, it)| matches!(it, Response::Unknown | Response::NotLeader(_))) {
            let round = begun.elapsed().saturating_sub(Duration::from_millis(wait_ms));
            self.deadline += round;
            if responses.iter().any(|(_, it)| *it == Response::Occupied) {
                self.slowest_round = self.slowest_round.max(round);
            }
        }
    }

    /// Extends the deadline, because there is no limit on waiting for a transaction that is making progress.
    fn renew_deadline(&mut self) {
        self.deadline = self.deadline.max(clock::instant() + LOCK_WAIT_MAX);
    }

    /// Aborts the attempt. Waits at most `ABORT_WAIT_MAX`; a slower shard gets its `Abort` in the background.
    pub(super) async fn abort(self) {
        let Self { routes, id, abortable, renewing, .. } = self;
        if abortable.is_empty() {
            return;
        }
        // An `Abort` can take seconds on a full link, and its locks must not count as stuck meanwhile.
        renewing.set_scope(Some(abortable.clone()));
        let calls: Vec<(ShardId, Call)> = abortable.into_iter().map(|it| (it, Step::Abort { id }.into())).collect();
        let aborting = runtime::spawn(async move {
            routes.call_all(calls, until(clock::instant() + FORWARD_TIMEOUT), None).await;
            drop(renewing);
        });
        let _ = tokio::time::timeout(ABORT_WAIT_MAX, aborting).await;
    }

    /// Returns how long a step may wait in a shard's lock queue. While the attempt holds locks, which block other
    /// requests, the wait is at most `holding_max`.
    fn wait_ms(&self, holding_max: Duration) -> u64 {
        let wait_min = (WAIT_ROUNDS * self.slowest_round).min(SLOW_WAIT_MAX);
        let left = self.deadline.saturating_duration_since(clock::instant()).max(wait_min).min(self.wait_max);
        let wait = if self.held.is_empty() { left } else { left.min(holding_max) };
        u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)
    }

    /// Records the epoch of a shard that has refused the locks, and returns the failure.
    fn refusal(&self, shard: ShardId, answer: Answer) -> Failure {
        let server = &self.routes.server;
        if let Answer::Busy { epoch } | Answer::Refused { epoch } = answer {
            server.driver.epochs.lock().insert(shard, epoch);
        }
        if matches!(answer, Answer::Busy { .. }) { Failure::Conflict } else { Failure::Void }
    }

    fn count_conflict(&self) {
        self.routes.server.counters.cross_shard.conflicts.fetch_add(1, Relaxed);
    }
}
