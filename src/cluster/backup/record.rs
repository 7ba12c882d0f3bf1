//! The replicated state of backups: the metadata value `backup/record`, and its pure transitions.

use crate::backup::{ArchiveId, ChainId};
use crate::clock::SKEW_MAX_MS;
use crate::codec::{Decode, Encode};
use crate::types::UnixMs;

pub(super) const NAME: &str = "backup/record";
/// A chain that has lasted this long and has a full backup restarts the count in `Record::breaks` when it breaks.
const LASTING_MS: i64 = 3_600_000;

/// The state of backups that survives restarts and changes of the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Record {
    /// The ID in the archive's `id` object. It stays the same when the URL changes.
    pub archive: ArchiveId,
    pub(crate) url: String,
    /// When this archive came into use. It increases whenever the record is reset, so it also identifies that reset.
    pub(crate) since: UnixMs,
    /// The archive's `id` object has been written.
    pub(crate) is_claimed: bool,
    /// The chain that is being written, and when it began.
    pub chain: Option<(ChainId, UnixMs)>,
    /// The last break, until a later chain has a full backup.
    pub(crate) gap: Option<Gap>,
    /// The newest restorable point of the chains that broke. `Backups::begin_chain` does not update it.
    pub(crate) restorable_before_gap: Option<UnixMs>,
    /// The number of chains that have broken in quick succession (see `LASTING_MS`). It delays the next full backup.
    pub(crate) breaks: u32,
    /// The ID of a full backup that an operator has requested and that has not started.
    pub(crate) requested: Option<UnixMs>,
    pub(crate) running: Option<FullJob>,
    /// The running backup may already have taken its mark, so it cannot serve a new request.
    pub(crate) is_sealed: bool,
    pub(crate) last_full: Option<FullDone>,
    /// The ID of the last full backup that failed, and why.
    pub(crate) last_failure: Option<(UnixMs, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct FullJob {
    pub(crate) chain: ChainId,
    /// The start time, which is also the backup's ID. IDs are strictly increasing.
    pub(crate) started: UnixMs,
}

/// A full backup whose manifest is in the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct FullDone {
    pub(crate) job: FullJob,
    /// The time of the backup's mark.
    pub(crate) mark: UnixMs,
    pub(crate) finished: UnixMs,
    /// The size of the backup's images.
    pub(crate) bytes: u64,
    /// The feature level that was in force.
    pub(crate) level: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Gap {
    pub(crate) chain: ChainId,
    /// When the break was noticed.
    pub(crate) at: UnixMs,
    pub(crate) reason: String,
}

impl Record {
    /// Creates the record of an archive that has yet to be claimed.
    pub(super) fn new(archive: ArchiveId, url: String, now: UnixMs) -> Self {
        Self {
            archive,
            url,
            since: now,
            is_claimed: false,
            chain: None,
            gap: None,
            restorable_before_gap: None,
            breaks: 0,
            requested: None,
            running: None,
            is_sealed: false,
            last_full: None,
            last_failure: None,
        }
    }

    pub(crate) fn chain_id(&self) -> Option<ChainId> {
        self.chain.map(|(id, _)| id)
    }

    /// Returns whether the current chain has a full backup, without which none of its marks can be restored.
    pub(crate) fn has_base(&self) -> bool {
        self.last_full.is_some_and(|full| Some(full.job.chain) == self.chain_id())
    }

    /// Returns the time of the last full backup or break if that is in the future, so the clock has been set back.
    /// Returns `None` while a new full backup is requested or running.
    pub(super) fn time_after(&self, now: UnixMs) -> Option<UnixMs> {
        let times = self.last_full.map(|full| full.mark.max(full.finished)).max(self.gap.as_ref().map(|gap| gap.at));
        times.filter(|time| time.0 - now.0 > SKEW_MAX_MS && self.requested.is_none() && self.running.is_none())
    }

    /// Resets the record for an archive that has none of the recorded backups.
    pub(super) fn start_over(&mut self, url: String, now: UnixMs) {
        let unfinished = self.requested.or(self.running.map(|job| job.started));
        let last_failure = unfinished.map(|id| (id, "the archive was replaced".to_owned()));
        *self = Self { last_failure, ..Self::new(self.archive, url, now.max(UnixMs(self.since.0 + 1))) };
    }

    /// Requests a full backup that includes all writes up to now, and returns its ID.
    pub(super) fn request(&mut self, now: UnixMs) -> UnixMs {
        match self.running {
            Some(job) if !self.is_sealed => job.started,
            _ => *self.requested.insert(self.requested.unwrap_or(self.next_id(now))),
        }
    }

    /// Starts a full backup unless one is running. If there is no current chain, begins one with the ID `fresh`.
    pub(super) fn begin(&mut self, fresh: ChainId, now: UnixMs) {
        if self.running.is_none() {
            let started = self.requested.take().unwrap_or(self.next_id(now));
            let (chain, _) = *self.chain.get_or_insert((fresh, now));
            (self.running, self.is_sealed) = (Some(FullJob { chain, started }), false);
        }
    }

    /// Ends the running backup, if `done` describes it. Without continuous archiving, its chain ends too.
    pub(super) fn finish(&mut self, done: FullDone, is_continuous: bool) {
        if self.running == Some(done.job) {
            (self.running, self.gap, self.last_full) = (None, None, Some(done));
            if !is_continuous {
                (self.chain, self.breaks) = (None, 0);
            }
        }
    }

    /// Ends the current chain without recording a gap, unless a full backup is running.
    pub(super) fn end_idle_chain(&mut self) {
        self.chain.take_if(|_| self.running.is_none());
    }

    /// Ends a chain, if it is the current one. A running backup fails with it.
    pub(super) fn break_chain(&mut self, chain: ChainId, reason: &str, restorable: Option<UnixMs>, now: UnixMs) {
        let Some((_, began)) = self.chain.take_if(|(id, _)| *id == chain) else { return };
        let has_lasted = now.0 - began.0 >= LASTING_MS && self.last_full.is_some_and(|full| full.job.chain == chain);
        self.breaks = if has_lasted { 1 } else { self.breaks.saturating_add(1) };
        self.restorable_before_gap = restorable.or(self.restorable_before_gap);
        self.gap = Some(Gap { chain, at: now, reason: reason.to_owned() });
        if let Some(job) = self.running.take() {
            self.last_failure = Some((job.started, reason.to_owned()));
        }
    }

    /// Returns an ID above all earlier ones, even if the clock has gone back.
    fn next_id(&self, now: UnixMs) -> UnixMs {
        let jobs = [self.running, self.last_full.map(|full| full.job)].into_iter().flatten();
        let earlier = jobs.map(|job| job.started).chain(self.last_failure.as_ref().map(|(id, _)| *id));
        earlier.map(|id| UnixMs(id.0 + 1)).fold(now, UnixMs::max)
    }
}
