//! What a voter must remember, and what becomes of its votes when it has forgotten something.
//!
//! **After a start.** A voter promises each leader that it hears to vote for nobody else for a while, and a
//! leader's lease rests on that promise (`lease`). A restart forgets it. So a voter that was one before keeps
//! quiet for one longest election timeout after its group is opened: every promise has run out by then. openraft renews
//! only the promise of a stored vote, which a damaged or restored log may lack.
//!
//! **After a loss.** A voter that may have lost acknowledged entries (they were not synced when the
//! machine went down) has a log that is shorter than what it once confirmed. Its vote could elect a leader
//! that lacks what it confirmed. So it is *untrusted*: it says so with each vote, which counts only under the conditions of
//! `tally`. That ends when a leader has given it everything: when an append request
//! has succeeded that reaches the leader's commit index, where that is an entry of the leader's own term. A
//! leader that has committed in its term has everything that was ever committed and is still anywhere; an earlier commit index may be
//! old news. What the voter confirms meanwhile counts, and rightly: raft confirms an entry only with all
//! entries before it. The log decides that entries may be missing, and keeps it over further restarts (`log::recovery`).
//!
//! If the log was deleted, more may be missing than the policy for syncs allows. A file in the group's directory says so until
//! the voter is trusted again: such a loss is never accepted without an operator.
//!
//! The same holds for a replica that was reset. It has forgotten memberships too, and the voters of an old membership
//! must not take themselves for all voters (`tally`, `candidacy`).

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

/// Where earlier versions kept, in the group's directory, that entries may be missing.
const OLD_MARKER: &str = "UNTRUSTED";
/// In the group's directory while any entry may be missing, and not only the last ones.
const FORGOTTEN: &str = "FORGOTTEN";
/// In the group's directory while a restored log is known to be shorter than another voter's (`restored`).
const OUTDATED: &str = "OUTDATED";
/// For how long it counts that an operator has accepted a loss, if nobody is elected.
const LOSS_ACCEPTED_FOR: Duration = Duration::from_secs(60);
/// The answer of a voter that keeps quiet.
const JUST_STARTED: &str = "this voter has just started";

/// What a node's votes are worth.
pub(super) struct Votes {
    quiet_until: Option<Instant>,
    log: GroupView,
    dir: PathBuf,
    is_forgotten: AtomicBool,
    is_outdated: AtomicBool,
    loss_accepted_until: Mutex<Option<Instant>>,
}

impl Votes {
    /// `quiet` from now on. [`take_doubts`] comes first.
    pub(super) fn new(quiet: Option<Duration>, log: GroupView, dir: &Path) -> io::Result<Self> {
        let read_marker = |name: &str| -> io::Result<AtomicBool> {
            let marker = dir.join(name);
            let is_there = marker.try_exists()?;
            if is_there && !log.is_untrusted() {
                // The voter had caught up, and its process ended before the file was gone.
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

    /// Why this voter neither votes nor stands for election now.
    pub(super) fn silence(&self) -> Option<&'static str> {
        self.quiet_until.is_some_and(|until| Instant::now() < until).then_some(JUST_STARTED)
    }

    /// Why there is no vote that counts in any election.
    pub(super) fn refusal(&self) -> Option<&'static str> {
        if self.is_untrusted() {
            Some("this voter may have lost entries and has not caught up")
        } else {
            self.silence()
        }
    }

    /// Whether the log has everything that this voter has confirmed.
    pub(super) fn standing(&self) -> Standing {
        match (self.is_untrusted(), self.is_forgotten.load(Acquire)) {
            (false, _) => Standing::Whole,
            (true, false) => Standing::Cut,
            (true, true) => Standing::Unknown,
        }
    }

    /// Whether the last membership here may be older than one that this voter has confirmed.
    pub(super) fn may_lack_memberships(&self) -> bool {
        self.is_untrusted() && (self.is_forgotten.load(Acquire) || self.is_outdated.load(Acquire))
    }

    /// When the quiet after the start ends.
    pub(super) fn quiet_until(&self) -> Option<Instant> {
        self.quiet_until
    }

    /// The vote as it was last written.
    pub(super) fn vote(&self) -> Option<Vote> {
        self.log.vote()
    }

    /// The group's part of the log.
    pub(super) fn log(&self) -> &GroupView {
        &self.log
    }

    /// Entries may be missing.
    pub(super) fn is_untrusted(&self) -> bool {
        self.log.is_untrusted()
    }

    /// An operator accepts that entries are lost.
    pub(super) fn accept_loss(&self) {
        *self.loss_accepted_until.lock() = Some(Instant::now() + LOSS_ACCEPTED_FOR);
    }

    /// Whether an operator has accepted a loss, and nobody was elected since.
    pub(super) fn accepts_loss(&self) -> bool {
        self.loss_accepted_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Whether something changes when a leader has given this voter everything.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.is_untrusted() || self.accepts_loss()
    }

    /// The log has everything again that there is.
    pub(super) fn trust(&self) -> io::Result<()> {
        *self.loss_accepted_until.lock() = None;
        self.log.trust()?;
        for (is_marked, name) in [(&self.is_forgotten, FORGOTTEN), (&self.is_outdated, OUTDATED)] {
            if !is_marked.swap(false, Release) {
                continue;
            }
            fs::remove_file(self.dir.join(name))?;
            // If a power loss brought the file back, the group might wait for an operator. That is safe, so nobody
            // waits for the sync.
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

/// Has the log remember that entries may be missing, if that is known elsewhere: the caller, or an earlier version of
/// this program.
pub(super) async fn take_doubts(dir: &Path, log: &GroupLog, may_have_lost: bool) -> io::Result<()> {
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

/// Notes that this voter does not know what it has confirmed. To be done before its log is used.
pub(super) fn note_forgotten(dir: &Path) -> io::Result<()> {
    write_marker(dir, FORGOTTEN)
}

/// Notes that this voter's last membership may be outdated. To be done after its log is distrusted, and before it is used.
pub(super) fn note_outdated(dir: &Path) -> io::Result<()> {
    write_marker(dir, OUTDATED)
}

/// Creates an empty file in a group's directory, durably. Blocking.
pub(super) fn write_marker(dir: &Path, name: &str) -> io::Result<()> {
    crate::disk::create_dir_all(dir)?;
    fs::File::create(dir.join(name))?.sync_all()?;
    sync_dir(dir)
}

/// What of an append request tells, when it succeeds, whether the log has everything.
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

    /// The log now has everything that was ever committed.
    pub(super) fn is_complete(&self, answer: &AppendAnswer) -> bool {
        answer.is_ok() && self.is_of_its_term && self.reaches.map(|id| id.index) >= self.committed.map(|id| id.index)
    }
}

#[cfg(test)]
mod tests {
    use openraft::raft::AppendError;

    use super::super::log::{FsyncPolicy, LogOptions, SharedLog};
    use super::super::notices::told_commit;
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
            take_doubts(dir.path(), &group, lost).await.expect("written");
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
            Append { leader_commit: told_commit(&request, Some(id(5, 8))), ..request }
        };
        assert!(!complete(&told(8), Ok(None)) && !complete(&told(9), Ok(None)));
        assert!(complete(&told(10), Ok(None)));
        assert_eq!(told(7).leader_commit, Some(id(5, 8)), "who is far behind applies meanwhile");
    }
}
