//! Live import: this server follows a Redis server, or all masters of a Redis Cluster, until an operator switches over.
//!
//! ```text
//! master ─► link ─┐ copy, then stream
//! master ─► link ─┴─► chunks of commands ─► sink ─► shards, through the log like any write
//!    ▲
//!    └── survey: how far are the masters, and do they still have the same slots?
//! ```
//!
//! # Invariants
//! - **Every write of the source is executed once, or the import says that it is not level.** After an unknown outcome
//!   the full sync restarts. After an error that would come again the import stops.
//! - **Only the import changes keys.** Clients cannot write, and the shards' time waits for the import
//!   ([`ImportHold`](crate::stats::import_hold::ImportHold)).
//! - **Keys are deleted only when their replacement is here:** the complete files of all masters.
//! - **The hold outlives the process.** After a restart nobody takes half an import for a whole one.

pub(super) mod arguments;
mod copy;
mod fence;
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

/// Copies that are begun before the import gives up. Each costs the source a fork.
const COPIES_MAX: u64 = 10;
/// The pause before the next copy, and between two steps of the shards' time.
const PAUSE: Duration = Duration::from_secs(1);

/// Why an import cannot begin or end.
#[derive(Debug, thiserror::Error)]
pub(super) enum ImportError {
    #[error("this server has keys, which an import would replace; delete them with FLUSHALL first")]
    HasKeys,
    /// Another node imports. The text is the problem in its status.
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
    /// The state of the import, if one holds this server.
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

    /// Starts or restarts an import.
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
        // A hold whose outcome is unknown must not find the status of an earlier, complete import.
        let problem = "the import has not started".to_owned();
        *self.import.status.lock() = Status { host: host.clone(), port, problem, ..Status::default() };
        self.hold_for_import(Some((&host, port))).await?;
        // Clients could write until now.
        if before.is_none()
            && let Err(problem) = Sink::new(self).check_empty().await
        {
            return self.hold_for_import(None).await.and(Err(problem));
        }
        tracing::warn!(host, port, "import started; client writes are rejected until REPLICAOF NO ONE");
        self.import.status.lock().enter(Phase::Copying, String::new());
        let (keep_on, abandoned) = watch::channel(());
        *running = Some(Running { keep_on, task: runtime::spawn(run(Arc::clone(self), source, abandoned)) });
        Ok(())
    }

    /// Switches over when every write is here that the source has taken before this call.
    pub(super) async fn end_import(&self, is_forced: bool) -> Result<(), ImportError> {
        let mut running = self.import.running.lock().await;
        let Some(status) = self.import_status() else { return Ok(()) };
        if !is_forced {
            if status.phase.has_copy() {
                self.until_switched().await;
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

    /// Asks the survey to end the import when it is level, and waits for that up to `repl-timeout`.
    async fn until_switched(&self) {
        const LOOK: Duration = Duration::from_millis(5);
        let (asked, timeout) = (clock::instant(), Duration::from_secs(self.settings.unsigned(Setting::ReplTimeout)));
        self.import.status.lock().switch_asked = Some(asked);
        self.import.survey_now.notify_one();
        loop {
            tokio::time::sleep(LOOK).await;
            let mut status = self.import.status.lock();
            // The survey takes the request away when it grants it.
            let is_overdue = asked.elapsed() > timeout && status.switch_asked.is_some();
            if is_overdue || !status.phase.has_copy() {
                status.switch_asked = None;
                return;
            }
        }
    }

    /// Notes durably that an import holds the data, or that none does.
    async fn hold_for_import(&self, source: Option<(&str, u16)>) -> Result<(), ImportError> {
        let since_ms = clock::now().0 - CLOCK_MARGIN_MS;
        if let Some(node) = self.cluster.as_ref() {
            let record =
                |(host, port): (&str, u16)| ImportRecord { node: node.number, host: host.into(), port, since_ms };
            return Ok(node.set_import(source.map(record)).await?);
        }
        // A power loss must not keep the end of the import and lose its last writes.
        block_in_place(|| self.log.sync())?;
        block_in_place(|| self.data_dir.note_import(source.is_some()))?;
        self.counters.import.set(source.map(|_| since_ms));
        Ok(())
    }
}

/// Copies and follows until the switch, or until that cannot go on.
async fn run(server: Arc<Server>, mut source: Source, mut abandoned: watch::Receiver<()>) {
    let status = &server.import.status;
    let problem = loop {
        match round(&server, &mut source, &mut abandoned).await {
            Ok(()) => return status.lock().enter(Phase::Complete, String::new()),
            Err(Fault::Stop(problem)) => break problem,
            Err(fault) if status.lock().copies >= COPIES_MAX => {
                break format!("{COPIES_MAX} full syncs failed: {fault}");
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

/// One copy of all masters, and their streams behind it. `Ok` is the switch.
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
    let keys = server.count_all_keys().await.map_err(|error| Fault::CopyAgain(error.to_string()))?;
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
            () = let_time_follow(server) => Err(ended()),
            _ = abandoned.changed() => Err(ended()),
            () = chunks.closed() => Err(ended()),
        }
    };
    // It is never cancelled: a write in flight could overtake the next round's FLUSHALL.
    let applying = async move {
        let mut is_first = true;
        while let Some(chunk) = received.recv().await {
            if std::mem::take(&mut is_first) {
                sink.clear().await?;
            }
            sink.apply(&chunk).await?;
            if let Some(position) = chunk.reaches {
                applied[chunk.master].send_replace(position);
            }
        }
        Ok(())
    };
    let (received, applied) = tokio::join!(receiving, applying);
    applied.and(received)
}

/// Lets the shards' time go on to the last moment of the source that is here. Ends when another node lifts the hold.
async fn let_time_follow(server: &Server) {
    while server.counters.import.is_held() {
        let level_ms = server.import.status.lock().level_ms;
        match (level_ms.map(|at| at - CLOCK_MARGIN_MS), server.cluster.as_ref()) {
            (Some(time_ms), Some(node)) => node.tell_import_time(time_ms).await,
            (Some(time_ms), None) => server.counters.import.advance(time_ms),
            (None, _) => {}
        }
        tokio::time::sleep(PAUSE).await;
    }
}
