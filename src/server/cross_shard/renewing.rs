//! A driver sends keep-alives (*renewals*) for its slow transactions, so that leaders do not consider them abandoned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clock;
use crate::shard::locks::TransactionId;
use crate::types::ShardId;

/// The shards on which a transaction is renewed; `None` for all.
pub(super) type Scope = Option<BTreeSet<ShardId>>;

/// The scope of each transaction, and the time of its start or last renewal.
type Running = Arc<Mutex<BTreeMap<TransactionId, (Scope, Instant)>>>;

#[derive(Default)]
pub(super) struct Renewals(Running);

/// A transaction's locks and trials are renewed until this guard is dropped.
pub(super) struct Renewing(Running, TransactionId);

impl Renewing {
    /// Sets the shards on which the transaction is renewed. Also resumes renewals that were stopped.
    pub(super) fn set_scope(&self, scope: Scope) {
        self.0.lock().entry(self.1).or_insert((None, clock::instant())).0 = scope;
    }

    pub(super) fn stop(&self) {
        self.0.lock().remove(&self.1);
    }
}

impl Drop for Renewing {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Renewals {
    pub(super) fn begin(&self, id: TransactionId) -> Renewing {
        self.0.lock().insert(id, (Some(BTreeSet::new()), clock::instant()));
        Renewing(Arc::clone(&self.0), id)
    }

    /// Stops renewing the transactions whose scope lists `shard`, which a long script or a stalled disk blocks, so that
    /// their other shards can unlock.
    pub(super) fn stop_on(&self, shard: ShardId) {
        self.0.lock().retain(|_, (scope, _)| !scope.as_ref().is_some_and(|it| it.contains(&shard)));
    }

    /// Returns the transactions that have not been renewed for `period`. The caller must renew them.
    pub(super) fn take_due(&self, period: Duration) -> Vec<(TransactionId, Scope)> {
        let (now, mut due) = (clock::instant(), Vec::new());
        for (&id, (scope, since)) in self.0.lock().iter_mut() {
            if now.saturating_duration_since(*since) >= period {
                *since = now;
                due.push((id, scope.clone()));
            }
        }
        due
    }
}
