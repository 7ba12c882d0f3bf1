//! Builds the key directories of the LSM engines in the background, and keeps them within the memory that is free.

use std::sync::Arc;
use std::time::Duration;

use crate::server::Server;
use crate::settings::{Setting, Settings};
use crate::shard::Shard;
use crate::stats::{address_space, machine};
use crate::storage::EngineKind;
use crate::storage::rows::limit_key_directories;
use crate::{clock, runtime};

/// How often the directories are checked against the limit while none is being built.
const PERIOD: Duration = Duration::from_secs(1);
/// A scan runs for `TURN`, and then pauses for `PAUSE_FACTOR` times as long, to leave the disk and the CPU to clients.
const TURN: Duration = Duration::from_millis(25);
const PAUSE_FACTOR: u32 = 4;
const FAILURE_PAUSE: Duration = Duration::from_secs(10);

/// Fits the directories' limit to the memory that is free now. Must be called before the first engine is opened.
pub(in crate::server) fn set_limit(settings: &Settings) {
    // A container has a `maxmemory` by default, also if all keys are on disk.
    let has_keys_in_memory = settings.keyspace_rules().uses(EngineKind::Hash);
    let set_aside_bytes = if has_keys_in_memory { settings.unsigned(Setting::Maxmemory) } else { 0 };
    let free_bytes = machine::free_for_process().min(address_space::free_bytes());
    limit_key_directories(machine::allowed_total(), set_aside_bytes, free_bytes);
}

/// Runs for the life of the process.
pub(in crate::server) async fn maintain(server: Arc<Server>) {
    let mut pause = PERIOD;
    loop {
        tokio::time::sleep(pause).await;
        let shards = Vec::from_iter(server.replicas().iter().filter(|it| it.keyspaces.has_row_engines()).cloned());
        let settings = Arc::clone(&server.settings);
        pause = PERIOD;
        if !shards.is_empty() {
            // A panic has already been logged, and must not end this task.
            pause = runtime::run_blocking(move || take_turn(&shards, &settings)).await.unwrap_or(FAILURE_PAUSE);
        }
    }
}

/// Scans one shard at a time, so that the memory suffices for some directories if it does not for all. Returns the
/// pause before the next turn.
fn take_turn(shards: &[Arc<Shard>], settings: &Settings) -> Duration {
    set_limit(settings);
    let scans =
        Vec::from_iter(shards.iter().filter_map(|it| Some((it.id(), it.replica_unless_busy()?.review_directory()?))));
    let begun = clock::instant();
    for (shard, scan) in scans {
        loop {
            match scan.step() {
                Err(error) => {
                    tracing::warn!(shard = shard.0, %error, "cannot build the key directory now");
                    return FAILURE_PAUSE;
                }
                Ok(_) if begun.elapsed() >= TURN => return (begun.elapsed() * PAUSE_FACTOR).min(FAILURE_PAUSE),
                Ok(true) => {}
                Ok(false) => break,
            }
        }
    }
    PERIOD
}
