//! Raft's interface to a shard: applies entries, and takes and restores snapshots.

use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::{apply, skip};
use crate::clock;
use crate::raft::{SnapshotJob, StateMachine};
use crate::shard::events::key_events::KeyEvent;
use crate::shard::space::stalls::wait_for_compactions;
use crate::shard::{Shard, log_entry, snapshot};
use crate::types::LogIndex;

pub(in crate::shard) struct Machine {
    shard: Arc<Shard>,
    /// When the execution of the last entry started and ended.
    busy: Option<Range<Instant>>,
}

impl Machine {
    pub(in crate::shard) fn new(shard: Arc<Shard>) -> Self {
        Self { shard, busy: None }
    }

    /// Runs `work`. A panic stops the shard and is returned to raft as an error.
    fn guarded<T>(&mut self, what: &str, work: impl FnOnce(&Arc<Shard>) -> io::Result<T>) -> io::Result<T> {
        let shard = &self.shard;
        catch_unwind(AssertUnwindSafe(|| work(shard))).unwrap_or_else(|_| {
            shard.fail_after_panic(what);
            Err(io::Error::other(format!("{what} panicked")))
        })
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, index: LogIndex, term: u64, payload: &Bytes) -> io::Result<()> {
        if self.shard.keyspaces.has_row_engines() {
            wait_for_compactions(&self.shard);
        }
        // Entries that the engines' files already contain read no rows, so they need no prefetch.
        if self.shard.reads.prefetches_rows() && index.0 > self.shard.replica().ahead_until() {
            self.guarded("prefetching rows", |shard| {
                shard.prefetch_entry(payload);
                Ok(())
            })?;
        }
        let (busy, now) = (self.busy.take(), clock::instant());
        let applied = self.guarded("applying a log entry", |shard| apply(shard, index, term, payload, (busy, now)));
        if self.shard.events.feeds().any() {
            self.shard.events.feeds().end_if_slots_changed(self.shard.store.read().owned());
        }
        self.busy = Some(now..clock::instant());
        applied
    }

    fn skip(&mut self, index: LogIndex, term: u64) -> io::Result<()> {
        self.guarded("applying an empty log entry", |shard| skip(shard, index, term))
    }

    fn must_sync(&self) -> fn(&[u8]) -> bool {
        log_entry::must_sync
    }

    fn begin_snapshot(&mut self) -> io::Result<Box<dyn SnapshotJob>> {
        self.guarded("beginning a snapshot", |shard| {
            let job = snapshot::begin(shard).map_err(io::Error::other)?;
            Ok(Box::new(job) as Box<dyn SnapshotJob>)
        })
    }

    fn begin_whole_snapshot(&mut self, newest: Option<(&Path, u64)>) -> io::Result<Option<Box<dyn SnapshotJob>>> {
        self.guarded("beginning a snapshot for another replica", |shard| {
            if shard.recovery.withholds_state() {
                return Err(io::Error::other("this replica has diverged from the log and cannot send a snapshot"));
            }
            // The newest snapshot may date from when the shard still used row engines.
            let depends_on_engine_files =
                newest.map_or(Ok(false), |(body, offset)| snapshot::depends_on_engine_files(body, offset))?;
            if !depends_on_engine_files && shard.store.read().row_engine_bits() == 0 {
                return Ok(None);
            }
            let job = snapshot::begin_whole(shard).map_err(io::Error::other)?;
            Ok(Some(Box::new(job) as Box<dyn SnapshotJob>))
        })
    }

    fn restore(&mut self, index: LogIndex, term: u64, body: &Path, body_offset: u64) -> io::Result<()> {
        self.guarded("restoring a snapshot", |shard| {
            // Serve no reads while the store is partly restored.
            shard.lifecycle.suspend_service();
            shard.outcomes.note_gap(index);
            shard.events.feeds().end("a snapshot has replaced a replica of this node");
            snapshot::restore(shard, (index, term), body, body_offset).inspect_err(|_| shard.stop())?;
            shard.update_service_state();
            shard.reads.note_free();
            shard.events.tell(KeyEvent::Restored);
            shard.note_applied(index);
            Ok(())
        })
    }
}
