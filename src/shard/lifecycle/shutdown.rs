//! Stops a shard, on request or after an error, and replies to waiting clients.

use std::sync::atomic::Ordering;

use crate::clock;
use crate::raft::Role;
use crate::runtime;
use crate::shard::Shard;
use crate::shard::write::proposer;
use crate::storage::StorageError;
use crate::storage::store::Store;

/// Maximum time for which a stopping shard waits for its queue to empty.
const DRAIN_MAX: std::time::Duration = std::time::Duration::from_secs(2);
/// The reply to commands that were in flight when the shard stopped.
const ENDED_UNKNOWN: &str =
    "ERR outcome unknown: the shard has stopped; it may or may not be executed. See the server's log";

impl Shard {
    /// Finishes the commands in flight, rejects new ones, and stops the raft group and the shard's tasks. The engines'
    /// files are closed when the last handle to the shard is dropped.
    pub async fn shutdown(&self) {
        let writable = || self.log.is_stalled().is_none() && !self.lifecycle.is_stopped();
        let begun = clock::instant();
        // The wait is bounded because clients that write continuously would keep the queue from emptying.
        while !self.queue.is_empty() && writable() && begun.elapsed() < DRAIN_MAX {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        let drained = writable() && self.queue.await_log_barrier().await;
        tracing::debug!(drained, "stopping the shard");
        self.stop();
        self.lifecycle.end_tasks().await;
        self.queue.close_permanently();
        proposer::refuse_all(self);
        self.group().shutdown().await;
        crate::shard::search::close(self).await;
    }

    /// Returns whether the shard or its raft group has stopped, for example after an error local to this replica.
    pub fn has_failed(&self) -> bool {
        self.lifecycle.is_stopped() || self.leadership().borrow().role == Role::Stopped
    }

    /// Closes the shard while the process keeps running. Releases its memory and engine files even if handles remain.
    pub async fn close(&self) {
        self.shutdown().await;
        let empty = Store::scratch(self.store.read().encoding());
        let store = {
            let mut store = self.store.write();
            self.locks.drop_trials();
            // A snapshot or export in progress continues with the old data.
            store.hash_engine_mut().clear();
            self.space.report(&store);
            std::mem::replace(&mut *store, empty)
        };
        // Closing the files can be slow.
        let _ = runtime::run_blocking(move || drop(store)).await;
    }

    /// Stops the shard after an error that is local to this replica.
    pub(in crate::shard) fn fail(&self, what: &str, error: &StorageError) {
        self.lifecycle.stopped_by_transient_error.store(!error.is_damage(), Ordering::Release);
        tracing::error!(shard = self.id.0, %error, "{what}; stopping the shard");
        self.end();
    }

    pub(in crate::shard) fn stop(&self) {
        self.lifecycle.stopped.store(true, Ordering::Relaxed);
        self.update_service_state();
    }

    /// Stops the shard after a panic. A panic does not indicate corrupt files.
    #[cold]
    pub(in crate::shard) fn fail_after_panic(&self, what: &str) {
        tracing::error!(shard = self.id.0, "{what} panicked: this is a bug in kvorum; stopping the shard");
        self.lifecycle.stopped_by_transient_error.store(true, Ordering::Release);
        self.end();
    }

    /// Stops accepting commands, and replies to all waiting clients.
    fn end(&self) {
        self.stop();
        self.queue.close_permanently();
        proposer::refuse_all(self);
        for proposal in self.queue.abandon_all() {
            proposer::lose(proposal, ENDED_UNKNOWN);
        }
    }
}
