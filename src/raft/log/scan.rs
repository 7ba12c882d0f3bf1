//! Rebuilds the groups' in-memory state from the records of the segments.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::super::types::LogId;
use super::LogError;
use super::damage::{PossibleLoss, Snapshots};
use super::group::GroupState;
use super::record::{self, BadRecord, Body, BootId, Framer, NODE_GROUP, Position};
use super::segment::{HEADER_BYTES, Header};
use super::writer::LastEntries;
use crate::types::ShardId;

pub(super) const UNKNOWN_BOOT: BootId = [0; 16];

pub(super) struct Scan {
    pub(super) groups: HashMap<u32, Arc<GroupState>>,
    cache_bytes: u64,
    snapshots: Contained,
    pub(super) machine_went_down: bool,
    /// The boot in which the latest records were written.
    pub(super) boot: BootId,
    /// Everything before this position is known to have been on disk.
    pub(super) synced: Position,
    /// The end of the previous segment.
    before: Position,
    /// The previous segment is shorter than its synced length.
    pub(super) is_previous_truncated: bool,
    /// The end offset of the last unreadable page in the current segment.
    pub(super) unreadable: u64,
    /// Each group's highest entry index in the current segment.
    pub(super) tops: LastEntries,
    /// The value of the latest `early` record.
    pub(super) is_early: Option<bool>,
    /// The latest record says that everything before it is synced. In a log without `early` records, this marks a clean
    /// shutdown.
    pub(super) is_closed: bool,
    /// The unreadable parts, in order; see `damage`.
    pub(super) holes: Vec<LogError>,
    /// What the holes so far may have destroyed of a group whose first record is still to come.
    unseen_group_loss: PossibleLoss,
    /// Some group may have lost data. Set by `finish`.
    pub(super) has_losses: bool,
}

/// A cache of the last log ID of each group's snapshot.
struct Contained {
    ask: Snapshots,
    known: HashMap<u32, Option<LogId>>,
}

impl Contained {
    fn of(&mut self, group: u32) -> Option<LogId> {
        *self.known.entry(group).or_insert_with(|| (self.ask)(ShardId(group)))
    }
}

impl Scan {
    pub(super) fn new(cache_bytes: u64, snapshots: Snapshots) -> Self {
        Self {
            groups: HashMap::new(),
            cache_bytes,
            snapshots: Contained { ask: snapshots, known: HashMap::new() },
            machine_went_down: false,
            boot: UNKNOWN_BOOT,
            synced: Position { segment: 0, offset: 0 },
            before: Position { segment: 0, offset: 0 },
            is_previous_truncated: false,
            unreadable: 0,
            tops: LastEntries::default(),
            is_early: None,
            is_closed: false,
            holes: Vec::new(),
            unseen_group_loss: PossibleLoss::default(),
            has_losses: false,
        }
    }

    /// Records a hole that is large enough for `votes` vote records.
    pub(super) fn note_hole(&mut self, error: LogError, votes: u64) {
        for group in self.groups.values() {
            group.inner.lock().note_hole(votes);
            // The hole may have contained an `untrusted` record.
            group.is_untrusted.store(true, Relaxed);
        }
        self.unseen_group_loss.note(votes);
        // The hole may have contained an `early` record.
        self.is_early = self.is_early.map(|_| true);
        self.is_closed = false;
        self.holes.push(error);
    }

    /// Reads a segment, and returns the offset at which its records end. `is_last` is true for the log's last segment.
    pub(super) fn segment(
        &mut self,
        path: &Path,
        header: &Header,
        bytes: &[u8],
        is_last: bool,
        boot_now: &BootId,
    ) -> u64 {
        let framer = Framer::new(header);
        let mut holes = self.holes.len();
        let mut at = HEADER_BYTES.min(bytes.len());
        self.is_previous_truncated = false;
        while at < bytes.len() {
            let position = Position { segment: header.segment, offset: at as u64 };
            let reason = match framer.read(&bytes[at..]) {
                Ok((group, body, length)) => {
                    if self.note_cut(path, &body, position) {
                        holes += 1;
                    }
                    match self.record(group, &body, position) {
                        Ok(()) => {
                            at += length;
                            continue;
                        }
                        Err(reason) => reason,
                    }
                }
                Err(bad) if is_last && self.is_torn_end(&framer, bytes, position, bad, boot_now) => break,
                Err(bad) => bad.reason().to_owned(),
            };
            let (next, votes) = framer.resume(bytes, at);
            let error = LogError::Corrupt { segment: path.to_owned(), offset: position.offset, reason };
            self.note_hole(error, votes);
            at = next;
        }
        let end = Position { segment: header.segment, offset: at as u64 };
        if end.segment == self.synced.segment && end < self.synced {
            let reason = "the segment is shorter than its synced length".to_owned();
            let error = LogError::Corrupt { segment: path.to_owned(), offset: end.offset, reason };
            self.note_hole(error, record::votes_in(self.synced.offset - end.offset));
        }
        self.before = end;
        if self.holes.len() == holes && at > HEADER_BYTES {
            // The segment's head is intact and lists every group, so no unseen group can have lost anything.
            self.unseen_group_loss = PossibleLoss::default();
        }
        at as u64
    }

    /// Records a hole, and returns true, if a `synced` record shows that the previous segment's end is missing.
    fn note_cut(&mut self, path: &Path, body: &Body<'_>, at: Position) -> bool {
        let Body::Synced(upto) = body else { return false };
        let is_cut = !self.is_previous_truncated && upto.segment == self.before.segment && *upto > self.before;
        if is_cut {
            let reason = "the end of the previous segment is missing".to_owned();
            let error = LogError::Corrupt { segment: path.to_owned(), offset: at.offset, reason };
            self.note_hole(error, record::votes_in(upto.offset - self.before.offset));
            self.is_previous_truncated = true;
        }
        is_cut
    }

    /// Returns whether an invalid record in the last segment is a torn tail rather than corruption. A segment's first
    /// record is never torn, because it is synced before the rename. Nor is a record that starts before the end of an
    /// unreadable page.
    fn is_torn_end(&self, framer: &Framer, bytes: &[u8], at: Position, bad: BadRecord, boot_now: &BootId) -> bool {
        let was_there = at < self.synced || at.offset <= HEADER_BYTES as u64 || at.offset < self.unreadable;
        if was_there || matches!(bad, BadRecord::Body(_)) {
            return false;
        }
        let system_crashed = self.machine_went_down || (*boot_now != UNKNOWN_BOOT && self.boot != *boot_now);
        let mut from = at.offset as usize + 1;
        while let Some(found) = framer.find(bytes, from) {
            if !system_crashed {
                return false;
            }
            let Ok((_, body, length)) = framer.read(&bytes[found..]) else { return false };
            if let Body::Synced(upto) = body
                && upto > at
            {
                return false;
            }
            from = found + length;
        }
        true
    }

    fn record(&mut self, group: u32, body: &Body<'_>, at: Position) -> Result<(), String> {
        self.is_closed = matches!(body, Body::Synced(upto) if *upto == at);
        if group == NODE_GROUP {
            match body {
                Body::Opened(boot) => self.boot = *boot,
                Body::Synced(upto) => self.synced = self.synced.max(*upto),
                Body::Early(is_early) => self.is_early = Some(*is_early),
                Body::Padding => {}
                _ => return Err("a group record has no group ID".to_owned()),
            }
            return Ok(());
        }
        let Self { groups, cache_bytes, unseen_group_loss, snapshots, tops, .. } = self;
        let state = groups.entry(group).or_insert_with(|| {
            let new = GroupState::new(group, *cache_bytes);
            new.inner.lock().doubt = *unseen_group_loss;
            new.is_untrusted.store(unseen_group_loss.is_any(), Relaxed);
            Arc::new(new)
        });
        let mut inner = state.inner.lock();
        if inner.is_cut_off_from(body, || snapshots.of(group)) {
            return Ok(());
        }
        match body {
            Body::Entry(id, entry) => {
                let entry = entry.to_entry(*id).map_err(|error| error.to_string())?;
                if id.index == u64::MAX {
                    return Err("an entry with an impossible index".to_owned());
                }
                inner.recover(entry, at).map_err(|error| error.to_string())?;
                tops.note(group, &inner, id.index);
            }
            // Keep the highest vote, whatever the order of the records.
            Body::Vote(vote) => {
                if inner.vote.is_none_or(|before| before <= *vote) {
                    inner.vote = Some(*vote);
                }
                inner.doubt.votes = 0;
            }
            Body::Reset => inner.begin_anew(),
            Body::Untrusted(is_untrusted) => {
                state.is_untrusted.store(*is_untrusted, Relaxed);
                if *is_untrusted {
                    inner.forget_commit_index();
                }
            }
            Body::Committed(id) => inner.committed = Some(*id),
            Body::TruncateAfter(last) if last.is_some_and(|id| id.index == u64::MAX) => {
                return Err("a truncation at an impossible index".to_owned());
            }
            Body::TruncateAfter(last) => drop(inner.truncate_after(*last)),
            Body::Purge(id) if id.index == u64::MAX => return Err("a purge at an impossible index".to_owned()),
            Body::Purge(id) => inner.purge(*id),
            Body::Opened(_) | Body::Synced(_) | Body::Early(_) | Body::Padding => {
                return Err("a node-level record has a group ID".to_owned());
            }
        }
        Ok(())
    }

    /// Runs the checks that need the whole log, and sets `has_losses`.
    pub(super) fn finish(&mut self) {
        let Self { groups, snapshots, has_losses, unseen_group_loss, .. } = self;
        *has_losses = unseen_group_loss.votes > 0;
        for group in groups.values() {
            let mut inner = group.inner.lock();
            // The oldest segments are missing, and the snapshot does not cover their entries.
            if inner.first_after_gap().is_some_and(|first| snapshots.of(group.id).is_none_or(|id| id.index + 1 < first))
            {
                let purged = inner.purged;
                inner.truncate_after(purged);
                inner.doubt.entries = true;
            }
            // The commit index is past the end of the log, so committed entries are missing: they were only in memory,
            // or in an oldest segment that was deleted.
            if inner.committed > inner.last() || inner.committed.map(|id| id.index) > inner.last().map(|id| id.index) {
                inner.doubt.entries = true;
            }
            if !inner.doubt.is_any() {
                continue;
            }
            inner.forget_commit_index();
            group.is_untrusted.store(true, Relaxed);
            let had_nothing = inner.last().is_none() && (inner.was_reset || !inner.doubt.entries);
            if had_nothing && inner.doubt.votes > 0 {
                // The group had no entries, and its vote may be lost. Treat it like a group that this node never had.
                inner.vote = None;
                inner.doubt = PossibleLoss::default();
            } else {
                *has_losses = true;
            }
        }
    }
}

/// Scans arbitrary bytes as the last segment of a log, for tests and fuzzing. Returns the end of its valid records, or
/// the offset and reason of the first corruption.
pub fn check_segment(bytes: &[u8]) -> Result<u64, (u64, String)> {
    let header = Header::decode(bytes).map_err(|reason| (0, reason.to_owned()))?;
    let mut scan = Scan::new(1 << 16, Arc::new(|_| None));
    let end = scan.segment(Path::new(""), &header, bytes, true, &UNKNOWN_BOOT);
    match scan.holes.into_iter().next() {
        Some(LogError::Corrupt { offset, reason, .. }) => Err((offset, reason)),
        _ => Ok(end),
    }
}

/// Decodes arbitrary bytes as record bodies, each prefixed with a `u16` length, and returns how many were valid. Lets
/// tests and fuzzers bypass the checksums.
pub fn check_body(mut bytes: &[u8]) -> usize {
    let mut scan = Scan::new(1 << 16, Arc::new(|_| None));
    let mut sound = 0;
    let mut offset = 0;
    while let Some((length, rest)) = bytes.split_at_checked(2) {
        let length = usize::from(u16::from_le_bytes([length[0], length[1]])).min(rest.len());
        let (body, rest) = rest.split_at(length);
        bytes = rest;
        offset += 2 + length as u64;
        if let Ok((group, body)) = record::decode_body(body) {
            let at = Position { segment: 1, offset };
            sound += usize::from(scan.record(group, &body, at).is_ok());
        }
    }
    sound
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::raft::types::{Entry, EntryPayload, LeaderId, LogId, Payload, Vote};

    /// An operating system crash may lose unsynced pages and keep later ones. So after a reboot, an invalid record is a
    /// torn tail if it is after the last known sync. Within one boot, an invalid record followed by a valid one is
    /// corruption.
    #[test]
    fn what_counts_as_a_torn_end_depends_on_the_boot_and_on_syncs() {
        let header = Header::new(5, 1);
        let mut bytes = header.encode().to_vec();
        record::put_opened(&mut bytes, &[1; 16]);
        let mut starts = Vec::new();
        for index in 0..6 {
            if index == 4 {
                let upto = Position { segment: 1, offset: starts[3] as u64 };
                record::put_synced(&mut bytes, upto);
            }
            starts.push(bytes.len());
            let log_id = LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
            let payload = EntryPayload::Normal(Payload(Bytes::from_static(b"payload")));
            record::put_entry(&mut bytes, 1, &Entry { log_id, payload });
        }
        Framer::new(&header).seal(&mut bytes[HEADER_BYTES..]);
        for (index, start) in starts.iter().enumerate() {
            let mut damaged = bytes.clone();
            damaged[start + 30] ^= 1;
            let scan = |boot, is_last| {
                let mut scan = Scan::new(1 << 16, Arc::new(|_| None));
                let end = scan.segment(Path::new(""), &header, &damaged, is_last, &[boot; 16]);
                match scan.holes.first() {
                    Some(LogError::Corrupt { offset, reason, .. }) => Err((*offset, reason.clone())),
                    _ => Ok(end),
                }
            };
            let torn = Ok(*start as u64);
            let corrupt = Err((*start as u64, "the checksum does not match".to_owned()));
            // Entries 0 to 2 were known to be synced when the boot ended.
            assert_eq!(
                scan(2, true),
                if index < 3 { corrupt.clone() } else { torn.clone() },
                "entry {index}, other boot"
            );
            assert_eq!(scan(1, true), if index < 5 { corrupt.clone() } else { torn }, "entry {index}, same boot");
            assert_eq!(scan(2, false), corrupt, "an earlier segment has no torn tail");
        }
    }

    /// Recovery keeps the highest vote, even if the head of a later segment has an older one.
    #[test]
    fn a_vote_is_never_taken_back() {
        let vote = |term, committed| Vote { leader_id: LeaderId { term, node_id: 1 }, committed };
        let mut scan = Scan::new(1 << 16, Arc::new(|_| None));
        for (segment, votes) in [(1, vec![vote(22, true), vote(23, false)]), (2, vec![vote(22, true)])] {
            let header = Header::new(5, segment);
            let mut bytes = header.encode().to_vec();
            for vote in &votes {
                record::put_vote(&mut bytes, 1, vote);
            }
            Framer::new(&header).seal(&mut bytes[HEADER_BYTES..]);
            scan.segment(Path::new(""), &header, &bytes, segment == 2, &UNKNOWN_BOOT);
            assert!(scan.holes.is_empty());
        }
        assert_eq!(scan.groups[&1].inner.lock().vote, Some(vote(23, false)));
    }

    #[test]
    fn arbitrary_bytes_never_panic() {
        let mut rng = crate::types::rng::Rng::new(1);
        for _ in 0..2000 {
            let length = rng.below(200) as usize;
            // Small values make more of the bodies decode.
            let bytes: Vec<u8> =
                (0..length).map(|_| (rng.below(256) & rng.below(256) & rng.below(256)) as u8).collect();
            check_body(&bytes);
            assert!(check_segment(&bytes).is_err());
        }
    }
}
