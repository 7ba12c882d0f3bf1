//! Starts the runtimes, and runs the server on them.

use std::sync::Arc;
use std::time::Duration;

use super::daemon::{self, Role};
use super::{run::run, runtime_files};
use crate::datadir::DataDir;
use crate::level::Level;
use crate::runtime::{RunQueue, WORKER_THREADS, start_threads};
use crate::server::monitoring::logging;
use crate::settings::{Setting, Settings};

/// How long the process waits for each runtime's threads after the server has stopped.
const LAST_WAIT: Duration = Duration::from_secs(5);

/// Runs the server until shutdown. With `daemonize`, it returns in the parent process once the server has started or
/// failed, or after `daemon::START_WAIT`.
///
/// This function is not `async`, so that its code is generated once in this crate instead of again in each binary.
pub fn serve(settings: Settings) -> anyhow::Result<()> {
    Level(u8::try_from(settings.int(Setting::MaxFeatureLevel)).expect("the table bounds it")).hold();
    logging::start(&settings)?;
    if daemon::detach(&settings)? == Role::Parent {
        return Ok(());
    }
    let ended = run_on_threads(settings);
    runtime_files::remove_all();
    ended
}

fn run_on_threads(settings: Settings) -> anyhow::Result<()> {
    let workers = start_threads(WORKER_THREADS, settings.io_threads())?;
    RunQueue::install(workers.handle())?;
    let is_converted = || matches!(settings.instance().find(), Ok(Some(path)) if DataDir::is_converted(&path));
    if !settings.bool(Setting::ClusterEnabled) && is_converted() {
        tracing::warn!("this server was converted to a cluster node and starts as one; set 'cluster-enabled yes'");
        settings.enable_cluster();
    }
    // In a cluster, raft gets its own threads, so that a slow command cannot delay a leader's heartbeats.
    let clustered = settings.bool(Setting::ClusterEnabled);
    let raft = clustered.then(|| crate::raft::start_runtime(settings.raft_threads())).transpose()?;
    let of_raft = raft.as_ref().unwrap_or(&workers).handle().clone();
    let ended = workers.block_on(run(Arc::new(settings), of_raft));
    // A slow command may still be running, so do not wait forever. All writes are on disk by now, or have failed.
    for runtime in [Some(workers), raft].into_iter().flatten() {
        runtime.shutdown_timeout(LAST_WAIT);
    }
    ended
}
