//! Assigns each group of a cluster to a thread.
//!
//! An entry passes through about ten tasks. On a multi-threaded runtime, many of those hand-offs would wake an idle
//! thread. So these tasks of a group share a runtime with one worker. The first runtime is the bus's; the others start
//! when their first group opens.

use std::sync::OnceLock;

use tokio::runtime::{Handle, Runtime};

use crate::bus::Bus;
use crate::runtime::{RAFT_THREADS, start_threads};
use crate::types::ShardId;

/// The runtimes other than the bus's. They live until the process exits.
static OTHERS: OnceLock<Box<[OnceLock<Option<Runtime>>]>> = OnceLock::new();

/// Starts the bus's runtime, and sets the total number of threads that this process's groups may use.
pub fn start_runtime(threads: usize) -> std::io::Result<Runtime> {
    OTHERS.get_or_init(|| (1..threads).map(|_| OnceLock::new()).collect());
    start_threads(RAFT_THREADS, 1)
}

/// Returns the runtime for a group. Shards are assigned round-robin, starting with the bus's runtime. The metadata
/// group also uses that runtime, as does any group whose thread cannot be started.
pub(super) fn runtime_of(group: ShardId, bus: &Bus) -> Handle {
    let own = OTHERS.get().and_then(|others| {
        let position = (group.0.saturating_sub(1) as usize % (others.len() + 1)).checked_sub(1)?;
        others[position].get_or_init(|| start_threads(RAFT_THREADS, 1).ok()).as_ref()
    });
    own.map_or(bus.runtime(), Runtime::handle).clone()
}
