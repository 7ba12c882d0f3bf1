//! A driver renews the locks of the transactions that it is working on, so that only silent ones become overdue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::level::Level;
use crate::limits::DRIVER_SILENCE_MAX;
use crate::server::cross_shard::routes::{Routes, until};
use crate::shard::locks::{Call, TransactionId};
use crate::{clock, runtime};

/// Younger work is far from overdue.
const AGE_MIN: Duration = Duration::from_millis(100);

#[derive(Default)]
struct State {
    begun: BTreeMap<TransactionId, Instant>,
    renewed_at: Option<Instant>,
}

/// The transactions that this process is working on.
#[derive(Default)]
pub(in crate::server::cross_shard) struct Renewals(Arc<Mutex<State>>);

/// While it lives, a transaction's locks and trials are renewed.
pub(in crate::server::cross_shard) struct Renewing(Arc<Mutex<State>>, TransactionId);

impl Drop for Renewing {
    fn drop(&mut self) {
        self.0.lock().begun.remove(&self.1);
    }
}

impl Renewals {
    pub(super) fn begin(&self, id: TransactionId) -> Renewing {
        self.0.lock().begun.insert(id, clock::instant());
        Renewing(Arc::clone(&self.0), id)
    }

    /// Whether a transaction has lately worked for long, so that others may have waited for it.
    pub(in crate::server::cross_shard) fn are_recent(&self) -> bool {
        self.0.lock().renewed_at.is_some_and(|at| at.elapsed() < DRIVER_SILENCE_MAX)
    }

    /// Renews on all shards, because a trial also reaches those on which it has no locks yet.
    pub(in crate::server::cross_shard) fn send(&self, routes: Routes) {
        let mut state = self.0.lock();
        let ids = Vec::from_iter(state.begun.iter().filter(|(_, at)| at.elapsed() >= AGE_MIN).map(|(&id, _)| id));
        if ids.is_empty() || !Level::LONG_TRANSACTIONS.is_in_force() {
            return;
        }
        state.renewed_at = Some(clock::instant());
        runtime::spawn(async move {
            let mut calls = Vec::new();
            for target in routes.participants().router.targets() {
                for &id in &ids {
                    // The trial may run on this node's follower.
                    target.local().inspect(|replica| replica.locks.renew(id));
                    calls.push((target.id(), Call::Renew { id }));
                }
            }
            routes.call_all(calls, until(clock::instant() + DRIVER_SILENCE_MAX / 4), None).await;
        });
    }
}
