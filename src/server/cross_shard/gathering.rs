//! Lets the pipelines of several clients share a transaction.
//!
//! A pipeline has few keys on each of many shards, so most of its cost would be log entries. The pipelines that arrive
//! while one such transaction is in flight therefore form the next one, a *gathering*, whatever their slots.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::member::Member;

/// The next gathering waits at most this long for the transaction in flight.
const WAIT_MAX: Duration = Duration::from_millis(20);

/// The pipelines that wait for the transaction in flight.
#[derive(Default)]
pub(super) struct Gathering {
    waiting: Mutex<Vec<Member>>,
    in_flight: Mutex<Arc<tokio::sync::Mutex<()>>>,
}

impl Gathering {
    /// Adds a pipeline. Returns true for the first one, whose caller must then [`collect`](Self::collect) them all.
    pub(super) fn join(&self, members: Vec<Member>) -> bool {
        let mut waiting = self.waiting.lock();
        let is_first = waiting.is_empty();
        waiting.extend(members);
        is_first
    }

    pub(super) async fn collect(&self) -> Vec<Member> {
        let own = Arc::<tokio::sync::Mutex<()>>::default();
        let guard = Arc::clone(&own).try_lock_owned().ok();
        let previous = std::mem::replace(&mut *self.in_flight.lock(), own);
        drop(tokio::time::timeout(WAIT_MAX, previous.lock()).await);
        let mut members = std::mem::take(&mut *self.waiting.lock());
        if let Some(last) = members.last_mut() {
            last.gathering = guard;
        }
        members
    }
}
