//! The key and change counts that nodes exchange, for INFO and for save points.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clock;
use crate::codec::{Decode, Encode};
use crate::ordered::VecMap;
use crate::types::{Db, NodeId, ShardId};

/// How often the counts are fetched for save points.
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Default, Encode, Decode)]
pub(super) struct Count {
    pub(super) keys: u64,
    pub(super) expires: u64,
    /// An estimate of the sum of all TTLs.
    pub(super) ttl_ms: u128,
}

/// The counts of each non-empty database of one shard.
pub(super) type Counts = Vec<(Db, Count)>;

#[derive(Encode, Decode)]
pub(super) struct Report {
    pub(super) shard: ShardId,
    pub(super) counts: Counts,
    /// The number of changes since the replica was opened.
    pub(super) changes: u64,
}

#[derive(Default)]
struct State {
    reports: VecMap<ShardId, (NodeId, Report)>,
    changes: u64,
    last_turn: Option<Instant>,
}

/// The latest reports from other nodes.
#[derive(Default)]
pub(in crate::server) struct RemoteCounts(Mutex<State>);

impl RemoteCounts {
    pub(super) fn note(&self, node: NodeId, report: Report) {
        let mut state = self.0.lock();
        let changes = match state.reports.get(&report.shard).filter(|(before, _)| *before == node) {
            // The counter can go backwards: responses can be reordered, and a replica can be reopened.
            Some((_, last)) => report.changes.checked_sub(last.changes).unwrap_or(1),
            // Counters of different replicas are not comparable. Count all changes: better an early save than none.
            None => report.changes,
        };
        state.changes += changes;
        state.reports.insert(report.shard, (node, report));
    }

    pub(super) fn of(&self, shard: ShardId) -> Option<Counts> {
        self.0.lock().reports.get(&shard).map(|(_, report)| report.counts.clone())
    }

    pub(in crate::server) fn changes(&self) -> u64 {
        self.0.lock().changes
    }

    /// Returns `true` at most once per `PERIOD`.
    pub(in crate::server) fn take_turn(&self) -> bool {
        let mut state = self.0.lock();
        let is_due = state.last_turn.is_none_or(|at| at.elapsed() >= PERIOD);
        if is_due {
            state.last_turn = Some(clock::instant());
        }
        is_due
    }
}
