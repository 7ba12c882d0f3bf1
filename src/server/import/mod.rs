//! Live import: this server replicates from a Redis server, or from all masters of a Redis Cluster, until an operator
//! switches over.
//!
//! ```text
//! master ─► link ─┐ full sync, then stream
//! master ─► link ─┴─► chunks of commands ─► sink ─► shards, through the log like any write
//!    ▲
//!    └── survey: polls the masters' offsets, and checks that their slots have not changed
//! ```
//!
//! # Invariants
//! - **Every write of the source is executed exactly once, or the import does not report that it has caught up.** After
//!   an unknown outcome in the stream, the full sync restarts. After a permanent error the import stops.
//! - **Only the import changes keys.** The import hold ([`ImportHold`](crate::stats::import_hold::ImportHold)) rejects
//!   client writes, and keeps the shards' time from passing the point that the import has reached.
//! - **Existing keys are deleted only after their replacement has arrived:** the complete RDB files of all masters.
//! - **No client reads a half-loaded full sync** (`gaps`).
//! - **The hold survives a restart,** so a partial import is never mistaken for a complete one.

pub(super) mod arguments;
mod copy;
mod fence;
pub(super) mod gaps;
pub(super) mod indexes;
mod link;
mod sink;
mod source;
pub(super) mod status;
mod stream;
mod survey;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use tokio::sync::{Barrier, mpsc, watch};

use self::sink::Sink;
use self::source::{Address, CLOCK_MARGIN_MS, Fault, Position, Source};
use self::status::{Phase, Running, Status};
use super::Server;
use crate::clock;
use crate::cluster::metadata::records::ImportRecord;
use crate::cluster::relay::replication;
use crate::command::CommandError;
use crate::datadir::DataDirError;
use crate::limits::IMPORT_CHUNKS_MAX;
use crate::runtime::{self, block_in_place};
use crate::settings::Setting;

/// Maximum number of full syncs before the import stops. Each costs the source a fork.
const FULL_SYNCS_MAX: u64 = 10;
/// The delay before the next full sync, and the interval at which the shards' time is advanced.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(super) enum ImportError {
    #[error("this server has keys, which an import would replace; delete them with FLUSHALL first")]
    HasKeys,
    /// Another node runs the import. The text is `Status::problem`.
    #[error("{0}")]
    Elsewhere(String),
    #[error("the import may be incomplete: {0}; REPLICAOF NO ONE FORCE ends the import and keeps the data as it is")]
    Incomplete(String),
    #[error(transparent)]
    Source(#[from] Fault),
    #[error(transparent)]
    Count(#[from] CommandError),
    #[error(transparent)]
    Cluster(#[from] replication::ImportError),
    #[error(transparent)]
    Log(#[from] std::io::Error),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

impl Server {
    /// Returns the import's status, or `None` if there is no import hold.
    pub(super) fn import_status(&self) -> Option<Status> {
        let own = self.import.status.lock().clone();
        let Some(node) = self.cluster.as_ref() else {
            return self.counters.import.is_held().then_some(own);
        };
        let state = node.state()?;
        let ImportRecord { node: importer, host, port, .. } = state.import.clone()?;
        if importer == node.number {
            return Some(Status { host, port, ..own });
        }
        let problem = format!("the import is running on node {}", state.address(importer));
        Some(Status { host, port, phase: Phase::Elsewhere, problem, ..Status::default() })
    }

    pub(super) async fn begin_import(self: &Arc<Self>, host: String, port: u16) -> Result<(), ImportError> {
        let mut running = self.import.running.lock().await;
        let before = self.import_status();
        match &before {
            Some(status) if status.phase == Phase::Elsewhere => {
                return Err(ImportError::Elsewhere(status.problem.clone()));
            }
            Some(Status { phase: Phase::Stopped | Phase::Complete, .. }) => {}
            Some(status) if (&status.host, status.port) == (&host, port) => {
                return Ok(());
            }
            _ => {}
        }
        let source = Source { settings: Arc::clone(&self.settings), seeds: vec![Address { host: host.clone(), port }] };
        source.masters().await?;
        if before.is_none() {
            Sink::new(self).check_empty().await?;
        }
        if let Some(running) = running.take() {
            running.abandon().await;
        }
        // Reset first: if setting the hold has an unknown outcome, an earlier import must not still appear complete.
        let problem = "the import has not started".to_owned();
        *self.import.status.lock() = Status { host: host.clone(), port, problem, ..Status::default() };
        self.hold_for_import(Some((&host, port))).await?;
        // Check again: clients could write until the hold was set.
        if before.is_none()
            && let Err(problem) = Sink::new(self).check_empty().await
        {
            return self.hold_for_import(None).await.and(Err(problem));
        }
        tracing::warn!(host, port, "import started; client writes are rejected until REPLICAOF NO ONE");
        self.import.status.lock().enter(Phase::Copying, String::new());
        let (cancel_on_drop, abandoned) = watch::channel(());
        *running = Some(Running { cancel_on_drop, task: runtime::spawn(run(Arc::clone(self), source, abandoned)) });
        Ok(())
    }

    /// Ends the import. Unless `is_forced`, it first waits for every write that the source accepted before this call,
    /// and fails if that is not achieved.
    pub(super) async fn end_import(&self, is_forced: bool) -> Result<(), ImportError> {
        let mut running = self.import.running.lock().await;
        let Some(status) = self.import_status() else { return Ok(()) };
        if !is_forced {
            if status.phase.has_copy() {
                self.wait_for_switchover().await;
            }
            let Some(Status { phase, problem, .. }) = self.import_status() else { return Ok(()) };
            if phase != Phase::Complete {
                let why = if problem.is_empty() { format!("its state is {}", phase.name()) } else { problem };
                return Err(ImportError::Incomplete(why));
            }
        }
        if let Some(running) = running.take() {
            running.abandon().await;
        }
        self.hold_for_import(None).await?;
        tracing::warn!(is_forced, "import ended; accepting client writes");
        Ok(())
    }

    /// Requests the switchover, and waits for the import to end. Gives up if it has not caught up in `repl-timeout`.
    async fn wait_for_switchover(&self) {
        const LOOK: Duration = Duration::from_millis(5);
        let (asked, timeout) = (clock::instant(), Duration::from_secs(self.settings.unsigned(Setting::ReplTimeout)));
        self.import.status.lock().switchover_requested_at = Some(asked);
        self.import.survey_now.notify_one();
        loop {
            tokio::time::sleep(LOOK).await;
            let mut status = self.import.status.lock();
            // The survey clears `switchover_requested_at` once the import has caught up. Then no timeout applies.
            let is_overdue = asked.elapsed() > timeout && status.switchover_requested_at.is_some();
            if is_overdue || !status.phase.has_copy() {
                status.switchover_requested_at = None;
                return;
            }
        }
    }

    /// Durably sets the import hold, or clears it if `source` is `None`.
    async fn hold_for_import(&self, source: Option<(&str, u16)>) -> Result<(), ImportError> {
        let since_ms = clock::now().0 - CLOCK_MARGIN_MS;
        if let Some(node) = self.cluster.as_ref() {
            let record =
                |(host, port): (&str, u16)| ImportRecord { node: node.number, host: host.into(), port, since_ms };
            return Ok(node.set_import(source.map(record)).await?);
        }
        // Sync the log first: a power loss must not preserve the end of the import but lose its last writes.
        block_in_place(|| self.log.sync())?;
        block_in_place(|| self.data_dir.note_import(source.is_some()))?;
        self.counters.import.set(source.map(|_| since_ms));
        Ok(())
    }
}

/// Runs the import until the switchover or a permanent failure, restarting the full sync when necessary.
async fn run(server: Arc<Server>, mut source: Source, mut abandoned: watch::Receiver<()>) {
    let status = &server.import.status;
    let problem = loop {
        match round(&server, &mut source, &mut abandoned).await {
            Ok(()) => return status.lock().enter(Phase::Complete, String::new()),
            Err(Fault::Stop(problem)) => break problem,
            Err(fault) if status.lock().copies >= FULL_SYNCS_MAX => {
                break format!("{FULL_SYNCS_MAX} full syncs failed: {fault}");
            }
            Err(fault) => {
                tracing::warn!(%fault, "import: starting over with a full sync");
                status.lock().enter(Phase::Copying, fault.to_string());
                tokio::time::sleep(PAUSE).await;
            }
        }
    };
    tracing::error!(problem, "the import has stopped; keys may be missing");
    status.lock().enter(Phase::Stopped, problem);
}

/// Performs one full sync from all masters, then applies their streams. Returns `Ok` at the switchover.
async fn round(server: &Arc<Server>, source: &mut Source, abandoned: &mut watch::Receiver<()>) -> Result<(), Fault> {
    let ended = || Fault::Stop("the import was cancelled by an operator".to_owned());
    let masters = tokio::select! {
        biased;
        _ = abandoned.changed() => return Err(ended()),
        masters = source.masters() => masters?,
    };
    source.remember(&masters);
    let source = &*source;
    let sink = Sink::new(server);
    let keys = server.count_all_keys().await.map_err(|error| Fault::FullResync(error.to_string()))?;
    let all_received = (keys > 0).then(|| Barrier::new(masters.len()));
    server.import.status.lock().begin_copy(masters.len());
    let applied: Vec<_> = masters.iter().map(|_| watch::Sender::new(Position::default())).collect();
    let (chunks, mut received) = mpsc::channel(IMPORT_CHUNKS_MAX);
    let (masters, applied, all_received) = (&masters, &applied, all_received.as_ref());
    let receiving = async move {
        let links = masters.iter().zip(applied).enumerate().map(|(number, (master, applied))| {
            let link = link::Link { server, source, master, number, chunks: &chunks, applied, all_received };
            Box::pin(link.follow())
        });
        let links = select_all(links.collect::<Vec<_>>());
        tokio::select! {
            (fault, ..) = links => Err(fault),
            surveyed = survey::until_switch(server, source, masters, applied) => surveyed,
            () = advance_shard_time(server) => Err(ended()),
            _ = abandoned.changed() => Err(ended()),
            () = chunks.closed() => Err(ended()),
        }
    };
    // This future is never cancelled, because a write left in flight could be executed after the next round's FLUSHALL.
    let applying = async move {
        let (mut is_first, mut loading) = (true, Vec::from_iter(0..masters.len()));
        while let Some(chunk) = received.recv().await {
            if std::mem::take(&mut is_first) {
                server.set_loading_import(true).await?;
                sink.clear().await?;
            }
            sink.apply(&chunk).await?;
            if let Some(position) = chunk.reaches {
                if loading == [chunk.master] {
                    server.set_loading_import(false).await?;
                }
                loading.retain(|&master| master != chunk.master);
                applied[chunk.master].send_replace(position);
            }
        }
        Ok(())
    };
    let (received, applied) = tokio::join!(receiving, applying);
    applied.and(received)
}

/// Advances the time by which shards expire keys as the import catches up. Returns when the import hold is cleared.
async fn advance_shard_time(server: &Server) {
    while server.counters.import.is_held() {
        let caught_up_ms = server.import.status.lock().caught_up_ms;
        match (caught_up_ms.map(|at| at - CLOCK_MARGIN_MS), server.cluster.as_ref()) {
            (Some(time_ms), Some(node)) => node.tell_import_time(time_ms).await,
            (Some(time_ms), None) => server.counters.import.advance(time_ms),
            (None, _) => {}
        }
        tokio::time::sleep(PAUSE).await;
    }
}
