//! Retains the log for an absent voter, so that it can catch up from entries instead of a full snapshot.
//!
//! Followers retain the log too, because one of them may be the leader when the voter returns.

use std::sync::atomic::Ordering::Relaxed;

use super::blocking::blocking;
use super::errors::SnapshotError;
use super::group::Group;
use crate::types::{LogIndex, NodeId};

impl Group {
    pub(crate) fn limit_log_for_absent(&self, own_max_bytes: u64, shared_max_bytes: u64) {
        self.absence.own_max_bytes.store(own_max_bytes, Relaxed);
        self.absence.shared_max_bytes.store(shared_max_bytes, Relaxed);
    }

    /// Whether the last trim stopped early for an absent voter. If so, the caller should trim again soon.
    pub(crate) fn is_held_for_absent(&self) -> bool {
        self.absence.is_held.load(Relaxed)
    }

    /// Lowers `kept`, the first index that a purge keeps, to the first index that a voter lacks, within size limits.
    /// Retains nothing in an in-memory log.
    pub(super) async fn keep_for_absent(&self, kept: u64) -> Result<u64, SnapshotError> {
        let own_max_bytes = self.absence.own_max_bytes.load(Relaxed);
        let mut lacked = self.first_lacked();
        lacked.retain(|&first| first < kept && self.log.bytes_from(LogIndex(first)) <= own_max_bytes);
        let mut held = None;
        if !lacked.is_empty() && !self.log.is_in_memory() {
            let (log, shared_max_bytes) = (self.log.clone(), self.absence.shared_max_bytes.load(Relaxed));
            let oldest = blocking(move || log.may_be_held().then(|| log.first_within(shared_max_bytes)));
            let oldest = oldest.await.map_err(|_| SnapshotError::Stopped)?;
            held = oldest.and_then(|oldest| lacked.into_iter().filter(|&first| first >= oldest).min());
        }
        self.absence.is_held.store(held.is_some(), Relaxed);
        Ok(held.unwrap_or(kept))
    }

    /// Returns the first index that each other voter may lack. Omits voters whose missing entries are already purged. A
    /// follower does not know the others' progress, so it assumes that an unreachable voter lacks the whole log.
    fn first_lacked(&self) -> Vec<u64> {
        let Some(member) = self.member() else { return Vec::new() };
        let status = self.status();
        let oldest = status.purged_index.map_or(0, |index| index + 1);
        let first_of = |voter: &NodeId| match status.matched.get(voter) {
            Some(Some(matched)) => Some(matched + 1).filter(|&first| first >= oldest),
            Some(None) => Some(oldest),
            None => member.bus.is_out_of_reach(*voter).then_some(oldest),
        };
        status.voters.iter().filter(|voter| **voter != self.node).filter_map(first_of).collect()
    }
}
