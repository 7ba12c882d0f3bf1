//! Parts of the log that cannot be read, and what each group may have lost with them.
//!
//! A *hole* is a bad record that is not a torn tail, an unreadable page, or a missing segment. Whose
//! records it held nobody can tell: any group may lack entries, truncations and votes. What stands behind the hole
//! tells more.
//! - **Votes.** The next vote of a group is at least as great as any before it, and each segment begins with the votes of all
//!   groups. So only a hole in the last segment costs votes.
//! - **Entries.** Nothing is missing of a group whose next entry continues the last one before the hole
//!   ([`GroupInner::is_continued_by`]), or whose snapshot has everything up to it.
//!
//! A group for which nothing of the kind is found *may lack* something. Its log ends before the hole, and what follows there is
//! passed over. The caller that opens it decides what happens:
//!
//! | may lack | other voters | what happens |
//! |---|---|---|
//! | entries | there are some | [`GroupLog::settle`]: the group goes on untrusted (`votes`), until a leader has caught it up |
//! | votes | there are some | the group stays closed until the others have told their votes (`rebuild`), and goes on with the entries that it has |
//! | either | there are none | it stays closed at every start, until an operator accepts the loss: [`GroupLog::accept_loss`] |
//!
//! Nothing of this is written before it is decided. The files stay as they are, so that each start comes to the same result,
//! until every group has caught up and none needs them. Then a damaged one is kept under another name.
//!
//! Damage is told from the end of a log by what is known to have been on disk: the lock file says up to where (`recovery`), the
//! records say so, and a segment is synced with its head before it has its name. An end is only what lies behind all of that.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};

use super::super::types::{Entry, EntryPayload, LeaderId, LogId, Membership, PeerNode, Vote};
use super::file::{LogFile, LogFiles};
use super::group::{GroupInner, GroupState};
use super::record::{self, Body};
use super::spares::or_gone;
use super::storage::{GroupLog, queue_entries};
use super::{GroupView, LogError, Shared, SharedLog, segment};
use crate::limits::LOG_DAMAGED_KEPT;
use crate::ordered::{ColdSort, IntoTree};
use crate::types::{NodeId, ShardId, is_damage};

/// Bytes that are read at a time.
const READ_BYTES: usize = 1024 * 1024;
/// What a disk loses at least.
const PAGE_BYTES: usize = 4096;

/// What a group may lack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Doubt {
    /// Entries, or truncations, behind the last entry that there is.
    pub(super) entries: bool,
    /// Votes behind the last one that there is: so many at most.
    pub(super) votes: u64,
}

impl Doubt {
    pub(super) fn is_any(self) -> bool {
        self != Self::default()
    }

    /// There is a hole in which so many votes have room.
    pub(super) fn note(&mut self, votes: u64) {
        self.entries = true;
        self.votes = self.votes.saturating_add(votes);
    }
}

impl GroupInner {
    /// Whether an entry follows directly on the last one that there is, though part of the log between the two cannot be read.
    ///
    /// It does if one leader made both: a leader only ever appends, so every log that has the later one has the
    /// earlier one before it. It also does if the last one is committed: nothing takes its place any more.
    fn is_continued_by(&self, id: &LogId) -> bool {
        // A first entry behind others: the group was founded again, see `OnlyVoter`.
        let Some(last) = self.last().filter(|_| id.index > 0) else { return id.index == 0 };
        last.index + 1 == id.index
            && (last.leader_id == id.leader_id || self.committed == Some(last) || self.purged == Some(last))
    }

    /// Goes on behind a snapshot that has everything before entry `index`.
    fn follow(&mut self, contained: Option<LogId>, index: u64) -> bool {
        let Some(contained) = contained.filter(|contained| index <= contained.index + 1) else { return false };
        self.truncate_after(Some(contained));
        self.purge(contained);
        true
    }

    /// Whether a record behind a hole is to be passed over, since entries may be missing before it. `contained` returns the
    /// last entry that the group's snapshot has.
    pub(super) fn is_cut_off_from(&mut self, body: &Body<'_>, contained: impl FnOnce() -> Option<LogId>) -> bool {
        if !self.doubt.entries {
            return false;
        }
        let purged = self.purged.map(|id| id.index);
        let is_whole = match body {
            Body::Entry(id, _) if Some(id.index) <= purged => return true,
            Body::Entry(id, _) => self.is_continued_by(id) || self.follow(contained(), id.index),
            // Logs that agree in an entry agree in all before it.
            Body::TruncateAfter(last) => *last == self.last() || last.map(|id| id.index) <= purged,
            Body::Anew => true,
            Body::Committed(_) => false,
            _ => return false,
        };
        self.is_anew &= is_whole;
        self.doubt.entries = !is_whole;
        !is_whole
    }
}

/// Reads a whole segment. What the disk does not give back is zeros, which are no records; also returns where the last such part ends.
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

/// Gives a damaged segment that nothing needs any more another name, for later diagnosis, and deletes the
/// oldest of those.
pub(super) fn put_aside(shared: &Shared, number: u64) -> io::Result<()> {
    let mut kept = segment::list_damaged(&shared.dir)?;
    while kept.len() >= LOG_DAMAGED_KEPT {
        or_gone(shared.files.remove(&kept.remove(0)))?;
    }
    let name = segment::damaged_path(&shared.dir, number);
    if or_gone(shared.files.rename(&segment::path(&shared.dir, number), &name))?.is_some() {
        tracing::warn!(file = %name.display(), "no group needs this damaged raft log segment any more; it was set aside at this path");
    }
    Ok(())
}

/// Tells an operator what was found, and what is done about it.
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

/// Tells an operator that the log grows, whatever is purged.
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
    /// Whether the group may lack something that nobody has given it since.
    fn is_in_doubt(&self) -> bool {
        let inner = self.inner.lock();
        inner.doubt.is_any() || (self.is_untrusted.load(Acquire) && inner.last().is_some())
    }
}

impl Shared {
    /// Whether a group may lack something that nobody has given it since.
    pub(super) fn has_doubts(&self) -> bool {
        self.groups.read().values().any(|group| group.is_in_doubt())
    }
}

impl SharedLog {
    /// The groups that may lack something that nobody has settled.
    pub fn damaged(&self) -> Vec<ShardId> {
        let groups = self.shared.groups.read();
        let mut damaged: Vec<_> =
            groups.iter().filter(|(_, group)| group.inner.lock().doubt.is_any()).map(|(id, _)| ShardId(*id)).collect();
        damaged.cold_sort();
        damaged
    }
}

impl GroupView {
    /// Whether damage to the log may have taken entries of the group.
    pub fn may_lack_entries(&self) -> bool {
        self.group().inner.lock().doubt.entries
    }

    /// Whether damage to the log may have taken votes of the group. Then it must not be opened.
    pub fn may_lack_votes(&self) -> bool {
        self.group().inner.lock().doubt.votes > 0
    }

    /// The log knows nothing of a group that was here before: that is damage too.
    pub fn miss(&self) {
        let mut inner = self.group().inner.lock();
        if !inner.doubt.is_any() {
            inner.note_hole(1);
        }
    }
}

impl GroupLog {
    /// The error of a group that cannot go on because damage may have taken something of it.
    pub fn damage(&self) -> LogError {
        LogError::Damaged { dir: self.log().shared.dir.clone(), group: self.shard().0 }
    }

    /// Settles that the group's log ends where it does. The group is untrusted until a leader has given it everything.
    ///
    /// # Errors
    /// When the log has ended.
    pub async fn settle(&self) -> io::Result<()> {
        self.write_synced(|group, inner, bytes| {
            inner.doubt.entries = false;
            // Where the log is read again, this is where it goes on behind the hole.
            record::put_truncate_after(bytes, group.id, inner.last().as_ref());
            group.is_untrusted.store(true, Release);
            record::put_untrusted(bytes, group.id, true);
        })
        .await?;
        self.log().shared.order(|orders| orders.collect = true);
        Ok(())
    }

    /// Accepts that what the damage has taken is lost. Only for a group that no other node has: among others, this
    /// voter would no longer hold to what it has confirmed.
    ///
    /// In a cluster it is told who the only voter is, and founds the group again where nothing is left of its log: raft
    /// does so itself only where there was no vote.
    ///
    /// # Errors
    /// When the log has ended.
    pub async fn accept_loss(&self, voter: Option<OnlyVoter>) -> io::Result<()> {
        self.queue_synced(|group, inner, queue| {
            let votes = std::mem::take(&mut inner.doubt.votes);
            inner.doubt.entries = false;
            // First of all: each of these records counts even if the next one is lost.
            match (inner.last(), &voter) {
                (None, Some(voter)) => {
                    inner.push(voter.founding_entry()).expect("an empty log may begin anywhere");
                    queue_entries(group, inner, queue);
                }
                (last, _) => record::put_truncate_after(&mut queue.bytes, group.id, last.as_ref()),
            }
            // Terms that were in the hole must not come again: rows and snapshots may hold entries of them.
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

/// Who is a group's only voter.
#[derive(Clone, Debug)]
pub struct OnlyVoter {
    /// The node.
    pub node: NodeId,
    /// Where its bus listens.
    pub bus_address: String,
    /// A term later than any that the group had.
    pub later_term: u64,
}

impl OnlyVoter {
    /// The first entry of a group that has this member, as raft would write it.
    fn founding_entry(&self) -> Entry {
        let nodes = [(self.node.0, PeerNode { bus_address: self.bus_address.clone() })].into_map();
        let membership = Membership::new(vec![[self.node.0].into()], nodes).expect("a voter with its address");
        let log_id = LogId { leader_id: LeaderId { term: 0, node_id: self.node.0 }, index: 0 };
        Entry { log_id, payload: EntryPayload::Membership(membership) }
    }
}

/// Returns the last entry that a group's snapshot contains, if the group has a sound one.
pub type Snapshots = Arc<dyn Fn(ShardId) -> Option<LogId> + Send + Sync>;
