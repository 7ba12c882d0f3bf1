//! The read path: the store's lock, the execution of reads, and batches that must wait for a barrier or the disk.

pub(super) mod cold;
mod look_ahead;
pub(super) mod prefetch;
pub(super) mod replica;
pub(super) mod serve;
pub(super) mod store_lock;
pub(super) mod together;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use self::replica::EngineReport;
use super::{Mailbox, Shard, wait_done};
use crate::command::CommandOutcome;
use crate::resp::ReplyBuffer;
use crate::types::Db;

/// What readers share while the store is busy.
#[derive(Default)]
pub struct Reads {
    /// Reads have found the store locked for a long time; see `store_lock`.
    busy: AtomicBool,
    free_again: Notify,
    stuck: Notify,
    /// The last seen numbers of keys, and of keys that expire, by database.
    seen_keys: Mutex<BTreeMap<Db, (u64, u64)>>,
    seen_engines: Mutex<Vec<EngineReport>>,
    credit: prefetch::Credit,
    cold: cold::ColdCommands,
    /// Batches with writes that wait for their rows.
    prefetching_writes: AtomicU64,
}

impl Reads {
    /// The machine is done with the store.
    #[inline]
    pub(super) fn note_free(&self) {
        if self.busy.load(Ordering::Relaxed) {
            self.busy.store(false, Ordering::Relaxed);
            self.free_again.notify_waiters();
        }
    }

    /// This replica's disk is stalled and another replica leads, to which the waiting requests can go.
    pub(super) fn note_stuck(&self) {
        self.stuck.notify_waiters();
    }

    /// Runs work that waits for the store or the state machine. `None` if this replica turns out to be stuck meanwhile.
    pub(crate) async fn unless_stuck<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            output = work => Some(output),
            () = self.stuck() => None,
        }
    }

    pub(super) async fn stuck(&self) {
        self.stuck.notified().await;
    }
}

/// [`wait_done`] on a replica whose state machine may hang in the middle of the batch's entry. The batch is lost then.
pub(crate) async fn wait_done_or_give_up(
    shard: &Shard,
    mailbox: &Mailbox,
    out: &mut ReplyBuffer,
) -> Option<CommandOutcome> {
    loop {
        match shard.reads.unless_stuck(wait_done(mailbox, out)).await {
            Some(outcome) => return outcome,
            None => mailbox.give_up(shard.applied_index()),
        }
    }
}
