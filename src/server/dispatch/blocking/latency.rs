//! Whether this node reaches a shard's leader quickly enough for others to wait for its blocked clients.
//!
//! Round trips are timed, not pops: a pop also waits for disks and locks, which would delay any other client as much.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::types::ShardId;
use crate::{clock, runtime};

const ROUND_TRIP_MAX: Duration = Duration::from_millis(20);
/// So many round trips in a row must be slow, so that one hiccup costs nobody a turn.
const SAMPLES: usize = 5;
/// How long a measurement counts before the next begins.
pub(super) const MEASUREMENT_LASTS: Duration = Duration::from_secs(1);

struct Measurement {
    is_slow: bool,
    /// `None` while the next one is in progress.
    due_at: Option<Instant>,
}

/// The last measurement for each shard.
#[derive(Default)]
pub(in crate::server) struct Latencies(Arc<Mutex<BTreeMap<ShardId, Measurement>>>);

impl Latencies {
    /// Answers by the last measurement, and begins the next if it is due.
    pub(super) fn is_slow<F>(&self, shard: ShardId, round_trip: impl Fn() -> F + Send + 'static) -> bool
    where
        F: Future<Output = ()> + Send,
    {
        let (mut all, now) = (self.0.lock(), clock::instant());
        let last = all.entry(shard).or_insert(Measurement { is_slow: false, due_at: Some(now) });
        if last.due_at.take_if(|at| *at <= now).is_some() {
            let all = Arc::clone(&self.0);
            runtime::spawn(async move {
                let is_slow = are_all_slow(round_trip).await;
                all.lock().insert(shard, Measurement { is_slow, due_at: Some(clock::instant() + MEASUREMENT_LASTS) });
            });
        }
        last.is_slow
    }
}

async fn are_all_slow<F: Future<Output = ()>>(round_trip: impl Fn() -> F) -> bool {
    for _ in 0..SAMPLES {
        let begun = clock::instant();
        round_trip().await;
        if begun.elapsed() <= ROUND_TRIP_MAX {
            return false;
        }
    }
    true
}
