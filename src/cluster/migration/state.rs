//! What a node remembers about the migrations from its shards. Nothing of it outlives the process.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::ordered::VecMap;
use crate::types::ShardId;

/// By source and target, the migrations whose last attempt failed: the time of the first failure in a row, and the reason of
/// the last.
type Failures = VecMap<(ShardId, ShardId), (Instant, String)>;

/// A node's part in migrations.
#[derive(Default)]
pub(in crate::cluster) struct MigrationState {
    /// The shards for which a task of this node does the leader's part.
    pub(super) migrating: Mutex<BTreeSet<ShardId>>,
    pub(super) failures: Mutex<Failures>,
    /// Held while a shard's claims are written to the metadata.
    pub(super) claiming: tokio::sync::Mutex<()>,
}

impl MigrationState {
    /// A line for the status if migrations have kept failing for `limit`.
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
