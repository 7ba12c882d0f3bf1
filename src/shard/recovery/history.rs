//! Replicas whose state belongs to another history than the log.
//!
//! # Row engines
//! The log is durable before the rows are, so an engine never holds what this node's own log has lost. But where a
//! majority of the replicas lost the end of their logs at once, and an operator has accepted that (`CLUSTER FAILOVER
//! TAKEOVER`), the group goes on from before entries that some engines hold. Such an engine shows it: its last entry has
//! another term than the log's entry with the same index, or the log has a later term before that index. New entries up
//! to there would go past it, as if it had applied them.
//!
//! # What was left out
//! A replica that has left out something that panics (`panics`) or never ends (`slow_scripts`) has a state
//! that the log does not lead to either.
//!
//! # What is done
//! Such a replica serves nothing. It says so in its directory, because after a restart neither its files nor what is left of the log need show
//! it. What becomes of it depends on who leads:
//! - Another replica leads: this one is rebuilt from it. [`Shard::wants_rebuild`] says so.
//! - It leads itself: it gives leadership to a replica whose rows are those of the log. Where all others say that theirs are
//!   not either, its rows are the shard's from now on, with what the log lost; so they are where an operator accepts the loss of
//!   what those have that do not answer. It uses up the indexes that its engines hold with empty entries, and then has the log
//!   say that the rows are *its*. Every other replica that applies this has rows of another history. It is given a snapshot
//!   with the rows, because the leader drops the log up to there.
//! - The log has said whose rows count, and it leads nevertheless: it gives leadership to that replica. Its own rows count
//!   instead only where that replica does not take it and an operator accepts the loss.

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
/// For how long it counts that an operator has accepted a loss.
const LOSS_ACCEPTED_FOR: Duration = Duration::from_secs(60);
/// Most empty entries in flight at a time.
const EMPTY_ENTRIES_IN_FLIGHT: usize = 4096;
/// In the directory of a replica whose state is of another history.
const MARKER: &str = "OTHER-HISTORY";

/// What a replica knows of whose state counts.
pub(in crate::shard) struct History {
    marker: PathBuf,
    /// The state here is of another history than the log.
    pub(super) is_foreign: AtomicBool,
    /// The node whose rows count by the log, or 0.
    owner: AtomicU64,
    /// The log up to this entry does not lead to the state that is here, so others must not get it; 0: there is no such entry.
    withheld: AtomicU64,
    /// Until when an operator accepts that data is lost.
    loss_accepted_until: Mutex<Option<Instant>>,
    /// A reconciliation is running.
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

    /// Whether the replica's state has diverged from the log.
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

/// Whether a replica that was asked to lead is there, and may do so a little later.
fn is_there(error: &MembershipError) -> bool {
    !matches!(error, MembershipError::Unwilling { is_there: false, .. })
}

/// A leader's log has every committed entry, so rows beyond its end are of lost ones. Their terms need not show that: a log that
/// was rolled back has lost its votes too.
pub(in crate::shard) fn check_rows_as_leader(shard: &Shard) {
    let ahead_until = shard.replica().ahead_until();
    if ahead_until > shard.log.view(shard.id).last_index().unwrap_or_default().max(shard.applied_index()).0 {
        shard.note_rows_of_lost_entries(ahead_until);
    }
}

impl Shard {
    /// Whether this replica's state is of another history than the shard's, and another node leads: a copy of the leader's
    /// state is what helps.
    pub fn wants_rebuild(&self) -> bool {
        let other_leads = || self.leader().is_some_and(|leader| leader != self.node);
        self.recovery.history.is_foreign.load(Ordering::Acquire) && !self.is_leader() && other_leads()
    }

    /// Notes whether the state is of another history than the log.
    pub(in crate::shard) fn set_rows_are_foreign(&self, are_foreign: bool) {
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
            self.note_service();
        }
    }

    /// The files of an engine hold entries up to `ahead_until` that are not those of the log.
    #[cold]
    pub(in crate::shard) fn note_rows_of_lost_entries(&self, ahead_until: u64) {
        self.recovery.note_departure(LogIndex(ahead_until), "an engine's files hold writes that the log has lost");
        self.set_rows_are_foreign(true);
    }

    /// An entry says whose rows are the shard's.
    pub(in crate::shard) fn note_rows_of(&self, node: NodeId, index: LogIndex) {
        self.recovery.note_departure(index, "the replicas adopted a state that does not follow from their log");
        self.recovery.history.owner.store(node.0, Ordering::Relaxed);
        // What was decided is done.
        *self.recovery.history.loss_accepted_until.lock() = None;
        self.recovery.history.withheld.store(if node == self.node { index.0 } else { 0 }, Ordering::Relaxed);
        self.set_rows_are_foreign(node != self.node);
    }

    /// A part of an entry was left out here, see `panics` and `slow_scripts`.
    #[cold]
    pub(in crate::shard) fn note_left_out(&self, index: LogIndex) {
        self.recovery.note_departure(index, "a command was left out or a script was cut off");
        self.recovery.withhold_up_to(index);
        self.set_rows_are_foreign(true);
    }

    /// On the leader, starts a reconciliation if one is due: one replica's state is chosen and copied to the others.
    pub(in crate::shard) fn settle_rows_if_due(self: &Arc<Self>) {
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

    /// Uses up the indexes of entries that an engine's files hold and the log has lost: new entries would get indexes that the
    /// engine takes for applied, and empty ones do no harm there. Returns whether it finished.
    pub(in crate::shard) async fn pass_engines(&self) -> bool {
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
        if !self.write_nothing(missing).await {
            return false;
        }
        while self.store.read().ahead_until() != 0 && !self.lifecycle.is_stopped() {
            if !self.queue.submit_and_wait(|encoder| encoder.expire(UnixMs(i64::MIN), 0)).await {
                return false;
            }
        }
        true
    }

    /// Writes so many entries that have no effect, many at a time. Returns whether all were applied.
    pub(in crate::shard) async fn write_nothing(&self, count: u64) -> bool {
        let mut entry = vec![0; HEADER_BYTES];
        Header { level: Level::FIRST, now: UnixMs(0), seed: 0, origin: 0, sequence: 0 }.write(&mut entry);
        // No leader has this term.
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
    /// Whether nobody must get a copy of the state: it is of another history than the log, and nobody has accepted it instead.
    pub(in crate::shard) fn withholds_state(&self) -> bool {
        self.history.is_foreign.load(Ordering::Acquire) && (!self.history.accepts_loss() || self.damage().is_some())
    }

    /// When this replica leads, one that lacks an entry gets a snapshot instead.
    pub(in crate::shard) fn withhold_up_to(&self, index: LogIndex) {
        self.history.withheld.fetch_max(index.0, Ordering::Relaxed);
    }

    /// An operator accepts for a while that this replica's state counts, if no other that can be reached has a better one.
    pub(in crate::shard) fn accept_loss(&self) {
        *self.history.loss_accepted_until.lock() = Some(clock::instant() + LOSS_ACCEPTED_FOR);
    }
}

/// One attempt of the leader to have all replicas agree on a state.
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
                    Err(error) if is_there(&error) || !history.accepts_loss() => return Err(error.to_string()),
                    Err(_) => {}
                }
            }
            match self.found_better().await {
                Ok(true) => return Ok(()),
                Err(error) if is_there(&error) || !history.accepts_loss() => return Err(error.to_string()),
                _ => {}
            }
            if shard.recovery.damage().is_some() {
                return Err("this replica is damaged, and no intact replica has taken over".to_owned());
            }
            self.claim_rows().await?;
        }
        self.withhold_log().await
    }

    /// Gives leadership to a replica whose state is that of the log. Returns false if no other is like that; an error when one
    /// of them does not say, and that of one that is there rather than of one that is not.
    async fn found_better(&self) -> Result<bool, MembershipError> {
        let mut problem: Option<MembershipError> = None;
        for voter in self.shard.status().voters.into_iter().filter(|voter| *voter != self.shard.node) {
            match self.shard.group().transfer_leader(voter).await {
                Ok(()) => return Ok(true),
                Err(MembershipError::Unwilling { is_unfit: true, .. }) => {}
                Err(error) if problem.as_ref().is_none_or(|before| !is_there(before)) => problem = Some(error),
                Err(_) => {}
            }
        }
        problem.map_or(Ok(false), Err)
    }

    /// Makes the state of this replica, which leads, the shard's.
    async fn claim_rows(&self) -> Result<(), String> {
        const LOST: &str = "leadership was lost";
        tracing::warn!(
            shard = self.shard.id.0,
            "no replica's state matches the log; keeping this leader's state and copying it to the other replicas"
        );
        if !self.shard.pass_engines().await {
            return Err(LOST.to_owned());
        }
        self.sync_rows().await.map_err(|error| error.to_string())?;
        let node = self.shard.node.0.to_string();
        let say = move |_: &_, _, encoder: &mut Encoder<'_>| encoder.setting(ROWS_OF, node.as_bytes());
        if self.shard.queue.write_decided(say).await { Ok(()) } else { Err(LOST.to_owned()) }
    }

    /// Drops the log that does not lead to the state here: who has not come as far gets a snapshot.
    async fn withhold_log(&self) -> Result<(), String> {
        let Self { shard, history } = *self;
        let upto = LogIndex(history.withheld.load(Ordering::Relaxed));
        // No other replica could be sent the log meanwhile, or could archive it later.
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

    /// Makes the rows durable, with the index and the term of the last entry.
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
