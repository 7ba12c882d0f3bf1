//! Restrictions on a voter that has forgotten a promise or lost entries.
//!
//! **After a restart.** A voter that hears from a leader promises to vote for no other node for a while, and the
//! leader's lease depends on that promise (`lease`). A restart forgets the promise. So an existing voter has a *quiet
//! period* of one maximum election timeout after its group opens, in which it does not vote. openraft also renews the
//! promise at startup, but only from the stored vote, which a corrupt or restored log may lack.
//!
//! **After a loss.** A machine crash can lose entries that were acknowledged but not synced. The voter could then help
//! to elect a leader that lacks those entries. So it is *untrusted*: it reports this with each vote, which then counts
//! only under the rules of `tally`. The log detects the possible loss and remembers it across restarts
//! (`log::recovery`).
//!
//! The voter is trusted again when an append request succeeds that reaches the leader's commit index, and the entry at
//! that index is from the leader's own term. Such a leader has every committed entry that still exists, whereas a
//! commit index from an earlier term may be stale. The voter's acknowledgements count in the meantime. That is safe,
//! because acknowledging an entry implies having all earlier entries. A voter that is elected is trusted again once it
//! holds the lease and has applied an entry of its term.
//!
//! If the log was deleted, more than the unsynced tail may be missing. A marker file in the group's directory records
//! this until the voter is trusted again. Until then, even a unanimous vote elects no leader, unless half of the voters
//! have lost nothing or an operator accepts the loss.
//!
//! The same applies to a replica that was reset. It has also lost memberships, and the voters of an old membership must
//! not mistake themselves for the whole group (`tally`, `candidacy`).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::blocking::blocking;
use super::log::{GroupLog, GroupView};
use super::snapshot::sync_dir;
use super::tally::Standing;
use super::types::{LogId, Vote};
use super::wire::{Append, AppendAnswer};
use crate::runtime;

/// The marker file with which earlier versions recorded that entries may be missing.
const OLD_MARKER: &str = "UNTRUSTED";
/// A marker file in the group's directory: any entry may be missing, not only the unsynced tail.
const FORGOTTEN: &str = "FORGOTTEN";
/// A marker file in the group's directory: a restored log is known to be shorter than another voter's (`restored`).
const OUTDATED: &str = "OUTDATED";
/// How long an operator's acceptance of data loss stays valid if no leader is elected.
const LOSS_ACCEPTED_FOR: Duration = Duration::from_secs(60);
/// The error response of a voter in its quiet period.
const JUST_STARTED: &str = "this voter has just started";

pub(super) struct Votes {
    quiet_until: Option<Instant>,
    log: GroupView,
    dir: PathBuf,
    is_forgotten: AtomicBool,
    is_outdated: AtomicBool,
    loss_accepted_until: Mutex<Option<Instant>>,
}

impl Votes {
    /// `quiet` is the length of the quiet period, which starts now. Call [`distrust_if_entries_lost`] first.
    pub(super) fn new(quiet: Option<Duration>, log: GroupView, dir: &Path) -> io::Result<Self> {
        let read_marker = |name: &str| -> io::Result<AtomicBool> {
            let marker = dir.join(name);
            let is_there = marker.try_exists()?;
            if is_there && !log.is_untrusted() {
                // The voter had caught up, but the process exited before the marker was deleted.
                fs::remove_file(marker)?;
                sync_dir(dir)?;
                return Ok(false.into());
            }
            Ok(is_there.into())
        };
        let (is_forgotten, is_outdated) = (read_marker(FORGOTTEN)?, read_marker(OUTDATED)?);
        Ok(Self {
            quiet_until: quiet.map(|quiet| Instant::now() + quiet),
            log,
            dir: dir.to_owned(),
            is_forgotten,
            is_outdated,
            loss_accepted_until: Mutex::default(),
        })
    }

    /// Returns the reason why this voter must neither vote nor stand for election now, if any.
    pub(super) fn silence(&self) -> Option<&'static str> {
        self.quiet_until.is_some_and(|until| Instant::now() < until).then_some(JUST_STARTED)
    }

    /// Returns the reason why this voter cannot cast a fully trusted vote, if any.
    pub(super) fn refusal(&self) -> Option<&'static str> {
        if self.is_untrusted() {
            Some("this voter may have lost entries and has not caught up")
        } else {
            self.silence()
        }
    }

    pub(super) fn standing(&self) -> Standing {
        match (self.is_untrusted(), self.is_forgotten.load(Acquire)) {
            (false, _) => Standing::Whole,
            (true, false) => Standing::Cut,
            (true, true) => Standing::Unknown,
        }
    }

    /// Returns whether the latest local membership may be older than one that this voter has acknowledged.
    pub(super) fn may_lack_memberships(&self) -> bool {
        self.is_untrusted() && (self.is_forgotten.load(Acquire) || self.is_outdated.load(Acquire))
    }

    pub(super) fn quiet_until(&self) -> Option<Instant> {
        self.quiet_until
    }

    pub(super) fn vote(&self) -> Option<Vote> {
        self.log.vote()
    }

    pub(super) fn log(&self) -> &GroupView {
        &self.log
    }

    pub(super) fn is_untrusted(&self) -> bool {
        self.log.is_untrusted()
    }

    pub(super) fn accept_loss(&self) {
        *self.loss_accepted_until.lock() = Some(Instant::now() + LOSS_ACCEPTED_FOR);
    }

    /// Whether an operator has recently accepted data loss, and the voter has not caught up with a leader since.
    pub(super) fn accepts_loss(&self) -> bool {
        self.loss_accepted_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Returns whether `trust` must be called when this voter has caught up with a leader.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.is_untrusted() || self.accepts_loss()
    }

    pub(super) fn trust(&self) -> io::Result<()> {
        *self.loss_accepted_until.lock() = None;
        self.log.trust()?;
        for (is_marked, name) in [(&self.is_forgotten, FORGOTTEN), (&self.is_outdated, OUTDATED)] {
            if !is_marked.swap(false, Release) {
                continue;
            }
            fs::remove_file(self.dir.join(name))?;
            // Do not wait for the sync. If a power loss restores the marker, the group may wait for an operator, which
            // is safe.
            let dir = self.dir.clone();
            runtime::spawn(blocking(move || {
                if let Err(error) = sync_dir(&dir) {
                    tracing::warn!(dir = %dir.display(), %error, "the directory of a voter cannot be synced");
                }
            }));
        }
        Ok(())
    }
}

/// Marks the log as untrusted if the caller sets `may_have_lost`, or an earlier version has left its marker file.
/// `may_have_lost` also records that any entry may be missing, not only the unsynced tail.
pub(super) async fn distrust_if_entries_lost(dir: &Path, log: &GroupLog, may_have_lost: bool) -> io::Result<()> {
    let marker = dir.join(OLD_MARKER);
    let is_marked = marker.try_exists()?;
    if may_have_lost {
        note_forgotten(dir)?;
    }
    if may_have_lost || is_marked {
        log.distrust().await?;
    }
    if is_marked {
        fs::remove_file(&marker)?;
    }
    Ok(())
}

/// Records that any acknowledged entry may be missing. Must be called before the log is used.
pub(super) fn note_forgotten(dir: &Path) -> io::Result<()> {
    write_marker(dir, FORGOTTEN)
}

/// Records that this voter's latest membership may be outdated. Must be called after the log is marked as untrusted,
/// and before it is used.
pub(super) fn note_outdated(dir: &Path) -> io::Result<()> {
    write_marker(dir, OUTDATED)
}

/// Creates an empty file durably. Blocking.
pub(super) fn write_marker(dir: &Path, name: &str) -> io::Result<()> {
    crate::disk::create_dir_all(dir)?;
    fs::File::create(dir.join(name))?.sync_all()?;
    sync_dir(dir)
}

/// The fields of an append request that determine whether its success proves that the voter has caught up.
pub(super) struct Progress {
    reaches: Option<LogId>,
    committed: Option<LogId>,
    is_of_its_term: bool,
}

impl Progress {
    pub(super) fn of(request: &Append) -> Self {
        let reaches = request.last_log_id();
        let is_of_its_term = request.leader_commit.is_some_and(|id| id.leader_id == request.vote.leader_id);
        Self { reaches, committed: request.leader_commit, is_of_its_term }
    }

    /// Returns whether `answer` proves that the log now has every committed entry.
    pub(super) fn is_complete(&self, answer: &AppendAnswer) -> bool {
        answer.is_ok() && self.is_of_its_term && self.reaches.map(|id| id.index) >= self.committed.map(|id| id.index)
    }
}

#[cfg(test)]
mod tests {
    use openraft::raft::AppendError;

    use super::super::log::{FsyncPolicy, LogOptions, SharedLog};
    use super::super::notices::announced_commit;
    use super::super::types::LeaderId;
    use super::*;
    use crate::types::ShardId;

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId { term, node_id: 1 }, index }
    }

    #[tokio::test]
    async fn distrust_outlives_restarts_until_it_is_lifted() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = async |lost| {
            let options = LogOptions::new(FsyncPolicy::Always);
            let log = SharedLog::open(&dir.path().join("log"), options).expect("the log opens");
            let group = log.group(ShardId(1)).expect("nobody has it");
            distrust_if_entries_lost(dir.path(), &group, lost).await.expect("written");
            let votes = Votes::new(None, log.view(ShardId(1)), dir.path()).expect("reads");
            (log, votes)
        };
        let is_refused = async |lost| open(lost).await.1.refusal().is_some();
        assert!(!is_refused(false).await);
        assert!(is_refused(true).await);
        let (log, votes) = open(false).await;
        assert!(votes.refusal().is_some() && votes.standing() == Standing::Unknown);
        votes.trust().expect("trusts");
        assert!(votes.refusal().is_none() && votes.standing() == Standing::Whole);
        log.close().expect("closes");
        drop((log, votes));
        assert!(!is_refused(false).await);
        let marker = dir.path().join(OLD_MARKER);
        std::fs::write(&marker, "").expect("written");
        assert_eq!(open(false).await.1.standing(), Standing::Cut, "an earlier version has left its mark");
        assert!(!marker.exists() && is_refused(false).await);
    }

    #[test]
    fn a_start_is_followed_by_quiet() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = SharedLog::open(dir.path(), LogOptions::new(FsyncPolicy::Always)).expect("the log opens");
        let votes = Votes::new(Some(Duration::from_millis(30)), log.view(ShardId(1)), dir.path()).expect("reads");
        assert!(votes.refusal().is_some());
        std::thread::sleep(Duration::from_millis(31));
        assert!(votes.refusal().is_none());
    }

    #[test]
    fn only_a_commit_of_the_leaders_own_term_that_was_reached_is_proof() {
        let vote = Vote { leader_id: LeaderId { term: 5, node_id: 1 }, committed: true };
        let request =
            |prev, commit| Append { vote, prev_log_id: Some(prev), entries: Vec::new(), leader_commit: Some(commit) };
        let complete = |request: &Append, answer| Progress::of(request).is_complete(&answer);
        assert!(complete(&request(id(5, 9), id(5, 9)), Ok(None)));
        assert!(!complete(&request(id(5, 9), id(5, 9)), Err(AppendError::Conflict { log_id: id(5, 9), hint: None })));
        assert!(!complete(&request(id(4, 8), id(5, 9)), Ok(None)), "not reached");
        assert!(!complete(&request(id(4, 8), id(4, 7)), Ok(None)), "old news");
        assert!(!complete(&Append { leader_commit: None, ..request(id(4, 8), id(4, 7)) }, Ok(None)));
        // The leader has committed 9 and 10, and is still applying 9.
        let told = |reached| {
            let request = request(id(5, reached), id(5, 10));
            Append { leader_commit: announced_commit(&request, Some(id(5, 8))), ..request }
        };
        assert!(!complete(&told(8), Ok(None)) && !complete(&told(9), Ok(None)));
        assert!(complete(&told(10), Ok(None)));
        assert_eq!(told(7).leader_commit, Some(id(5, 8)), "who is far behind applies meanwhile");
    }
}
