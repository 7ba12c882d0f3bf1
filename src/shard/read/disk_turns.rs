//! Limits the disk reads of clients' batches, from their start until the batch runs again.
//!
//! Without a limit, batches that have read from the disk would queue for the CPU and in the run queue, where they delay
//! requests that need no disk. With it, they queue here.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

/// As many as there are threads to read.
const READS_MAX: usize = 64;
/// A batch counts as at most this many reads, so that several batches always run side by side.
const BATCH_READS_MAX: usize = 16;
/// A batch goes ahead without a turn if no other batch has got one for this long. A turn can be held by a read that
/// hangs, or by a connection that is busy with a slow command for another shard.
const STANDSTILL_MAX: Duration = Duration::from_millis(100);

pub(super) static DISK_TURNS: DiskTurns = DiskTurns::new();

pub(super) struct DiskTurns {
    reads: Semaphore,
    granted: AtomicU64,
}

impl DiskTurns {
    const fn new() -> Self {
        Self { reads: Semaphore::const_new(READS_MAX), granted: AtomicU64::new(0) }
    }

    /// Waits until a batch may start its reads. Drop the result once the batch has seen them end.
    pub(super) async fn take(&self, reads: usize) -> Option<SemaphorePermit<'_>> {
        let mut turn = pin!(self.reads.acquire_many(reads.min(BATCH_READS_MAX) as u32));
        loop {
            let granted = self.granted.load(Relaxed);
            match tokio::time::timeout(STANDSTILL_MAX, &mut turn).await {
                Ok(turn) => {
                    self.granted.fetch_add(1, Relaxed);
                    return turn.ok();
                }
                Err(_) if self.granted.load(Relaxed) == granted => return None,
                Err(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_batch_waits_for_a_turn_but_not_for_batches_that_hang() {
        let (turns, mut held) = (DiskTurns::new(), Vec::new());
        for _ in 0..READS_MAX / BATCH_READS_MAX {
            held.push(turns.take(1000).await.expect("a turn is free"));
        }
        assert!(turns.take(1).await.is_none());
        let mut waiting = pin!(turns.take(1));
        assert!((&mut waiting).now_or_never().is_none());
        held.pop();
        assert!(waiting.await.is_some());
    }
}
