//! The state of backups for operators: `BACKUP STATUS`, INFO, metrics, `kvorum cluster status` and the console.

use std::sync::atomic::Ordering::Relaxed;

use serde_json::{Value, json};

use super::error::BackupError;
use super::record::Record;
use super::state::Backups;
use super::{exchange, schedule};
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::ClusterNode;
use crate::level::Level;
use crate::stats::problems::{Code, Problem};
use crate::types::{UnixMs, human};
use crate::{clock, codec};

/// The metadata key of [`BackupStatus::retention_error`].
const RETENTION_ERROR: &str = "backup/retention-error";

/// One node's view of the backups. Times are in ms since the Unix epoch, and 0 means none.
#[derive(Clone, Debug, Default)]
pub(crate) struct BackupStatus {
    /// The node has a `backup-url`.
    pub(crate) is_enabled: bool,
    /// The time of the newest restorable point.
    pub(crate) restorable_ms: i64,
    pub(crate) last_full_finished_ms: i64,
    pub(crate) last_full_bytes: u64,
    pub(crate) running_id: i64,
    /// Why some node cannot use the archive.
    pub(crate) storage_error: Option<String>,
    /// Why the last chain broke, until a later chain has a full backup.
    pub(crate) gap: Option<String>,
    /// The newest restorable point or the last full backup is much older than the settings intend.
    pub(crate) is_stale: bool,
    /// The size of the log entries that this node has and that are not archived yet.
    pub(crate) held_log_bytes: u64,
    /// Why backups are failing. [`Self::coded_problems`] adds failed retention and a take-over by another cluster.
    pub(crate) problems: Vec<String>,
    /// Another server or cluster has become the archive's writer.
    is_replaced: bool,
    is_fenced: bool,
    /// Why the last retention run failed. New backups are not affected.
    retention_error: String,
    /// The IDs of this node's keys. The first one encrypts.
    key_ids: Vec<String>,
    needed_key_ids: Vec<String>,
    mark_pause_us: u64,
    url: String,
    chain: String,
    is_continuous: bool,
    last_full_id: i64,
    running_phase: &'static str,
    running_shards_done: usize,
    running_shards: usize,
    running_bytes: u64,
    last_failure: (i64, String),
    next_full_ms: i64,
}

impl Backups {
    /// Returns the current status, without contacting other nodes.
    pub(crate) fn status(&self) -> BackupStatus {
        self.status_with(self.exchange.summary().storage_problem)
    }

    fn retention_error(&self) -> Option<String> {
        self.options.retention?;
        codec::decode(&self.metadata()?.get(RETENTION_ERROR)?).ok()
    }

    /// Stores the result of a retention run in the metadata, for all nodes.
    pub(super) async fn note_retention(&self, error: Option<String>) -> Result<(), BackupError> {
        let error = error.unwrap_or_default();
        if self.retention_error().unwrap_or_default() == error {
            return Ok(());
        }
        self.edit_value(RETENTION_ERROR, |stored| *stored = Some(error.clone())).await
    }

    /// Returns the time of the newest restorable point.
    pub(super) fn restorable(&self, record: &Record) -> Option<UnixMs> {
        let reached = self.progress().reached.filter(|_| record.has_base());
        let before_gap = record.restorable_before_gap.filter(|_| record.gap.is_some());
        [record.last_full.map(|full| full.mark), reached, before_gap].into_iter().max().flatten()
    }

    fn status_with(&self, problem_elsewhere: Option<String>) -> BackupStatus {
        let (now, summary, is_fenced) = (clock::wall(), self.exchange.summary(), self.is_fenced());
        let mut status = BackupStatus {
            is_enabled: true,
            is_replaced: self.is_replaced() || is_fenced,
            is_fenced,
            key_ids: self.archive.key_ids(),
            retention_error: self.retention_error().unwrap_or_default(),
            mark_pause_us: self.mark_pause_us(),
            url: self.options.url.clone(),
            is_continuous: self.options.is_continuous,
            storage_error: problem_elsewhere.or_else(|| self.storage_problem()),
            held_log_bytes: self.held_bytes.load(Relaxed),
            ..BackupStatus::default()
        };
        let grace_ms = schedule::point_age_max_ms(&self.options);
        // A process learns the newest restorable point only after some uploads, so do not report staleness before then.
        let has_settled = self.started.elapsed().as_millis() as i64 > grace_ms;
        match self.record() {
            Some(record) => {
                self.fill(&mut status, &record, summary.image_bytes);
                let is_point_old = record.last_full.is_some() && now.0 - status.restorable_ms > grace_ms;
                let is_overdue = schedule::is_full_overdue(&record, &self.options, now);
                status.is_stale = has_settled && (is_overdue || (self.options.is_continuous && is_point_old));
            }
            None => status.is_stale = has_settled && self.metadata().is_some(),
        }
        let stale = || match (status.restorable_ms, status.last_full_finished_ms) {
            (0, _) => "nothing can be restored yet".to_owned(),
            (point, full) => format!(
                "stale: the newest restorable point is {} old, and the last full backup {}",
                age(point),
                age(full)
            ),
        };
        let is_in_future = status.restorable_ms - clock::wall().0 > clock::SKEW_MAX_MS;
        let problems = [
            status.storage_error.clone(),
            summary.job_problem.filter(|_| status.storage_error.is_none()),
            status.gap.as_ref().map(|reason| format!("gap until the next full backup: {reason}")),
            status.is_stale.then(stale),
            is_in_future
                .then(|| "the clock was set back: new writes are restorable after the next full backup".to_owned()),
        ];
        status.problems = problems.into_iter().flatten().collect();
        status
    }

    fn fill(&self, status: &mut BackupStatus, record: &Record, image_bytes: u64) {
        status.chain = record.chain_id().map(|chain| chain.to_string()).unwrap_or_default();
        status.needed_key_ids = Vec::from_iter(self.key_use(record).needed(record));
        status.restorable_ms = self.restorable(record).map_or(0, |time| time.0);
        status.gap = record.gap.as_ref().map(|gap| gap.reason.clone());
        status.last_failure = record.last_failure.clone().map(|(id, why)| (id.0, why)).unwrap_or_default();
        if let Some(full) = record.last_full {
            (status.last_full_id, status.last_full_finished_ms) = (full.job.started.0, full.finished.0);
            status.last_full_bytes = full.bytes;
        }
        let Some(job) = record.running else {
            status.next_full_ms =
                schedule::next_full(record, &self.options, Level::in_force()).map_or(0, |at| at.max(clock::wall()).0);
            return;
        };
        let shards = self.shard_ids();
        (status.running_id, status.running_bytes, status.running_shards) = (job.started.0, image_bytes, shards.len());
        status.running_shards_done = shards.iter().filter(|shard| self.has_image(&job, **shard)).count();
        status.running_phase = if record.is_sealed { "log" } else { "images" };
    }
}

/// Returns the status for `kvorum cluster status`, from fresh reports; `None` if no node has a `backup-url`.
pub(in crate::cluster) async fn of_cluster(node: &ClusterNode, state: &ClusterState) -> Option<BackupStatus> {
    let reports = exchange::gather(node, state, None).await;
    let storage_error = exchange::describe(&reports, Some(state));
    match node.backups() {
        Some(backups) => Some(backups.status_with(storage_error)),
        None if reports.values().all(Option::is_none) => None,
        None => {
            let problems = storage_error.iter().cloned().collect();
            Some(BackupStatus { storage_error, problems, ..BackupStatus::default() })
        }
    }
}

fn age(time_ms: i64) -> String {
    human::duration((clock::wall().0 - time_ms).max(0) as f64 / 1e3)
}

impl BackupStatus {
    /// Returns `failing`, `off`, `starting` (until the first full backup is complete) or `ok`.
    pub(crate) fn state(&self) -> &'static str {
        match self {
            _ if !self.problems.is_empty() => "failing",
            Self { is_enabled: false, .. } => "off",
            Self { last_full_id: 0, .. } => "starting",
            _ => "ok",
        }
    }

    fn values(&self) -> [(&'static str, Value); 28] {
        [
            ("enabled", json!(self.is_enabled)),
            ("state", json!(self.state())),
            ("url", json!(self.url)),
            ("chain", json!(self.chain)),
            ("continuous", json!(self.is_continuous)),
            ("restorable_ms", json!(self.restorable_ms)),
            ("last_full_id", json!(self.last_full_id)),
            ("last_full_finished_ms", json!(self.last_full_finished_ms)),
            ("last_full_bytes", json!(self.last_full_bytes)),
            ("running_id", json!(self.running_id)),
            ("running_phase", json!(self.running_phase)),
            ("running_shards_done", json!(self.running_shards_done)),
            ("running_shards", json!(self.running_shards)),
            ("running_bytes", json!(self.running_bytes)),
            ("last_failed_id", json!(self.last_failure.0)),
            ("last_failure", json!(self.last_failure.1)),
            ("next_full_ms", json!(self.next_full_ms)),
            ("storage_error", json!(self.storage_error.as_deref().unwrap_or(""))),
            ("gap", json!(self.gap.is_some())),
            ("gap_reason", json!(self.gap.as_deref().unwrap_or(""))),
            ("stale", json!(self.is_stale)),
            ("held_log_bytes", json!(self.held_log_bytes)),
            ("mark_pause_us", json!(self.mark_pause_us)),
            ("key_ids", json!(self.key_ids.join(" "))),
            ("needed_key_ids", json!(self.needed_key_ids.join(" "))),
            ("retention_error", json!(self.retention_error)),
            ("replaced", json!(self.is_replaced)),
            ("fenced", json!(self.is_fenced)),
        ]
    }

    /// Returns names and values as text, with booleans as 1 and 0.
    pub(crate) fn fields(&self) -> Vec<(&'static str, String)> {
        let text = |value| match value {
            Value::String(text) => text,
            Value::Bool(is) => u8::from(is).to_string(),
            number => number.to_string(),
        };
        self.values().into_iter().map(|(name, value)| (name, text(value))).collect()
    }

    pub(crate) fn to_json(&self) -> Value {
        self.values().into_iter().chain([("problems", json!(self.problems))]).collect()
    }

    /// Returns all problems, each with its code.
    pub(crate) fn coded_problems(&self) -> Vec<Problem> {
        let retention = Some(&self.retention_error).filter(|error| !error.is_empty()).map(|error| {
            Code::RetentionFailing.with(format_args!(
                "backup: retention fails, so the archive grows: {error}; fix that, or set backup-retention to 0"
            ))
        });
        let next_step = if self.is_fenced {
            "writes get READONLY; send the clients there, or run 'kvorum backup unfence' to accept writes here too"
        } else {
            "both may accept writes; stop the one that clients should not use, or give a copy a backup-url of its own"
        };
        let replaced = self.is_replaced.then(|| {
            Code::ClusterReplaced.with(format_args!(
                "another server or cluster has taken over this one's backup archive, and {next_step}"
            ))
        });
        self.problems
            .iter()
            .map(|text| Code::BackupFailing.with(format_args!("backup: {text}")))
            .chain(retention)
            .chain(replaced)
            .collect()
    }

    /// Formats the status for people, including the problems.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.summary_lines().into_iter().chain(self.coded_problems().into_iter().map(|problem| problem.text)).collect()
    }

    /// Like `lines`, without the problems.
    pub(crate) fn summary_lines(&self) -> Vec<String> {
        let summary = match self.restorable_ms {
            _ if !self.is_enabled => "not configured on this node".to_owned(),
            0 => format!("{}; no full backup yet", self.url),
            point => format!(
                "{}; newest restorable point {} ago; last full backup {} ago ({})",
                self.url,
                age(point),
                age(self.last_full_finished_ms),
                human::bytes(self.last_full_bytes)
            ),
        };
        let running = (self.running_id != 0).then(|| {
            let (done, all, bytes) = (self.running_shards_done, self.running_shards, human::bytes(self.running_bytes));
            format!("a full backup is running: images of {done} of {all} shards, {bytes} uploaded")
        });
        let keys = self.key_ids.first().map(|id| {
            let others = Vec::from_iter(self.needed_key_ids.iter().map(String::as_str).filter(|other| other != id));
            let also = if others.is_empty() { "" } else { "; the newest point also needs key " };
            format!("encrypted with key {id}{also}{}", others.join(" and "))
        });
        let details = keys.into_iter().chain(running).map(|line| format!("backup: {line}"));
        std::iter::once(format!("backup {}: {summary}", self.state())).chain(details).collect()
    }
}
