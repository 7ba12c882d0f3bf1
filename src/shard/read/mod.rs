//! The read path: the store's lock, the execution of reads, and batches that must wait for a barrier or the disk.

pub(super) mod cold;
mod disk_turns;
mod leaving;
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

#[derive(Default)]
pub struct Reads {
    /// Set when reads have found the store locked for a long time. See `store_lock.rs`.
    busy: AtomicBool,
    free_again: Notify,
    stuck: Notify,
    /// The last observed number of keys and of keys with a TTL, by database.
    seen_keys: Mutex<BTreeMap<Db, (u64, u64)>>,
    seen_engines: Mutex<Vec<EngineReport>>,
    credit: prefetch::Credit,
    cold: cold::ColdCommands,
    /// The number of batches with writes that are waiting for their rows to be prefetched.
    prefetching_writes: AtomicU64,
}

impl Reads {
    /// Wakes waiting readers once the store is free again.
    #[inline]
    pub(super) fn note_free(&self) {
        if self.busy.load(Ordering::Relaxed) {
            self.busy.store(false, Ordering::Relaxed);
            self.free_again.notify_waiters();
        }
    }

    /// Releases waiting requests because this replica is *stuck*: it is not the leader, and its disk is stalled.
    pub(super) fn note_stuck(&self) {
        self.stuck.notify_waiters();
    }

    /// Awaits work that needs the store or the state machine. Returns `None` if this replica gets stuck meanwhile.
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

/// Like [`wait_done`], but reports the batch as lost if the replica gets stuck: a non-leader with a stalled disk.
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
