//! Stops a shard, on request or after an error, and answers the clients that wait.

use std::sync::atomic::Ordering;

use crate::clock;
use crate::raft::Role;
use crate::runtime;
use crate::shard::Shard;
use crate::shard::write::proposer;
use crate::storage::StorageError;
use crate::storage::store::Store;

/// How long a shard that ends goes on executing what is sent to it.
const DRAIN_MAX: std::time::Duration = std::time::Duration::from_secs(2);
/// The reply to commands that were in flight when the shard stopped.
const ENDED_UNKNOWN: &str =
    "ERR outcome unknown: the shard has stopped; it may or may not be executed. See the server's log";

impl Shard {
    /// Finishes the commands in flight, refuses new ones, and stops the group and the shard's own tasks. The files of the
    /// engines are closed when the last handle to the shard is dropped.
    pub async fn shutdown(&self) {
        let writable = || self.log.is_stalled().is_none() && !self.lifecycle.is_stopped();
        let begun = clock::instant();
        // Clients that write without a pause are told that it is over.
        while !self.queue.is_empty() && writable() && begun.elapsed() < DRAIN_MAX {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        let drained = writable() && self.queue.submit_and_wait_bounded().await;
        tracing::debug!(drained, "stopping the shard");
        self.stop();
        self.lifecycle.end_tasks().await;
        self.queue.close_for_good();
        proposer::refuse_all(self);
        self.group().shutdown().await;
        crate::shard::search::close(self).await;
    }

    /// Whether the shard has ended by itself, after an error that other replicas would not have.
    pub fn has_failed(&self) -> bool {
        self.lifecycle.is_stopped() || self.leadership().borrow().role == Role::Stopped
    }

    /// Closes the shard while the process keeps running. Releases its memory and engine files even if handles to it remain.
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
        // Closing files takes its time.
        let _ = runtime::run_blocking(move || drop(store)).await;
    }

    /// Stops the shard after an error that other replicas would not have.
    pub(in crate::shard) fn fail(&self, what: &str, error: &StorageError) {
        self.lifecycle.stopped_in_passing.store(!error.is_damage(), Ordering::Release);
        tracing::error!(shard = self.id.0, %error, "{what}; stopping the shard");
        self.end();
    }

    pub(in crate::shard) fn stop(&self) {
        self.lifecycle.stopped.store(true, Ordering::Relaxed);
        self.note_service();
    }

    /// Ends the shard after a panic that says nothing of its files.
    #[cold]
    pub(in crate::shard) fn fail_after_panic(&self, what: &str) {
        tracing::error!(shard = self.id.0, "{what} panicked: this is a bug in kvorum; stopping the shard");
        self.lifecycle.stopped_in_passing.store(true, Ordering::Release);
        self.end();
    }

    /// Stops accepting commands, and replies to all waiting clients.
    fn end(&self) {
        self.stop();
        self.queue.close_for_good();
        proposer::refuse_all(self);
        for proposal in self.queue.abandon_all() {
            proposer::lose(proposal, ENDED_UNKNOWN);
        }
    }
}
