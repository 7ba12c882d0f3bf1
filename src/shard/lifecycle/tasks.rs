//! The shard's own tasks, and what becomes of its clients when one of them panics.
//!
//! Clients wait for what the proposer and the ticker do, so the shard ends with either of them: everybody is answered, and
//! whoever watches over the shard opens it again. Work that is done now and then has a [`Turn`] instead, which ends also when the
//! work panics or is called off.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::task::{AbortHandle, JoinHandle};

use crate::shard::Shard;
use crate::shard::write::proposer;

/// Tasks that run as long as their shard.
#[derive(Default)]
pub(in crate::shard) struct Tasks(Mutex<Vec<(AbortHandle, JoinHandle<()>)>>);

/// The answer to commands that were in the log, or on their way there, when the shard ended.
const ENDED_UNKNOWN: &str =
    "ERR outcome unknown: the shard has stopped; it may or may not be executed. See the server's log";

impl Shard {
    /// Runs a task as long as the shard lives. If it panics the shard ends.
    pub(super) fn keep_running(self: &Arc<Self>, what: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let task = tokio::spawn(work);
        let (abort, shard) = (task.abort_handle(), Arc::clone(self));
        let watcher = tokio::spawn(async move {
            if task.await.is_err_and(|error| error.is_panic()) {
                shard.fail_after_panic(what);
            }
        });
        self.lifecycle.tasks.0.lock().push((abort, watcher));
    }

    /// Ends the tasks. They wait between two steps; a proposal that is cut off reports that its outcome is unknown.
    pub(in crate::shard) async fn end_tasks(&self) {
        let tasks = std::mem::take(&mut *self.lifecycle.tasks.0.lock());
        for (abort, watcher) in tasks {
            abort.abort();
            let _ = watcher.await;
        }
    }

    /// Ends the shard after a panic that says nothing of its files.
    #[cold]
    pub(in crate::shard) fn fail_after_panic(&self, what: &str) {
        tracing::error!(shard = self.id.0, "{what} panicked: this is a bug in kvorum; stopping the shard");
        self.lifecycle.stopped_in_passing.store(true, Ordering::Release);
        self.end();
    }

    /// Takes no commands any more, and answers everybody who waits.
    pub(in crate::shard) fn end(&self) {
        self.stop();
        self.queue.close_for_good();
        self.refuse_all();
        for proposal in self.queue.abandon_all() {
            proposer::refuse(proposal, ENDED_UNKNOWN);
        }
    }
}

/// The right to do what is done by one at a time, until it is dropped.
pub(in crate::shard) struct Turn<'a>(&'a AtomicBool);

impl<'a> Turn<'a> {
    /// `None` while somebody else has it.
    pub(in crate::shard) fn take(is_taken: &'a AtomicBool) -> Option<Self> {
        // A turn that is made in vain would end the holder's when it is dropped.
        (!is_taken.swap(true, Ordering::AcqRel)).then(|| Self(is_taken))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}
