//! A driver renews the locks of the transactions that it is working on, so that only silent ones become overdue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clock;
use crate::level::Level;
use crate::shard::locks::TransactionId;

/// Younger work is far from overdue.
const AGE_MIN: Duration = Duration::from_millis(100);

/// When each transaction began its work.
type Begun = Arc<Mutex<BTreeMap<TransactionId, Instant>>>;

/// The transactions that this process is working on.
#[derive(Default)]
pub(super) struct Renewals(Begun);

/// While it lives, a transaction's locks and trials are renewed.
pub(super) struct Renewing(Begun, TransactionId);

impl Drop for Renewing {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

impl Renewals {
    pub(super) fn begin(&self, id: TransactionId) -> Renewing {
        self.0.lock().insert(id, clock::instant());
        Renewing(Arc::clone(&self.0), id)
    }

    /// The transactions whose locks must be renewed now.
    pub(super) fn take_due(&self) -> Vec<TransactionId> {
        let begun = self.0.lock();
        let due = begun.iter().filter(|(_, at)| at.elapsed() >= AGE_MIN && Level::LONG_TRANSACTIONS.is_in_force());
        Vec::from_iter(due.map(|(&id, _)| id))
    }
}
