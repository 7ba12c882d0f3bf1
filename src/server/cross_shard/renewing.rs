//! A driver renews the locks of the transactions that it is working on, so that only silent ones become overdue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clock;
use crate::level::Level;
use crate::limits::DRIVER_SILENCE_MAX;
use crate::shard::locks::TransactionId;

/// Younger work is far from overdue.
const AGE_MIN: Duration = Duration::from_millis(100);

#[derive(Default)]
struct State {
    begun: BTreeMap<TransactionId, Instant>,
    renewed_at: Option<Instant>,
}

/// The transactions that this process is working on.
#[derive(Default)]
pub(super) struct Renewals(Arc<Mutex<State>>);

/// While it lives, a transaction's locks and trials are renewed.
pub(super) struct Renewing(Arc<Mutex<State>>, TransactionId);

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
    pub(super) fn are_recent(&self) -> bool {
        self.0.lock().renewed_at.is_some_and(|at| at.elapsed() < DRIVER_SILENCE_MAX)
    }

    /// The transactions whose locks must be renewed now.
    pub(super) fn take_due(&self) -> Vec<TransactionId> {
        let mut state = self.0.lock();
        let ids = Vec::from_iter(state.begun.iter().filter(|(_, at)| at.elapsed() >= AGE_MIN).map(|(&id, _)| id));
        if ids.is_empty() || !Level::LONG_TRANSACTIONS.is_in_force() {
            return Vec::new();
        }
        state.renewed_at = Some(clock::instant());
        ids
    }
}
