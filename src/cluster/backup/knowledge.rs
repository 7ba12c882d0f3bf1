//! A node's in-memory view of the storage (from `storage`) and of the other nodes (from `exchange`).

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::record::Record;
use crate::backup::ArchiveId;
use crate::codec::{Decode, Encode};
use crate::types::UnixMs;

/// How often the task that checks the archive looks for changes in the metadata.
pub(super) const POLL: Duration = Duration::from_millis(200);
pub(super) const FENCE_FILE: &str = "kvorum-backup-fence";
/// How long uploads stay urgent after the last call of `hurry`.
const URGENT: Duration = Duration::from_millis(400);

/// The result of the last read of the archive's `id` object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Own,
    Missing,
    Diverged(ArchiveId),
    /// The ID matches, but another copy of this server or cluster may hold the lease.
    Leased,
    /// Another copy was seen to hold the lease, or an operator has made another server or cluster the writer.
    Superseded,
    /// The archive is encrypted, and this node has no key.
    Encrypted,
}

#[derive(Default)]
pub(super) struct StorageState {
    /// The result of the last check, with the `Record::since` of the record that it was checked against.
    pub(super) found: Mutex<Option<(UnixMs, Found)>>,
    /// An operator's take-over has made this node the writer since the last check.
    pub(super) has_taken_over: AtomicBool,
    pub(super) check_error: Mutex<Option<String>>,
    /// Why the segments or the image of some shard that this node leads cannot be uploaded.
    pub(super) shard_error: Mutex<Option<String>>,
    /// The error of the last upload of marks, and its time.
    pub(super) call_error: Mutex<Option<(String, Instant)>>,
}

impl StorageState {
    pub(super) fn found(&self, record: &Record) -> Option<Found> {
        self.found.lock().filter(|(since, _)| *since == record.since).map(|(_, found)| found)
    }

    pub(super) fn is_verified(&self, record: &Record) -> bool {
        record.is_claimed && self.found(record) == Some(Found::Own)
    }

    pub(super) fn is_missing(&self) -> bool {
        matches!(*self.found.lock(), Some((_, Found::Missing)))
    }

    pub(super) fn note(&self, error: Option<String>) {
        *self.call_error.lock() = error.map(|error| (error, Instant::now()));
    }
}

#[derive(Default)]
pub(super) struct Fence {
    /// The number of the last fencing take-over that this node knows of, or 0 if no fence applies.
    pub(super) seen: AtomicU64,
    pub(super) is_up: AtomicBool,
    /// Held while `seen`, `is_up` and the file change.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// The archive and the number of its newest take-over, as last read.
    pub(super) newest: Mutex<Option<(ArchiveId, u64)>>,
    /// The first read of the take-overs has succeeded or failed.
    pub(super) has_looked: AtomicBool,
}

impl Fence {
    pub(super) fn of(dir: &Path) -> Self {
        let seen = std::fs::read_to_string(dir.join(FENCE_FILE)).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
        Self { seen: seen.into(), is_up: (seen > 0).into(), ..Self::default() }
    }
}

/// How far a node is in its planned stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) enum Phase {
    #[default]
    Running,
    /// The node still needs the others for its last mark.
    Stopping,
    Done,
}

/// The combined reports of all nodes.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub(super) struct Summary {
    /// Bytes uploaded for the running full backup.
    pub(super) image_bytes: u64,
    /// The first node that cannot use the archive, and why.
    pub(super) storage_problem: Option<String>,
    /// Why the coordinator's last step failed.
    pub(super) job_problem: Option<String>,
}

#[derive(Default)]
pub(super) struct ExchangeState {
    pub(super) summary: Mutex<Summary>,
    pub(super) job_problem: Mutex<Option<String>>,
    urgent_until: Mutex<Option<Instant>>,
}

impl ExchangeState {
    pub(super) fn summary(&self) -> Summary {
        self.summary.lock().clone()
    }

    /// Returns whether the problem changed.
    pub(super) fn note_job_problem(&self, problem: Option<String>) -> bool {
        let mut known = self.job_problem.lock();
        std::mem::replace(&mut *known, problem) != *known
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.urgent_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Makes uploads urgent, and returns whether they already were.
    pub(super) fn hurry(&self) -> bool {
        let now = Instant::now();
        self.urgent_until.lock().replace(now + URGENT).is_some_and(|until| now < until)
    }
}
