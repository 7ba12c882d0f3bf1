//! The coordinator polls all nodes for their progress and problems, and sends the merged result with its next request.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::knowledge::Summary;
use super::progress::Progress;
use super::state::Backups;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{Decode, Encode};
use crate::ordered::VecMap;
use crate::runtime::join_all;
use crate::types::NodeId;

/// The longest interval between polls of the nodes. `BUSY_ROUND` applies during a full backup or urgent uploads.
const ROUND: Duration = Duration::from_secs(1);
const BUSY_ROUND: Duration = Duration::from_millis(100);
/// An unresponsive node delays a round by at most this long.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of backups that the coordinator sends to every node when it asks for their reports.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub(super) struct Overview {
    progress: Progress,
    is_urgent: bool,
    pub(super) summary: Summary,
}

/// The response of a node with a `backup-url`.
#[derive(Clone, Debug, Encode, Decode)]
pub(super) struct Report {
    pub(super) url: String,
    pub(super) is_archive_missing: bool,
    problem: Option<String>,
    progress: Progress,
    image_bytes: u64,
}

/// The reports of the nodes that responded; `None` from a node without a `backup-url`.
pub(super) type Reports = VecMap<NodeId, Option<Report>>;

impl Backups {
    fn report(&self) -> Report {
        let (job, uploaded) = (self.running_full(), *self.uploaded.lock());
        Report {
            url: self.options.url.clone(),
            is_archive_missing: self.storage.is_missing(),
            problem: self.storage_problem(),
            progress: self.progress().clone(),
            image_bytes: if uploaded.0 == job { uploaded.1 } else { 0 },
        }
    }

    fn merge(&self, progress: &Progress) {
        self.advance(progress.chain, |own, _| own.merge(progress));
    }

    /// Collects the reports of all nodes that respond, including this one.
    pub(super) async fn reports(&self, overview: Option<Overview>) -> Reports {
        match self.node().and_then(|node| Some((node, node.state()?))) {
            Some((node, state)) => gather(node, &state, overview).await,
            None => Reports::from([(NodeId::STANDALONE, Some(self.report()))]),
        }
    }

    async fn exchange_once(&self) {
        let progress = self.progress().clone();
        let overview = Overview { progress, is_urgent: self.is_urgent(), summary: self.exchange.summary() };
        let reports = self.reports(Some(overview)).await;
        reports.values().flatten().for_each(|report| self.merge(&report.progress));
        let state = self.node().and_then(|node| node.state());
        *self.exchange.summary.lock() = Summary {
            image_bytes: reports.values().flatten().map(|report| report.image_bytes).sum(),
            storage_problem: describe(&reports, state.as_deref()),
            job_problem: self.exchange.job_problem.lock().clone(),
        };
    }
}

/// Describes the first problem in the reports, and how many other nodes have one.
pub(super) fn describe(reports: &Reports, state: Option<&ClusterState>) -> Option<String> {
    let mut problems = reports.iter().filter_map(|(node, report)| match report {
        Some(report) => Some((*node, report.problem.as_deref()?)),
        None => Some((*node, "backup-url is not set; it must be the same on all nodes")),
    });
    let (node, problem) = problems.next()?;
    let Some(state) = state else { return Some(problem.to_owned()) };
    Some(match problems.count() {
        0 => format!("node {}: {problem}", state.label(node)),
        more => format!("node {} and {more} more: {problem}", state.label(node)),
    })
}

/// Polls all nodes that are not known to be down.
pub(super) async fn gather(node: &ClusterNode, state: &ClusterState, overview: Option<Overview>) -> Reports {
    let overview = &overview;
    let ask = |other: NodeId| async move {
        if other == node.number {
            return Some((other, node.backups().map(|backups| backups.report())));
        }
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, node.call(other, services::BACKUP_PROGRESS, overview)).await;
        Some((other, answer.ok()?.ok()?))
    };
    let present = state.nodes.keys().copied().filter(|other| !node.is_down(*other));
    join_all(present.map(ask)).await.into_iter().flatten().collect()
}

/// Registers the service that responds to the coordinator, even without a `backup-url`.
pub(super) fn serve(node: &Arc<ClusterNode>) {
    let answer = |node: Arc<ClusterNode>, _, overview: Option<Overview>| async move {
        let Some(backups) = node.backups() else { return Ok::<_, Infallible>(None) };
        if let Some(overview) = overview {
            backups.merge(&overview.progress);
            *backups.exchange.summary.lock() = overview.summary;
            if overview.is_urgent {
                backups.hurry();
            }
        }
        Ok(Some(backups.report()))
    };
    node.bus.serve(services::BACKUP_PROGRESS, node.handler(answer));
}

/// Polls the nodes whenever this process is the coordinator, and wakes the other tasks when the record changes.
pub(super) async fn exchange_forever(backups: Arc<Backups>) {
    let (mut last_round, mut seen) = (Instant::now(), None);
    while !backups.is_ending() {
        backups.changed_within(BUSY_ROUND).await;
        let record = backups.record();
        let is_busy = backups.is_urgent() || record.as_ref().is_some_and(|record| record.running.is_some());
        if record != seen {
            seen = record;
            backups.wake();
        } else if !is_busy && last_round.elapsed() < ROUND.min(backups.options.upload_interval) {
            continue;
        }
        if backups.is_coordinator() {
            last_round = Instant::now();
            backups.exchange_once().await;
        }
    }
}
