//! A node's state for the migrations from its shards. None of it is persisted.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::ordered::VecMap;
use crate::types::ShardId;

/// For each failing migration, by source and target: the time of the first consecutive failure, and the latest error.
type Failures = VecMap<(ShardId, ShardId), (Instant, String)>;

#[derive(Default)]
pub(in crate::cluster) struct MigrationState {
    /// The shards whose migration jobs are running on this node.
    pub(super) migrating: Mutex<BTreeSet<ShardId>>,
    pub(super) failures: Mutex<Failures>,
    /// Held while a shard's claims are written to the metadata.
    pub(super) claiming: tokio::sync::Mutex<()>,
}

impl MigrationState {
    /// Returns a status line if some migration has kept failing for at least `limit`.
    pub(in crate::cluster) fn describe_overdue(&self, limit: Duration) -> Option<String> {
        let failures = self.failures.lock();
        let overdue: Vec<_> = failures.iter().filter(|(_, (since, _))| since.elapsed() >= limit).collect();
        let ((source, target), (_, why)) = overdue.first()?;
        let others = if overdue.len() > 1 { format!(" (as do {} more)", overdue.len() - 1) } else { String::new() };
        Some(format!(
            "the migration from shard {} to shard {} keeps failing{others}: {why}; fix the cause, or stop its job \
             with 'kvorum cluster cancel'",
            source.0, target.0
        ))
    }
}
