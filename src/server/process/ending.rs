//! Shutdown requests, and the final RDB file, for which client writes are paused.
//!
//! Several shutdowns can be in progress, and they save one at a time. Writes stay paused as long as any of them needs
//! it. `SHUTDOWN ABORT` cancels all of them, unless the process is already exiting.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::supervisor::{self, State};
use crate::raft::SnapshotError;
use crate::runtime::join_all;
use crate::server::Server;
use crate::server::persistence::save::error::{ImageError, SaveError};
use crate::server::persistence::save::state::Occasion;

const POLL: Duration = Duration::from_millis(10);
/// How long to wait for the writes that were in flight when writes were paused.
const SETTLE_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum SaveRequirement {
    /// The process exits only if the file was written (`SHUTDOWN SAVE`).
    Always,
    /// The file is not required if the shards are incomplete, unavailable, migrating or cannot be locked. The cluster
    /// has the data, and the last nodes to stop have no majority to confirm that their replicas are complete.
    IfComplete,
    /// The process exits even if the save fails (`FORCE`).
    Never,
}

#[derive(Default)]
pub(in crate::server) struct Shutdown {
    ends: Mutex<ShutdownState>,
    asked: Notify,
}

#[derive(Debug, Default)]
struct ShutdownState {
    /// The number of aborts so far. A save that began before the latest abort is ignored.
    aborts: u64,
    saving: usize,
    /// A final file has been written, so writes must stay paused for it to remain complete.
    saved: bool,
    /// An exit is requested, but can still be aborted.
    asked: bool,
    /// The exit can no longer be aborted.
    certain: bool,
}

impl ShutdownState {
    /// Registers a final save. Returns the token for [`end_file`](Self::end_file).
    fn begin_file(&mut self) -> u64 {
        self.saving += 1;
        self.aborts
    }

    /// Records the result of a final save. Returns whether the process should now exit.
    fn end_file(&mut self, begun: u64, written: bool, force: bool) -> bool {
        if begun != self.aborts {
            return false;
        }
        self.saving -= 1;
        self.saved |= written;
        self.asked |= written || force;
        written || force
    }

    /// Cancels all shutdowns. Returns whether there was one to cancel.
    fn abort(&mut self) -> bool {
        let could = !self.certain && (self.asked || self.saving > 0);
        if could {
            *self = Self { aborts: self.aborts + 1, ..Self::default() };
        }
        could
    }

    /// Makes a requested exit irrevocable. Returns whether the process is exiting.
    fn settle(&mut self) -> bool {
        self.certain |= self.asked;
        self.certain
    }

    fn hold_writes(&self) -> bool {
        self.saving > 0 || self.saved
    }
}

/// A guard for a final save in progress. Dropping it counts as a failed save, so that writes do not stay paused.
struct FinalSave<'a> {
    server: &'a Server,
    begun: u64,
    is_over: bool,
}

impl<'a> FinalSave<'a> {
    fn begin(server: &'a Server) -> Self {
        Self { server, begun: server.update_shutdown_state(ShutdownState::begin_file), is_over: false }
    }

    fn is_wanted(&self) -> bool {
        self.server.shutdown.ends.lock().aborts == self.begun
    }

    fn end(&mut self, written: bool, force: bool) -> bool {
        self.is_over = true;
        self.server.update_shutdown_state(|ends| ends.end_file(self.begun, written, force))
    }
}

impl Drop for FinalSave<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.end(false, false);
        }
    }
}

impl Server {
    fn update_shutdown_state<T>(&self, change: impl FnOnce(&mut ShutdownState) -> T) -> T {
        let mut ends = self.shutdown.ends.lock();
        let result = change(&mut ends);
        self.pause.hold_writes(ends.hold_writes(), || self.replicas());
        result
    }

    /// Requests a shutdown without a final save.
    pub(crate) fn ask_shutdown(&self) {
        self.update_shutdown_state(|ends| ends.asked = true);
        self.shutdown.asked.notify_one();
    }

    /// Cancels the shutdown. Returns `false` if there is none, or if it can no longer be aborted.
    pub(crate) fn abort_shutdown(&self) -> bool {
        self.update_shutdown_state(ShutdownState::abort)
    }

    /// Waits for a shutdown request. After this returns, the shutdown cannot be aborted.
    pub(crate) async fn shutdown_asked(&self) {
        loop {
            self.shutdown.asked.notified().await;
            if self.update_shutdown_state(ShutdownState::settle) {
                return;
            }
        }
    }

    /// Waits until a requested shutdown is aborted.
    pub(in crate::server) async fn shutdown_aborted(&self) {
        while self.shutdown.ends.lock().asked {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Writes the final RDB file, and then requests the exit. `need` decides whether a failed save prevents the exit.
    ///
    /// Writes of this node's clients are paused from now on, and resume after an error, which includes an aborted
    /// shutdown. Clients of other nodes keep writing.
    pub(in crate::server) async fn save_and_shut_down(
        self: &Arc<Self>,
        need: SaveRequirement,
        occasion: Occasion,
    ) -> Result<(), SaveError> {
        // Do not send STOPPING yet: systemd would kill a server that runs on after a failed save or SHUTDOWN ABORT.
        let saved = supervisor::during(State::Saving, self.write_final_rdb(need, occasion)).await;
        saved.inspect_err(|_| supervisor::notify(State::Ready))
    }

    async fn write_final_rdb(self: &Arc<Self>, need: SaveRequirement, occasion: Occasion) -> Result<(), SaveError> {
        let mut file = FinalSave::begin(self);
        if !self.settle().await {
            tracing::warn!("writes are still in flight during the final RDB save; they are kept in the log");
        }
        let saved = loop {
            match self.save(occasion).await {
                Err(SaveError::Snapshot(SnapshotError::InProgress)) if file.is_wanted() => {
                    tokio::time::sleep(POLL).await;
                }
                saved => break saved,
            }
        };
        let force = match need {
            SaveRequirement::Always => false,
            SaveRequirement::IfComplete => {
                matches!(&saved, Err(SaveError::Images(error)) if !matches!(error, ImageError::Unreadable(_)))
            }
            SaveRequirement::Never => true,
        };
        if !file.end(saved.is_ok(), force) {
            return saved.and(Err(SaveError::Aborted));
        }
        if let Err(error) = saved {
            tracing::error!(%error, "the final RDB save failed");
        }
        self.shutdown.asked.notify_one();
        Ok(())
    }

    /// After writes were paused, waits until those in flight have been applied, so that a copy made now contains every
    /// acknowledged write. Returns `false` on a timeout.
    pub(in crate::server) async fn settle(&self) -> bool {
        let settled = async {
            let mut before = None;
            loop {
                self.driver.early_replies.outwait().await;
                let router = self.router();
                join_all(router.shards().map(|shard| shard.apply_all())).await;
                let waiting = self.sum(|shard| shard.reads.prefetching_writes()) + self.waiting_bytes();
                let now = (waiting, self.sum(|shard| shard.stats.dirty.load(Relaxed)));
                if now.0 == 0 && before == Some(now) {
                    break;
                }
                before = Some(now);
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(SETTLE_MAX, settled).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_held_up_as_long_as_a_last_file_needs_it() {
        let mut ends = ShutdownState::default();
        let (first, second) = (ends.begin_file(), ends.begin_file());
        assert!(!ends.end_file(first, false, false) && ends.hold_writes(), "the other is being written");
        assert!(!ends.end_file(second, false, false) && !ends.hold_writes(), "both have failed");
        assert!(!ends.settle());
        let first = ends.begin_file();
        assert!(ends.end_file(first, false, true) && !ends.hold_writes(), "there is no file to have them all");
        let second = ends.begin_file();
        assert!(ends.end_file(second, true, false) && ends.hold_writes() && ends.settle());
    }

    #[test]
    fn an_end_is_taken_back_until_it_is_certain() {
        let mut ends = ShutdownState::default();
        assert!(!ends.abort(), "there is none");
        let first = ends.begin_file();
        assert!(ends.abort() && !ends.hold_writes() && !ends.abort());
        let second = ends.begin_file();
        assert!(!ends.end_file(first, true, true), "the file of an end that was taken back");
        assert!(ends.hold_writes() && !ends.settle(), "the second is being written");
        assert!(ends.end_file(second, true, false) && ends.abort() && !ends.hold_writes() && !ends.settle());
        let third = ends.begin_file();
        assert!(ends.end_file(third, true, false) && ends.settle());
        ends.begin_file();
        assert!(!ends.abort(), "the process ends, whatever else was asked for");
    }
}
