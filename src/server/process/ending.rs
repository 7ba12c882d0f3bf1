//! The end of the process: who asks for it, and the last file, for which clients' writes are held up.
//!
//! Several shutdowns can be in progress, each with its own file. Writes are paused as long as one of them needs it.
//! `SHUTDOWN ABORT` takes all of them back, unless the process is ending already.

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

/// How often is looked whether something that is in the way is over.
const POLL: Duration = Duration::from_millis(10);
/// How long the last file waits for writes that were in flight when the shutdown began.
const SETTLE_MAX: Duration = Duration::from_secs(1);

/// How much an end depends on its last file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum FileNeed {
    /// The process does not end without it (`SHUTDOWN SAVE`).
    Always,
    /// The process ends without it if its replicas are not known to be complete. The cluster has the data, and its last nodes
    /// to end have no majority to ask.
    IfComplete,
    /// The process ends whatever becomes of it (`FORCE`).
    Never,
}

/// The shutdown state of the process.
#[derive(Default)]
pub(in crate::server) struct Shutdown {
    ends: Mutex<Ends>,
    /// Notified when the process is asked to end.
    asked: Notify,
}

/// The shutdowns in progress.
#[derive(Debug, Default)]
struct Ends {
    /// How often they were taken back.
    aborts: u64,
    /// Those whose last file is being written.
    saving: usize,
    /// A last file is written, and is to have all writes.
    saved: bool,
    /// The process is to end.
    asked: bool,
    /// The process ends.
    certain: bool,
}

impl Ends {
    /// Begins the final RDB file of a shutdown; returns what [`end_file`](Self::end_file) needs.
    fn begin_file(&mut self) -> u64 {
        self.saving += 1;
        self.aborts
    }

    /// Notes what became of a last file; returns whether the process ends with it.
    fn end_file(&mut self, begun: u64, written: bool, force: bool) -> bool {
        if begun != self.aborts {
            return false;
        }
        self.saving -= 1;
        self.saved |= written;
        self.asked |= written || force;
        written || force
    }

    /// Cancels all shutdowns; returns whether any could be cancelled.
    fn abort(&mut self) -> bool {
        let could = !self.certain && (self.asked || self.saving > 0);
        if could {
            *self = Self { aborts: self.aborts + 1, ..Self::default() };
        }
        could
    }

    /// Whether the process ends, which from now on cannot be taken back.
    fn settle(&mut self) -> bool {
        self.certain |= self.asked;
        self.certain
    }

    fn hold_writes(&self) -> bool {
        self.saving > 0 || self.saved
    }
}

/// The last file of an end. Whatever ends the wait for it, writes go on after it.
struct LastFile<'a> {
    server: &'a Server,
    begun: u64,
    is_over: bool,
}

impl<'a> LastFile<'a> {
    fn begin(server: &'a Server) -> Self {
        Self { server, begun: server.change_ends(Ends::begin_file), is_over: false }
    }

    /// Whether its end was not taken back.
    fn is_wanted(&self) -> bool {
        self.server.shutdown.ends.lock().aborts == self.begun
    }

    /// Returns whether the process ends.
    fn end(&mut self, written: bool, force: bool) -> bool {
        self.is_over = true;
        self.server.change_ends(|ends| ends.end_file(self.begun, written, force))
    }
}

impl Drop for LastFile<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.end(false, false);
        }
    }
}

impl Server {
    fn change_ends<T>(&self, change: impl FnOnce(&mut Ends) -> T) -> T {
        let mut ends = self.shutdown.ends.lock();
        let result = change(&mut ends);
        self.pause.hold_writes(ends.hold_writes(), || self.replicas());
        result
    }

    /// Asks the process to end.
    pub fn ask_shutdown(&self) {
        self.change_ends(|ends| ends.asked = true);
        self.shutdown.asked.notify_one();
    }

    /// Cancels the shutdown; returns whether one was in progress.
    pub fn abort_shutdown(&self) -> bool {
        self.change_ends(Ends::abort)
    }

    /// Waits until the process is asked to end. From then on that cannot be taken back.
    pub async fn shutdown_asked(&self) {
        loop {
            self.shutdown.asked.notified().await;
            if self.change_ends(Ends::settle) {
                return;
            }
        }
    }

    /// Waits until an end that was asked for is taken back.
    pub(in crate::server) async fn shutdown_aborted(&self) {
        while self.shutdown.ends.lock().asked {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Writes the last file, and then asks the process to end; `need` says if also without the file. Clients'
    /// writes are held up from now on; when there is an error, the process goes on, and so do they. (In a cluster other nodes'
    /// clients write on.)
    ///
    /// # Errors
    /// When the file cannot be written, or the end was taken back.
    pub(in crate::server) async fn save_and_end(
        self: &Arc<Self>,
        need: FileNeed,
        occasion: Occasion,
    ) -> Result<(), SaveError> {
        // Not STOPPING yet: systemd would kill a server that goes on after a failed file or SHUTDOWN ABORT.
        let saved = supervisor::during(State::Saving, self.save_last_file(need, occasion)).await;
        saved.inspect_err(|_| supervisor::notify(State::Ready))
    }

    async fn save_last_file(self: &Arc<Self>, need: FileNeed, occasion: Occasion) -> Result<(), SaveError> {
        let mut file = LastFile::begin(self);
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
            FileNeed::Always => false,
            FileNeed::IfComplete => {
                matches!(&saved, Err(SaveError::Images(error)) if !matches!(error, ImageError::Unreadable(_)))
            }
            FileNeed::Never => true,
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

    /// Waits until nothing is applied any more, after writes were held up: clients get answers only to what a copy has that is made now.
    /// Returns whether it came to that.
    pub(in crate::server) async fn settle(&self) -> bool {
        let settled = async {
            let mut before = None;
            loop {
                // Writes that were sent before the pause may still be in flight.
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
        let mut ends = Ends::default();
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
        let mut ends = Ends::default();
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
