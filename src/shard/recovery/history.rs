//! Detects and reconciles replicas whose state has diverged from the log.
//!
//! # Causes
//! The log is fsynced before the row engines, so a crash normally leaves no engine with entries that the log has lost.
//! But if a majority of the replicas lose the ends of their logs at once, and an operator accepts that (`CLUSTER
//! FAILOVER TAKEOVER`), the group continues from before entries that some engines contain. Such an engine is detected
//! because its last entry has a different term than the log's entry at that index, or because the log has a later term
//! before that index. The engine would otherwise skip new entries up to that index as already applied.
//!
//! A replica also diverges if it skips something that panics (`panics`) or never terminates (`slow_scripts`).
//!
//! # Reconciliation
//! A diverged replica serves nothing. It records its state in a marker file, because after a restart neither its
//! engines nor the remaining log may show the divergence. The next step depends on which replica leads:
//! - If another replica leads, this one is rebuilt from it ([`Shard::wants_rebuild`]).
//! - If this replica leads, it transfers leadership to one that has not diverged. Unless it is damaged, its own state
//!   becomes authoritative instead if all others report that they have diverged too, or if an operator accepts losing
//!   the data of those that do not respond. It then fills the log with empty entries up to its engines' index, and logs
//!   a `rows-of` entry that names itself. Every other replica that applies this entry counts as diverged. It receives a
//!   snapshot with the rows, because the leader purges the log up to that entry.
//! - If this replica leads although the log names another as authoritative, it transfers leadership to that one. Its
//!   own state wins only if the transfer fails and an operator accepts the loss.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::Recovery;
use super::departure::LastDeparture;
use crate::clock;
use crate::level::Level;
use crate::raft::{MembershipError, ProposeError, SnapshotError};
use crate::runtime;
use crate::shard::Shard;
use crate::shard::lifecycle::tasks::SingleFlightGuard;
use crate::shard::log_entry::{Encoder, HEADER_BYTES, Header, ROWS_OF};
use crate::storage::StorageResult;
use crate::types::{LogIndex, NodeId, UnixMs};

/// The delay between two attempts at reconciliation.
const RETRY: Duration = Duration::from_millis(500);
/// How long an operator's acceptance of data loss remains valid.
const LOSS_ACCEPTED_FOR: Duration = Duration::from_secs(60);
const EMPTY_ENTRIES_IN_FLIGHT: usize = 4096;
const MARKER: &str = "OTHER-HISTORY";

pub(in crate::shard) struct History {
    marker: PathBuf,
    pub(super) is_foreign: AtomicBool,
    /// The node whose state the log names as authoritative, or 0.
    owner: AtomicU64,
    /// The log up to this index may not reproduce the local state, and must not be sent to other replicas; 0 for none.
    withheld: AtomicU64,
    loss_accepted_until: Mutex<Option<Instant>>,
    is_busy: AtomicBool,
    pub(super) departure: LastDeparture,
}

impl History {
    /// Reads the marker in a replica's directory. A standalone server's state never counts as diverged.
    pub(in crate::shard) fn open(dir: &Path, replicated: bool) -> StorageResult<Self> {
        let marker = dir.join(MARKER);
        let is_foreign = replicated && marker.try_exists()?;
        Ok(Self {
            marker,
            is_foreign: AtomicBool::new(is_foreign),
            owner: AtomicU64::new(0),
            withheld: AtomicU64::new(0),
            loss_accepted_until: Mutex::default(),
            is_busy: AtomicBool::new(false),
            departure: LastDeparture::open(dir)?,
        })
    }

    pub(in crate::shard) fn is_foreign(&self) -> bool {
        self.is_foreign.load(Ordering::Relaxed)
    }

    fn accepts_loss(&self) -> bool {
        self.loss_accepted_until.lock().is_some_and(|until| clock::instant() < until)
    }

    fn mark(&self, is_foreign: bool) -> io::Result<()> {
        match (is_foreign, std::fs::remove_file(&self.marker)) {
            (true, _) => File::create(&self.marker)?.sync_all()?,
            (false, Err(error)) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            (false, _) => {}
        }
        self.marker.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
    }
}

/// Returns whether a replica that rejected a leadership transfer is reachable, and so may accept one later.
fn is_reachable(error: &MembershipError) -> bool {
    !matches!(error, MembershipError::Unwilling { is_there: false, .. })
}

/// Marks a leader as diverged if its engines are ahead of its log. A leader's log has every committed entry, so such
/// rows come from lost entries. Comparing terms may not reveal that, because a log that was rolled back has also lost
/// its votes.
pub(in crate::shard) fn check_rows_as_leader(shard: &Shard) {
    let ahead_until = shard.replica().ahead_until();
    if ahead_until > shard.log.view(shard.id).last_index().unwrap_or_default().max(shard.applied_index()).0 {
        shard.note_rows_of_lost_entries(ahead_until);
    }
}

impl Shard {
    /// Returns whether this replica has diverged and another node leads, so that it should be rebuilt from the leader.
    pub(crate) fn wants_rebuild(&self) -> bool {
        let other_leads = || self.leader().is_some_and(|leader| leader != self.node);
        self.recovery.history.is_foreign.load(Ordering::Acquire) && !self.is_leader() && other_leads()
    }

    /// Sets whether this replica has diverged from the log, and persists that. Does nothing on a standalone server.
    pub(in crate::shard) fn set_diverged(&self, are_foreign: bool) {
        if self.is_replicated() && self.recovery.history.is_foreign.swap(are_foreign, Ordering::AcqRel) != are_foreign {
            if are_foreign {
                tracing::error!(
                    shard = self.id.0,
                    "this replica's state has diverged from the shard's log; it is out of service until it is \
                     repaired"
                );
            }
            if let Err(error) = self.recovery.history.mark(are_foreign) {
                tracing::error!(path = %self.recovery.history.marker.display(), %error, "cannot update the divergence marker file");
            }
            self.update_service_state();
        }
    }

    /// Records that an engine's files contain entries up to `ahead_until` that differ from the log's.
    #[cold]
    pub(in crate::shard) fn note_rows_of_lost_entries(&self, ahead_until: u64) {
        self.recovery.note_departure(LogIndex(ahead_until), "an engine's files hold writes that the log has lost");
        self.set_diverged(true);
    }

    /// Applies a `rows-of` entry, which declares `node`'s state authoritative.
    pub(in crate::shard) fn note_rows_of(&self, node: NodeId, index: LogIndex) {
        self.recovery.note_departure(index, "the replicas adopted a state that does not follow from their log");
        self.recovery.history.owner.store(node.0, Ordering::Relaxed);
        // An operator's consent to data loss covers one reconciliation, which is now complete.
        *self.recovery.history.loss_accepted_until.lock() = None;
        self.recovery.history.withheld.store(if node == self.node { index.0 } else { 0 }, Ordering::Relaxed);
        self.set_diverged(node != self.node);
    }

    /// Records that part of an entry was skipped on this replica. See `panics` and `slow_scripts`.
    #[cold]
    pub(in crate::shard) fn note_skipped_part(&self, index: LogIndex) {
        self.recovery.note_departure(index, "a command was left out or a script was cut off");
        self.recovery.withhold_up_to(index);
        self.set_diverged(true);
    }

    /// Tells raft whether this replica has diverged. On the leader, starts any due reconciliation or log purge.
    pub(in crate::shard) fn reconcile_if_due(self: &Arc<Self>) {
        let history = &self.recovery.history;
        self.group().set_unfit(history.is_foreign.load(Ordering::Relaxed));
        let is_due = history.is_foreign.load(Ordering::Relaxed) || history.withheld.load(Ordering::Relaxed) != 0;
        if !is_due || !self.is_leader() || history.is_busy.load(Ordering::Relaxed) {
            return;
        }
        let shard = Arc::clone(self);
        runtime::spawn(async move {
            let history = &shard.recovery.history;
            let Some(_guard) = SingleFlightGuard::take(&history.is_busy) else { return };
            let reconciliation = Reconciliation { shard: &shard, history };
            if let Err(problem) = reconciliation.run().await {
                tracing::warn!(shard = shard.id.0, problem, "the replicas have not agreed on one state yet");
                tokio::time::sleep(RETRY).await;
            }
        });
    }

    /// Fills the log with empty entries up to the index that the engines' files have reached, after the log has lost
    /// those entries. The engines would otherwise skip new entries as already applied. Returns whether it finished.
    pub(in crate::shard) async fn advance_log_past_engines(&self) -> bool {
        let ahead_until = self.store.read().ahead_until();
        let missing = (ahead_until + 1).saturating_sub(self.applied_index().0);
        if ahead_until == 0 || missing == 0 {
            return true;
        }
        tracing::warn!(
            shard = self.id.0,
            entries = missing,
            "the end of the log was lost in a machine crash, but an engine's files still contain some of those writes"
        );
        if !self.log_empty_entries(missing).await {
            return false;
        }
        while self.store.read().ahead_until() != 0 && !self.lifecycle.is_stopped() {
            if !self.queue.submit_and_wait(|encoder| encoder.expire(UnixMs(i64::MIN), 0)).await {
                return false;
            }
        }
        true
    }

    /// Logs `count` no-op entries, many at a time. Returns whether all were applied.
    pub(in crate::shard) async fn log_empty_entries(&self, count: u64) -> bool {
        let mut entry = vec![0; HEADER_BYTES];
        Header { level: Level::FIRST, now: UnixMs(0), seed: 0, origin: 0, sequence: 0 }.write(&mut entry);
        // No leader has this term, so every replica skips the entry.
        Encoder(&mut entry).fence(u64::MAX);
        let entry = Bytes::from(entry);
        let (turns, failed) = (Arc::new(Semaphore::new(EMPTY_ENTRIES_IN_FLIGHT)), Arc::new(AtomicBool::new(false)));
        for _ in 0..count {
            let turn = Arc::clone(&turns).acquire_owned().await.expect("the semaphore is never closed");
            let failed_here = Arc::clone(&failed);
            let done = move |result: Result<LogIndex, ProposeError>| {
                failed_here.fetch_or(result.is_err(), Ordering::Relaxed);
                drop(turn);
            };
            if self.group().propose(entry.clone(), done).await.is_err() || failed.load(Ordering::Relaxed) {
                return false;
            }
        }
        let _ = turns.acquire_many(EMPTY_ENTRIES_IN_FLIGHT as u32).await;
        !failed.load(Ordering::Relaxed)
    }
}

impl Recovery {
    /// Returns whether this replica must not send snapshots. A diverged replica may send them only if it is not damaged
    /// and an operator has accepted data loss.
    pub(in crate::shard) fn withholds_state(&self) -> bool {
        self.history.is_foreign.load(Ordering::Acquire) && (!self.history.accepts_loss() || self.damage().is_some())
    }

    /// Schedules a purge of the log up to `index` for when this replica leads, so that lagging replicas get a snapshot.
    pub(in crate::shard) fn withhold_up_to(&self, index: LogIndex) {
        self.history.withheld.fetch_max(index.0, Ordering::Relaxed);
    }

    /// Records an operator's consent, for `LOSS_ACCEPTED_FOR`, to losing the data of replicas that do not respond.
    pub(in crate::shard) fn accept_loss(&self) {
        *self.history.loss_accepted_until.lock() = Some(clock::instant() + LOSS_ACCEPTED_FOR);
    }
}

/// One attempt by the leader to make all replicas agree on a state.
struct Reconciliation<'a> {
    shard: &'a Arc<Shard>,
    history: &'a History,
}

impl Reconciliation<'_> {
    async fn run(&self) -> Result<(), String> {
        let Self { shard, history } = *self;
        if history.is_foreign.load(Ordering::Acquire) {
            let owner = history.owner.load(Ordering::Relaxed);
            if owner != 0 && owner != shard.node.0 {
                match shard.group().transfer_leader(NodeId(owner)).await {
                    Ok(()) => return Ok(()),
                    Err(MembershipError::Unwilling { is_unfit: true, .. }) if history.accepts_loss() => {}
                    Err(error) if is_reachable(&error) || !history.accepts_loss() => return Err(error.to_string()),
                    Err(_) => {}
                }
            }
            match self.transfer_to_intact_replica().await {
                Ok(true) => return Ok(()),
                Err(error) if is_reachable(&error) || !history.accepts_loss() => return Err(error.to_string()),
                _ => {}
            }
            if shard.recovery.damage().is_some() {
                return Err("this replica is damaged, and no intact replica has taken over".to_owned());
            }
            self.claim_rows().await?;
        }
        self.withhold_log().await
    }

    /// Transfers leadership to a replica that has not diverged. Returns false if all others have diverged. Returns an
    /// error if some replica's state is unknown, preferring the error of a reachable replica.
    async fn transfer_to_intact_replica(&self) -> Result<bool, MembershipError> {
        let mut problem: Option<MembershipError> = None;
        for voter in self.shard.status().voters.into_iter().filter(|voter| *voter != self.shard.node) {
            match self.shard.group().transfer_leader(voter).await {
                Ok(()) => return Ok(true),
                Err(MembershipError::Unwilling { is_unfit: true, .. }) => {}
                Err(error) if problem.as_ref().is_none_or(|before| !is_reachable(before)) => problem = Some(error),
                Err(_) => {}
            }
        }
        problem.map_or(Ok(false), Err)
    }

    /// Declares this leader's state authoritative for the shard.
    async fn claim_rows(&self) -> Result<(), String> {
        const LOST: &str = "leadership was lost";
        tracing::warn!(
            shard = self.shard.id.0,
            "no replica's state matches the log; keeping this leader's state and copying it to the other replicas"
        );
        if !self.shard.advance_log_past_engines().await {
            return Err(LOST.to_owned());
        }
        self.sync_rows().await.map_err(|error| error.to_string())?;
        let node = self.shard.node.0.to_string();
        let say = move |_: &_, _, encoder: &mut Encoder<'_>| encoder.setting(ROWS_OF, node.as_bytes());
        if self.shard.queue.write_decided(say).await { Ok(()) } else { Err(LOST.to_owned()) }
    }

    /// Purges the part of the log that may not reproduce the local state, so that lagging replicas get a snapshot.
    async fn withhold_log(&self) -> Result<(), String> {
        let Self { shard, history } = *self;
        let upto = LogIndex(history.withheld.load(Ordering::Relaxed));
        // A standalone server keeps the log until the backup has archived it: there is no replica that could receive
        // these entries by mistake, and none that could archive them later.
        if !shard.is_replicated() && shard.group().archive_lacks(upto) {
            return Ok(());
        }
        while shard.status().snapshot_index.unwrap_or(0) < upto.0 {
            match shard.snapshot().await {
                Ok(_) => {}
                Err(SnapshotError::InProgress) => tokio::time::sleep(RETRY).await,
                Err(error) => return Err(error.to_string()),
            }
        }
        shard.group().purge(upto).await.map_err(|error| error.to_string())?;
        let _ = history.withheld.compare_exchange(upto.0, 0, Ordering::Relaxed, Ordering::Relaxed);
        Ok(())
    }

    /// Fsyncs the row engines, including the index and term of the last entry.
    async fn sync_rows(&self) -> StorageResult<()> {
        let mut jobs = Vec::new();
        self.shard.store.write().for_each_engine(|_, engine| {
            jobs.extend(engine.prepare_sync()?);
            Ok(())
        })?;
        let sync = move || jobs.into_iter().try_for_each(|job| job());
        runtime::run_blocking(sync).await.unwrap_or_else(|error| Err(std::io::Error::other(error).into()))
    }
}
