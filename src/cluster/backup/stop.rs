//! Archives the last writes at a planned stop.
//!
//! A stopping node has a mark taken once its clients are gone. A mark needs a majority of every raft group, so the
//! node then waits for the other stopping nodes to get theirs. If the cluster loses a majority through this stop, no
//! later mark is possible. The node then first pauses the writes of the others, until its replicas have stopped.

use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::error::BackupError;
use super::knowledge::{Found, Phase};
use super::marks;
use super::state::Backups;
use crate::backup::utc;
use crate::clock;
use crate::cluster::node::pause::ClientPause;
use crate::cluster::node::{ClusterNode, services};
use crate::cluster::relay::pauses::pause_cluster;
use crate::level::Level;
use crate::ordered::VecMap;
use crate::runtime::join_all;
use crate::types::NodeId;

/// The longest that the archive delays a stop.
const STOP_MAX: Duration = Duration::from_secs(15);
/// The same if the remaining nodes can continue the archive.
const STOP_WITH_SUCCESSORS_MAX: Duration = Duration::from_secs(5);
/// The pause outlasts the wait for the archive, and the stop of the replicas after it.
const PAUSE_MS: i64 = 40_000;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(50);

/// The last writes of a stopped server or cluster are only in its data directories.
#[derive(Debug, thiserror::Error)]
#[error(
    "the last writes are not in the backup archive ({archive}): {cause}. Keep the data directory; the next start \
     archives them"
)]
pub(crate) struct Unarchived {
    archive: String,
    cause: String,
}

/// The phases of the nodes that are up. A majority is one of every raft group.
#[derive(Clone, Copy)]
struct Census {
    has_majority: bool,
    /// There is a majority without the nodes that are about to exit.
    can_count_on_majority: bool,
    /// There is a majority without this node and the other stopping ones.
    keeps_majority: bool,
    is_any_running: bool,
    is_any_stopping: bool,
}

impl Census {
    const STANDALONE: Self = Self {
        has_majority: true,
        can_count_on_majority: true,
        keeps_majority: false,
        is_any_running: false,
        is_any_stopping: false,
    };

    async fn of(backups: &Backups) -> Self {
        let Some((node, state)) = backups.node().and_then(|node| Some((node, node.state()?))) else {
            return Self::STANDALONE;
        };
        let ask = |other: NodeId| async move {
            if !Level::PLANNED_STOPS.is_in_force() {
                return (other, Phase::Running);
            }
            let answer = timeout(ANSWER_TIMEOUT, node.call::<_, Phase>(other, services::BACKUP_STOP, &())).await;
            (other, answer.ok().and_then(Result::ok).unwrap_or_default())
        };
        let is_up = |other: NodeId| other != node.number && node.is_connected(other) && !node.is_down(other);
        let answers = join_all(state.nodes.keys().copied().filter(|other| is_up(*other)).map(ask)).await;
        let phases: VecMap<NodeId, Phase> = answers.into_iter().filter(|(other, _)| is_up(*other)).collect();
        let voters = node.metadata().map(|metadata| Vec::from_iter(metadata.group().status().voters));
        let is_majority = |counts: &dyn Fn(NodeId) -> bool| {
            let mut groups = state.shards.values().map(|shard| &shard.replicas).chain(&voters);
            groups.all(|group| 2 * group.iter().filter(|voter| counts(**voter)).count() > group.len())
        };
        Self {
            has_majority: is_majority(&|voter| voter == node.number || phases.contains_key(&voter)),
            can_count_on_majority: is_majority(&|voter| {
                voter == node.number || phases.get(&voter).is_some_and(|phase| *phase != Phase::Done)
            }),
            keeps_majority: is_majority(&|voter| phases.get(&voter) == Some(&Phase::Running)),
            is_any_running: phases.values().any(|phase| *phase == Phase::Running),
            is_any_stopping: phases.values().any(|phase| *phase == Phase::Stopping),
        }
    }
}

impl Backups {
    /// Tells the other stopping nodes to wait for this one.
    pub(crate) fn begin_stop(&self) {
        *self.phase.lock() = Phase::Stopping;
    }

    /// Archives the writes so far. Must be called after `begin_stop`, once this node's clients are gone.
    ///
    /// # Errors
    /// If that fails, and no other node can do it later.
    pub(crate) async fn finish_stop(self: &Arc<Self>) -> Result<(), Unarchived> {
        if !self.archives_writes() {
            *self.phase.lock() = Phase::Done;
            return Ok(());
        }
        let (deadline, mut is_paused) = (Instant::now() + STOP_MAX, false);
        let at_start = Census::of(self).await;
        let mut outcome = self.archive_until(deadline).await;
        // Every stopping node announces its stop before this census, so of two that stop at once, one sees the other.
        let mut census = Census::of(self).await;
        let keeps_majority = census.keeps_majority;
        if outcome.is_ok() && self.pause_if_last(census, &mut is_paused).await {
            outcome = self.archive_until(deadline).await;
        }
        *self.phase.lock() = Phase::Done;
        while census.is_any_stopping && Instant::now() < deadline {
            sleep(POLL).await;
            census = Census::of(self).await;
            // A node that began its stop meanwhile ends its own pause, perhaps before this node has stopped.
            self.pause_if_last(census, &mut is_paused).await;
        }
        let Err(cause) = outcome else {
            tracing::info!("the last writes are in the backup archive");
            return Ok(());
        };
        let newest = self.record().and_then(|record| self.restorable(&record));
        let archive = newest.map_or("nothing is restorable".to_owned(), |it| format!("it reaches {}", utc(it)));
        if !at_start.can_count_on_majority {
            // If stops have taken the majority, the node that took it has reported the outcome.
            tracing::warn!(
                "cannot take a last backup mark, because the cluster has already lost its majority; {archive}"
            );
        } else if keeps_majority {
            tracing::warn!("the last writes are not in the backup archive yet; the other nodes keep trying: {cause}");
        } else {
            return Err(Unarchived { archive, cause });
        }
        Ok(())
    }

    /// Returns false for a server that is not the archive's writer, or whose data is only half loaded.
    fn archives_writes(&self) -> bool {
        let is_whole = self.metadata().is_some_and(|metadata| !self.is_half_loaded(&metadata));
        let is_writer = match self.record().filter(|record| record.url == self.options.url) {
            Some(record) => record.is_claimed || !matches!(self.storage.found(&record), Some(Found::Diverged(_))),
            // A cluster adopts a URL only when all nodes have restarted with it, and a standalone server at once.
            None => self.node().is_none(),
        };
        self.options.is_continuous && is_writer && is_whole && !self.is_replaced() && !self.is_fenced()
    }

    /// Makes the present state restorable, or returns why it is not.
    async fn archive_until(self: &Arc<Self>, deadline: Instant) -> Result<(), String> {
        let (began, mut last_error) = (Instant::now(), BackupError::ArchiveBehind);
        let archiving = async {
            marks::upload_waiting(self).await;
            while let Err(error) = self.archive_present().await {
                last_error = error;
                sleep(POLL).await;
            }
        };
        let giving_up = async {
            loop {
                let census = Census::of(self).await;
                let found = self.record().and_then(|record| self.storage.found(&record));
                if !census.has_majority {
                    return Some("the cluster has lost its majority".to_owned());
                }
                if matches!(found, Some(Found::Missing | Found::Encrypted | Found::Diverged(_) | Found::Superseded))
                    || (census.keeps_majority && began.elapsed() >= STOP_WITH_SUCCESSORS_MAX)
                {
                    return None;
                }
                sleep(10 * POLL).await;
            }
        };
        let cause = tokio::select! {
            () = archiving => return Ok(()),
            cause = timeout_at(deadline, giving_up) => cause.ok().flatten(),
        };
        let cause = cause.or_else(|| self.storage_problem()).or_else(|| self.exchange.summary().storage_problem);
        Err(cause.unwrap_or_else(|| last_error.to_string()))
    }

    /// Pauses the writes of the nodes that keep running, if no mark will be possible after this stop. Returns whether
    /// this call began the pause. The shutdown withdraws it.
    async fn pause_if_last(&self, census: Census, is_paused: &mut bool) -> bool {
        let is_due = !census.keeps_majority && census.is_any_running && !*is_paused;
        let Some(node) = self.node().filter(|_| is_due) else { return false };
        let Some(server) = node.server.get().and_then(Weak::upgrade) else { return false };
        let pause = ClientPause { until_ms: clock::now().0 + PAUSE_MS, holds_reads: false };
        let _ = timeout(2 * ANSWER_TIMEOUT, pause_cluster(node, &server, Some(pause))).await;
        *is_paused = true;
        true
    }
}

/// Registers the service for other stopping nodes.
pub(super) fn serve(node: &Arc<ClusterNode>) {
    let handler = node.handler(|node: Arc<ClusterNode>, _, (): ()| async move {
        Ok::<_, Infallible>(node.backups().map(|backups| *backups.phase.lock()).unwrap_or_default())
    });
    node.bus.serve(services::BACKUP_STOP, handler);
}
