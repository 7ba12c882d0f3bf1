//! A shard's whole state at one log entry, for a backup.

use std::io;
use std::sync::Arc;

use super::body::{self, Job};
use crate::raft::SnapshotJob;
use crate::raft::types::LogId;
use crate::shard::Shard;
use crate::shard::offline::Origin;

/// A frozen state. Replaying the later entries on it reproduces the shard's later states.
pub(crate) struct Frozen {
    /// The last entry that the state includes.
    pub(crate) last: LogId,
    /// The other parameters that a replay needs.
    pub(crate) origin: Origin,
    job: Box<Job>,
}

impl Frozen {
    /// Freezes the state of this replica, which must be the leader. Fails if it is out of service.
    pub(crate) async fn of(shard: &Arc<Shard>) -> io::Result<Self> {
        let departed = shard.recovery.last_departure().map_or(0, |departure| departure.index.0);
        let missing = departed.saturating_sub(shard.applied_index().0);
        if missing > 0 {
            // The state may be frozen only at or after the last entry at which it diverged from the log. An idle shard
            // would never reach that index, so fill the gap. If that fails, `begin` returns an error.
            shard.log_empty_entries(missing).await;
        }
        let own = Arc::clone(shard);
        let frozen = shard.group().between_entries(move || Self::begin(&own)).await;
        let (last, frozen) = frozen.map_err(io::Error::other)?;
        let (origin, job) = frozen?;
        Ok(Self { last: last.ok_or_else(|| io::Error::other("no entry is applied yet"))?, origin, job })
    }

    /// Writes a snapshot body that includes all rows. Blocks on I/O. Until it returns, the old versions of data that
    /// is changed meanwhile are retained: in memory by the hash engine, and in their files by the row engines.
    pub(crate) fn write(self, out: &mut dyn io::Write) -> io::Result<()> {
        self.job.write(out)
    }

    fn begin(shard: &Arc<Shard>) -> io::Result<(Origin, Box<Job>)> {
        if !shard.is_sound() {
            return Err(io::Error::other("this replica is out of service"));
        }
        let (applied, shared) = (shard.applied_index(), shard.shared());
        let (ahead_until, in_cluster) = {
            let store = shard.store.read();
            (store.ahead_until(), store.is_in_cluster())
        };
        // After a restart, an engine's files may contain entries that the rest of the state does not have yet.
        if ahead_until > applied.0 || shard.recovery.last_departure().is_some_and(|last| last.index > applied) {
            return Err(io::Error::other("this replica has not finished replaying its log"));
        }
        let (first_slots, one_shard, databases) = (shard.slots.first_slots(), shared.one_shard, shared.databases);
        let job = body::begin_whole(shard).map_err(io::Error::other)?;
        Ok((Origin { id: shard.id, first_slots, one_shard, in_cluster, databases }, Box::new(job)))
    }
}
