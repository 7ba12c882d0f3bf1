//! The thread of each group in a cluster.
//!
//! An entry passes through about ten tasks. On a runtime with several workers, many of those hand-overs wake an idle thread. So
//! all tasks of a group share a runtime with one worker. The first is that of the bus; the others start with their first group.

use std::sync::OnceLock;

use tokio::runtime::{Handle, Runtime};

use crate::bus::Bus;
use crate::runtime::{RAFT_THREADS, start_threads};
use crate::types::ShardId;

/// The runtimes beside that of the bus. They last as long as the process.
static OTHERS: OnceLock<Box<[OnceLock<Option<Runtime>>]>> = OnceLock::new();

/// Starts the runtime for the bus, and lets the groups of this process use so many threads in all.
///
/// # Errors
/// When the operating system refuses.
pub fn start_runtime(threads: usize) -> std::io::Result<Runtime> {
    OTHERS.get_or_init(|| (1..threads).map(|_| OnceLock::new()).collect());
    start_threads(RAFT_THREADS, 1)
}

/// The metadata and the first shard stay with the bus. So does a group whose thread cannot be started.
pub(super) fn runtime_of(group: ShardId, bus: &Bus) -> Handle {
    let own = OTHERS.get().and_then(|others| {
        let position = (group.0.saturating_sub(1) as usize % (others.len() + 1)).checked_sub(1)?;
        others[position].get_or_init(|| start_threads(RAFT_THREADS, 1).ok()).as_ref()
    });
    own.map_or(bus.runtime(), Runtime::handle).clone()
}
