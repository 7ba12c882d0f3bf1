//! A shard's whole state at one log entry, for a backup.

use std::io;
use std::sync::Arc;

use super::body::{self, Job};
use crate::raft::SnapshotJob;
use crate::raft::types::LogId;
use crate::shard::Shard;
use crate::shard::offline::Origin;

/// A state from which a replay of the later entries gives the shard's later states.
pub struct Frozen {
    /// The last entry that it contains.
    pub last: LogId,
    /// What else a replay needs.
    pub origin: Origin,
    job: Box<Job>,
}

impl Frozen {
    /// Writes the body of a snapshot with all rows. Until it returns, writes keep what they change in memory. Blocking.
    ///
    /// # Errors
    /// Those of `out`, and when an engine's files cannot be read.
    pub fn write(self, out: &mut dyn io::Write) -> io::Result<()> {
        self.job.write(out)
    }
}

impl Shard {
    /// Whether this replica runs, and its state is the shard's.
    pub fn is_sound(&self) -> bool {
        !self.lifecycle.is_out_of_service() && !self.group().is_contradicted() && self.damage().is_none()
    }

    /// Freezes the state of this replica, which leads.
    ///
    /// # Errors
    /// When the replica is out of service, or an engine's files cannot be written or read.
    pub async fn freeze(self: &Arc<Self>) -> io::Result<Frozen> {
        let departed = self.last_departure().map_or(0, |departure| departure.index.0);
        let missing = departed.saturating_sub(self.applied_index().0);
        if missing > 0 {
            // An idle shard would never get there. A failure shows below.
            self.write_nothing(missing).await;
        }
        let shard = Arc::clone(self);
        let frozen = self.group().between_entries(move || shard.freeze_now()).await;
        let (last, frozen) = frozen.map_err(io::Error::other)?;
        let (origin, job) = frozen?;
        Ok(Frozen { last: last.ok_or_else(|| io::Error::other("no entry is applied yet"))?, origin, job })
    }

    fn freeze_now(self: &Arc<Self>) -> io::Result<(Origin, Box<Job>)> {
        if !self.is_sound() {
            return Err(io::Error::other("this replica is out of service"));
        }
        let (applied, shared) = (self.applied_index(), self.shared());
        let (ahead_until, in_cluster) = {
            let store = self.store.read();
            (store.ahead_until(), store.is_in_cluster())
        };
        // After a restart, an engine's files hold entries that the rest of the state does not have yet.
        if ahead_until > applied.0 || self.last_departure().is_some_and(|departure| departure.index > applied) {
            return Err(io::Error::other("this replica has not finished replaying its log"));
        }
        let (first_slots, one_shard, databases) = (self.first_slots(), shared.one_shard, shared.databases);
        let job = body::begin_whole(self).map_err(io::Error::other)?;
        Ok((Origin { id: self.id, first_slots, one_shard, in_cluster, databases }, Box::new(job)))
    }
}
