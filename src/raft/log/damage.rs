//! Determines what each group may have lost when parts of the log are unreadable.
//!
//! A *hole* is an invalid record that is not a torn tail, an unreadable page, or a missing segment. It may have
//! contained entries, truncations or votes of any group. The records after the hole narrow this down:
//! - **Votes.** A group's votes never decrease, and each segment starts with the votes of all groups. So only a hole in
//!   the last segment can lose votes.
//! - **Entries.** A group has lost nothing if its next entry continues the last one before the hole
//!   ([`GroupInner::is_continued_by`]), or if its snapshot covers the gap.
//!
//! A group without such evidence *may lack* data. Its log ends before the hole, and its later entries are skipped. The
//! caller that opens the group decides what happens next:
//!
//! | may lack | other voters | outcome |
//! |---|---|---|
//! | entries | yes | [`GroupLog::settle`]: the group runs untrusted (`votes`) until it has caught up with a leader |
//! | votes | yes | the group keeps its entries, and stays closed until the others report their votes (`rebuild`) |
//! | either | no | the group stays closed until an operator accepts the loss: [`GroupLog::accept_loss`] |
//!
//! The log does not record the loss before that decision. The corrupt segments stay in place, so that every start
//! reaches the same result, until all groups have caught up and none needs them. They are then renamed and kept for
//! diagnosis.
//!
//! The position known to have been synced distinguishes corruption from a torn tail. It comes from the lock file
//! (`recovery`), from `synced` records, and from the fact that a segment's head is synced before its rename. A torn
//! tail can only lie after that position.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};

use super::super::types::{Entry, EntryPayload, LeaderId, LogId, Membership, PeerNode, Vote};
use super::file::{LogFile, LogFiles};
use super::group::{GroupInner, GroupState};
use super::record::{self, Body};
use super::spares::ignore_not_found;
use super::storage::{GroupLog, queue_entries};
use super::{GroupView, LogError, Shared, SharedLog, segment};
use crate::limits::LOG_DAMAGED_KEPT;
use crate::ordered::{ColdSort, IntoTree};
use crate::types::{NodeId, ShardId, is_damage};

const READ_BYTES: usize = 1024 * 1024;
/// The smallest unit that a disk loses.
const PAGE_BYTES: usize = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PossibleLoss {
    /// Entries or truncations after the last readable entry may be missing.
    pub(super) entries: bool,
    /// The maximum number of votes that may be missing after the last readable one.
    pub(super) votes: u64,
}

impl PossibleLoss {
    pub(super) fn is_any(self) -> bool {
        self != Self::default()
    }

    /// Records a hole that is large enough for `votes` vote records.
    pub(super) fn note(&mut self, votes: u64) {
        self.entries = true;
        self.votes = self.votes.saturating_add(votes);
    }
}

impl GroupInner {
    /// Returns whether `id` provably follows the last entry directly, despite a hole between their records.
    ///
    /// That holds if one leader created both: a leader only appends, so every log with the later entry has the earlier
    /// one before it. It also holds if the last entry is committed, because it can then never be replaced.
    fn is_continued_by(&self, id: &LogId) -> bool {
        // Index 0 after other entries means that the group was bootstrapped again; see `OnlyVoter`.
        let Some(last) = self.last().filter(|_| id.index > 0) else { return id.index == 0 };
        last.index + 1 == id.index
            && (last.leader_id == id.leader_id || self.committed == Some(last) || self.purged == Some(last))
    }

    /// Restarts the log after `contained`, the snapshot's last entry, if the snapshot covers all entries before
    /// `index`. Returns whether it did.
    fn follow(&mut self, contained: Option<LogId>, index: u64) -> bool {
        let Some(contained) = contained.filter(|contained| index <= contained.index + 1) else { return false };
        self.truncate_after(Some(contained));
        self.purge(contained);
        true
    }

    /// Returns whether a record after a hole must be skipped, because entries before it may be missing. `contained`
    /// returns the last log ID of the group's snapshot.
    pub(super) fn is_cut_off_from(&mut self, body: &Body<'_>, contained: impl FnOnce() -> Option<LogId>) -> bool {
        if !self.doubt.entries {
            return false;
        }
        let purged = self.purged.map(|id| id.index);
        let is_whole = match body {
            Body::Entry(id, _) if Some(id.index) <= purged => return true,
            Body::Entry(id, _) => self.is_continued_by(id) || self.follow(contained(), id.index),
            // Logs that have the same entry also have the same earlier entries.
            Body::TruncateAfter(last) => *last == self.last() || last.map(|id| id.index) <= purged,
            Body::Reset => true,
            Body::Committed(_) => false,
            _ => return false,
        };
        self.was_reset &= is_whole;
        self.doubt.entries = !is_whole;
        !is_whole
    }
}

/// Reads a whole segment. Unreadable pages are filled with zeros, which are not valid records. Also returns the end
/// offset of the last unreadable page.
pub(super) fn read(files: &dyn LogFiles, path: &Path) -> io::Result<(Vec<u8>, u64)> {
    let file = files.open(path)?;
    let length = usize::try_from(std::fs::metadata(path)?.len()).map_err(io::Error::other)?;
    let mut bytes = vec![0; length];
    let (mut at, mut step, mut unreadable) = (0, READ_BYTES, 0);
    while at < length {
        let end = (at + step - at % step).min(length);
        match read_part(&*file, &mut bytes[at..end], at) {
            Ok(0) => {
                bytes.truncate(at);
                break;
            }
            Ok(count) => at += count,
            Err(error) if !is_damage(&error) => return Err(error),
            Err(_) if step > PAGE_BYTES => {
                step = PAGE_BYTES;
                continue;
            }
            Err(_) => {
                bytes[at..end].fill(0);
                (at, unreadable) = (end, end as u64);
            }
        }
        if at.is_multiple_of(READ_BYTES) {
            step = READ_BYTES;
        }
    }
    Ok((bytes, unreadable))
}

fn read_part(file: &dyn LogFile, part: &mut [u8], at: usize) -> io::Result<usize> {
    loop {
        match file.read_at(part, at as u64) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}

/// Keeps an unneeded corrupt segment for diagnosis. Deletes the oldest such files beyond `LOG_DAMAGED_KEPT`.
pub(super) fn quarantine_segment(shared: &Shared, number: u64) -> io::Result<()> {
    let mut kept = segment::list_damaged(&shared.dir)?;
    while kept.len() >= LOG_DAMAGED_KEPT {
        ignore_not_found(shared.files.remove(&kept.remove(0)))?;
    }
    let name = segment::damaged_path(&shared.dir, number);
    if ignore_not_found(shared.files.rename(&segment::path(&shared.dir, number), &name))?.is_some() {
        tracing::warn!(file = %name.display(), "no group needs this damaged raft log segment any more; it was set aside at this path");
    }
    Ok(())
}

pub(super) fn report(shared: &Shared, holes: &[LogError]) {
    let Some(first) = holes.first() else { return };
    let (mut entries, mut votes) = (Vec::new(), Vec::new());
    for (id, group) in &*shared.groups.read() {
        let doubt = group.inner.lock().doubt;
        entries.extend(doubt.entries.then_some(*id));
        votes.extend((doubt.votes > 0).then_some(*id));
    }
    let holes = holes.len();
    if entries.is_empty() && votes.is_empty() {
        tracing::warn!(damage = %first, holes, "part of the raft log cannot be read; no group has lost data");
        return;
    }
    entries.cold_sort();
    votes.cold_sort();
    tracing::error!(
        damage = %first,
        holes,
        may_lack_entries = ?entries,
        may_lack_votes = ?votes,
        "part of the raft log cannot be read: the listed groups will recover the missing data from other nodes, and \
         their votes are restricted until then; other groups are unaffected"
    );
}

pub(super) fn report_kept(shared: &Shared) {
    let mut groups: Vec<_> =
        shared.groups.read().values().filter(|group| group.is_in_doubt()).map(|group| group.id).collect();
    groups.cold_sort();
    tracing::warn!(
        ?groups,
        "the raft log keeps a damaged segment, and all later ones, until the listed groups have recovered or the \
         loss is accepted with CLUSTER FAILOVER TAKEOVER"
    );
}

impl GroupState {
    fn is_in_doubt(&self) -> bool {
        let inner = self.inner.lock();
        inner.doubt.is_any() || (self.is_untrusted.load(Acquire) && inner.last().is_some())
    }
}

impl Shared {
    pub(super) fn has_unrecovered_groups(&self) -> bool {
        self.groups.read().values().any(|group| group.is_in_doubt())
    }
}

impl SharedLog {
    /// Returns the groups that may have lost data in a hole, and whose loss is not settled or accepted yet.
    pub fn damaged(&self) -> Vec<ShardId> {
        let groups = self.shared.groups.read();
        let mut damaged: Vec<_> =
            groups.iter().filter(|(_, group)| group.inner.lock().doubt.is_any()).map(|(id, _)| ShardId(*id)).collect();
        damaged.cold_sort();
        damaged
    }
}

impl GroupView {
    /// Returns whether corruption may have destroyed entries of the group.
    pub fn may_lack_entries(&self) -> bool {
        self.group().inner.lock().doubt.entries
    }

    /// Returns whether corruption may have destroyed votes of the group. If so, the group must not be opened.
    pub fn may_lack_votes(&self) -> bool {
        self.group().inner.lock().doubt.votes > 0
    }

    /// Marks the group as damaged because it existed on this node before, but is missing from the log.
    pub(crate) fn miss(&self) {
        let mut inner = self.group().inner.lock();
        if !inner.doubt.is_any() {
            inner.note_hole(1);
        }
    }
}

impl GroupLog {
    pub fn damage(&self) -> LogError {
        LogError::Damaged { dir: self.log().shared.dir.clone(), group: self.shard().0 }
    }

    /// Durably ends the log at its last readable entry. The group is untrusted until it catches up with a leader.
    pub async fn settle(&self) -> io::Result<()> {
        self.write_synced(|group, inner, bytes| {
            inner.doubt.entries = false;
            // The next recovery resumes the group's log at this record.
            record::put_truncate_after(bytes, group.id, inner.last().as_ref());
            group.is_untrusted.store(true, Release);
            record::put_untrusted(bytes, group.id, true);
        })
        .await?;
        self.log().shared.order(|orders| orders.collect = true);
        Ok(())
    }

    /// Accepts the loss of whatever the corruption destroyed. Use only if no other node has the group, because this
    /// voter could otherwise contradict its own acknowledgements.
    ///
    /// In a cluster, `voter` identifies the only voter. If no entries are left, the group is bootstrapped again with
    /// that voter, because raft does so only for a node that has never voted.
    pub async fn accept_loss(&self, voter: Option<OnlyVoter>) -> io::Result<()> {
        self.queue_synced(|group, inner, queue| {
            let votes = std::mem::take(&mut inner.doubt.votes);
            inner.doubt.entries = false;
            // Settle the entries before the vote and the trust: a crash may keep a record and lose the ones after it.
            match (inner.last(), &voter) {
                (None, Some(voter)) => {
                    inner.push(voter.founding_entry()).expect("an empty log may begin anywhere");
                    queue_entries(group, inner, queue);
                }
                (last, _) => record::put_truncate_after(&mut queue.bytes, group.id, last.as_ref()),
            }
            // Terms that may have been in the hole must not be reused: on-disk engines and snapshots may contain the
            // effects of their entries.
            let known = inner.vote.map(|vote| vote.leader_id).max(inner.last().map(|id| id.leader_id));
            let LeaderId { term, node_id } = known.unwrap_or(LeaderId { term: 0, node_id: 0 });
            let next = term.saturating_add(votes).max(voter.map_or(0, |voter| voter.later_term));
            if next > term {
                let vote = Vote { leader_id: LeaderId { term: next, node_id }, committed: false };
                inner.vote = Some(vote);
                record::put_vote(&mut queue.bytes, group.id, &vote);
            }
            group.is_untrusted.store(false, Release);
            record::put_untrusted(&mut queue.bytes, group.id, false);
        })
        .await?;
        self.log().shared.order(|orders| orders.collect = true);
        Ok(())
    }
}

#[derive(Clone, Debug)]
pub struct OnlyVoter {
    pub node: NodeId,
    pub bus_address: String,
    /// A term higher than any that the group has had.
    pub later_term: u64,
}

impl OnlyVoter {
    fn founding_entry(&self) -> Entry {
        let nodes = [(self.node.0, PeerNode { bus_address: self.bus_address.clone() })].into_map();
        let membership = Membership::new(vec![[self.node.0].into()], nodes).expect("a voter with its address");
        let log_id = LogId { leader_id: LeaderId { term: 0, node_id: self.node.0 }, index: 0 };
        Entry { log_id, payload: EntryPayload::Membership(membership) }
    }
}

/// Returns the last log ID of a group's snapshot, or `None` if the group has no valid snapshot.
pub(crate) type Snapshots = Arc<dyn Fn(ShardId) -> Option<LogId> + Send + Sync>;
