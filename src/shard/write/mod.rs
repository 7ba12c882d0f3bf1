//! The write path: batches are submitted to the queue, and the proposer turns them into log entries.

pub(super) mod cross_engine;
pub(super) mod deciding;
mod pacing;
mod polls;
pub(super) mod proposer;
pub(super) mod transactions;

use std::sync::Arc;

use super::{Mailbox, Refusal, Shard, Submission};
use crate::resp::Protocol;
use crate::stats::planted::Bug;

impl Shard {
    /// Submits a batch. Its replies are delivered to `mailbox`.
    pub fn submit<'b>(
        &self,
        batch: impl Into<Submission<'b>>,
        mailbox: &Arc<Mailbox>,
        protocol: Protocol,
        touch: bool,
    ) -> Result<(), Refusal> {
        let submission = batch.into();
        let batch = &*submission;
        if self.lifecycle.is_out_of_service() {
            return Err(Refusal::Stopped);
        }
        if polls::answer(self, batch, mailbox, protocol).is_some() {
            return Ok(());
        }
        if !self.space.admit_to_disk(batch) {
            return Err(Refusal::DiskFull);
        }
        if self.counters.planted.has(Bug::AcknowledgeBeforeCommit)
            && let Some(submitted) = self.acknowledge_early(batch, mailbox, protocol, touch)
        {
            return submitted;
        }
        self.queue.submit(submission, mailbox, protocol, touch)
    }

    /// Waits until work is next taken from the queue, or for at most 100 ms. The queue may still be full afterwards.
    pub async fn room(&self) {
        let _ = tokio::time::timeout(std::time::Duration::from_millis(100), self.queue.room()).await;
    }

    pub(crate) fn waiting_bytes(&self) -> usize {
        self.queue.waiting_bytes()
    }

    /// On the leader, waits with a timeout until the entries that are queued or in flight are applied. Work that is
    /// still to be decided (`deciding.rs`) may be applied later.
    pub(crate) async fn apply_all(&self) {
        if self.is_leader() {
            self.queue.await_log_barrier().await;
        }
    }
}
