//! Runs the cleaners of the LSM engines' value logs.

use std::sync::Arc;
use std::time::Duration;

use crate::runtime;
use crate::server::Server;
use crate::shard::{Shard, clean_values};

/// The pause after a round that left nothing to clean.
const PERIOD: Duration = Duration::from_secs(1);
const FAILURE_PAUSE: Duration = Duration::from_secs(10);

/// Runs for the life of the process.
pub(in crate::server) async fn clean(server: Arc<Server>) {
    let mut pause = PERIOD;
    loop {
        tokio::time::sleep(pause).await;
        let shards = Vec::from_iter(server.replicas().iter().filter(|it| it.keyspaces.has_row_engines()).cloned());
        pause = PERIOD;
        if !shards.is_empty() {
            // One shard at a time, so that a full disk needs room for only one copy.
            let rounds = runtime::run_blocking(move || shards.iter().map(|shard| run_round(shard)).min());
            // A panic has already been logged, and must not end this task.
            pause = rounds.await.ok().flatten().unwrap_or(FAILURE_PAUSE);
        }
    }
}

/// Returns the pause that the shard asks for.
fn run_round(shard: &Shard) -> Duration {
    match clean_values(shard) {
        Ok(true) => Duration::ZERO,
        Err(error) if !error.is_storage_full() => {
            tracing::warn!(shard = shard.id().0, %error, "cannot clean the value log now");
            FAILURE_PAUSE
        }
        _ => PERIOD,
    }
}
