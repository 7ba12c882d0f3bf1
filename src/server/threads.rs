//! The threads of the process, and the server on them from its beginning to its end.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::runtime::{Builder, Runtime};

use super::{logging, run};
use crate::limits::THREAD_STACK_BYTES;
use crate::settings::{Setting, Settings};

/// How long the process waits for its threads when the server has ended.
const LAST_WAIT: Duration = Duration::from_secs(5);

/// Runs the server until it is asked to end. Not `async`, so that its code is made with this crate, and not once more for each
/// program.
///
/// # Errors
/// When it cannot start, or had to end.
pub fn serve(settings: Settings) -> anyhow::Result<()> {
    logging::start(&settings)?;
    // What others of this machine must not read is in files of the server and of its engines.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    let workers = runtime("kvorum-worker", settings.io_threads())?;
    // A command that takes long must not keep a leader from its followers. A server that has none needs no threads for them.
    let clustered = settings.bool(Setting::ClusterEnabled);
    let raft = clustered.then(|| runtime("kvorum-raft", settings.raft_threads())).transpose()?;
    let of_raft = raft.as_ref().unwrap_or(&workers).handle().clone();
    let ended = workers.block_on(run(Arc::new(settings), of_raft));
    // A command that takes long may still be under way. Everything it has to wait for is on disk, or has failed.
    for runtime in [Some(workers), raft].into_iter().flatten() {
        runtime.shutdown_timeout(LAST_WAIT);
    }
    ended
}

fn runtime(name: &str, threads: usize) -> anyhow::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name(name)
        .thread_stack_size(THREAD_STACK_BYTES)
        .enable_all()
        .build()
        .with_context(|| format!("cannot start the threads {name}"))
}
