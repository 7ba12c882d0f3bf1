//! Models the archiving of one shard's log, with two replicas, full backups and one periodic mark.
//!
//! The rules of the archiver, the jobs and retention are restated here, since their code needs storage. A segment has
//! one entry.
//! Disks never fill up in this model, so the leader must not purge an entry that is not archived.

use super::{Explored, Mistake, Violation, explore};

const ENTRIES: usize = 3;
/// In this model, retention keeps this many full backups, whatever their age.
const FULLS_KEPT: usize = 2;

/// The events that may still happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    pub(super) power_losses: u8,
    pub(super) elections: u8,
    pub(super) upgrades: u8,
    pub(super) fulls: u8,
}

impl Budget {
    pub(super) const CALM: Self = Self { power_losses: 0, elections: 0, upgrades: 0, fulls: 0 };
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Entry {
    term: u8,
    level: u8,
}

/// A mark, or an image: a log ID and the state there.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Point {
    index: u8,
    term: u8,
    state: u16,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Full {
    image: Point,
    mark: Option<Point>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct World {
    budget: Budget,
    term: u8,
    level: u8,
    /// Indexed from 1.
    log: [Entry; ENTRIES + 1],
    applied: u8,
    /// The entries that are on the disks of a majority.
    synced: u8,
    leader: u8,
    /// For each replica, the last entry that it has purged. `heard` is the last that it knows to be archived.
    purged: [u8; 2],
    heard: [u8; 2],
    /// The last archived entry, once the chain has an image.
    end: Option<u8>,
    segments: [Option<Entry>; ENTRIES + 1],
    images: [bool; ENTRIES + 1],
    job: Option<Full>,
    /// Newest first.
    manifests: [Option<Full>; FULLS_KEPT + 1],
    mark: Option<Point>,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Apply,
    Sync,
    PowerLoss,
    Upgrade,
    Elect,
    Hear(usize),
    Purge(usize),
    Segment,
    Mark,
    BeginFull,
    Image,
    MarkFull,
    Manifest,
    DeleteManifest,
    Sweep,
}

const EVENTS: [Event; 15] = [
    Event::Apply,
    Event::Sync,
    Event::PowerLoss,
    Event::Upgrade,
    Event::Elect,
    Event::Hear(1),
    Event::Purge(1),
    Event::Segment,
    Event::Mark,
    Event::BeginFull,
    Event::Image,
    Event::MarkFull,
    Event::Manifest,
    Event::DeleteManifest,
    Event::Sweep,
];

/// The effect of a command depends on the entry, and on the feature level that the handler uses.
fn execute(state: u16, entry: Entry, level: u8) -> u16 {
    state * 16 + u16::from(1 + entry.term * 2 + level)
}

fn spend(left: &mut u8) -> Option<()> {
    *left = left.checked_sub(1)?;
    Some(())
}

impl World {
    pub(super) fn is_complete(&self) -> bool {
        let is_last = |mark: Point| usize::from(mark.index) == ENTRIES && self.base_of(mark).is_some();
        self.budget == Budget::CALM && self.job.is_none() && self.mark.is_some_and(is_last)
    }

    fn now(&self) -> Point {
        let applied = &self.log[1..=usize::from(self.applied)];
        let state = applied.iter().fold(0, |state, entry| execute(state, *entry, entry.level));
        Point { index: self.applied, term: self.log[usize::from(self.applied)].term, state }
    }

    /// Compares terms too: a power loss may have lost a mark's entry, and another entry may have its index.
    fn reaches(&self, full: Full, mark: Point) -> bool {
        let is_in_segment = self.segments[usize::from(mark.index)].is_some_and(|entry| entry.term == mark.term);
        (mark.index, mark.term) == (full.image.index, full.image.term)
            || (mark.index > full.image.index && is_in_segment)
    }

    /// Returns the full backup from which a mark is restored, if the mark is listed.
    fn base_of(&self, mark: Point) -> Option<Full> {
        let mut fulls = self.manifests.into_iter().flatten();
        fulls.find(|full| full.mark.is_some_and(|own| own.index <= mark.index)).filter(|full| self.reaches(*full, mark))
    }

    fn restore(&self, full: Full, mark: Point, mistake: Option<Mistake>) -> Result<(), Violation> {
        let mut state = self.images[usize::from(full.image.index)].then_some(full.image.state);
        for index in full.image.index + 1..=mark.index {
            state = state.zip(self.segments[usize::from(index)]).map(|(state, entry)| {
                let level = if mistake == Some(Mistake::HandlerChangedWithoutLevel) { self.level } else { entry.level };
                execute(state, entry, level)
            });
        }
        if state.ok_or(Violation::IncompleteBackup)? == mark.state { Ok(()) } else { Err(Violation::StateNeverExisted) }
    }

    fn check(&self, mistake: Option<Mistake>) -> Result<(), Violation> {
        let is_lost = |index: usize| {
            self.segments[index].is_some_and(|entry| index > usize::from(self.applied) || entry != self.log[index])
        };
        if (1..=ENTRIES).any(is_lost) {
            return Err(Violation::ArchivedEntryLost);
        }
        if self.end.is_some_and(|end| self.purged[usize::from(self.leader)] > end) {
            return Err(Violation::Gap);
        }
        for full in self.manifests.into_iter().flatten() {
            self.restore(full, full.mark.expect("a manifest has a mark"), mistake)?;
        }
        let listed = self.mark.and_then(|mark| Some((self.base_of(mark)?, mark)));
        listed.map_or(Ok(()), |(full, mark)| self.restore(full, mark, mistake))
    }

    fn after(mut self, event: Event, mistake: Option<Mistake>) -> Option<Self> {
        match event {
            Event::Apply if usize::from(self.applied) < ENTRIES => {
                self.applied += 1;
                self.log[usize::from(self.applied)] = Entry { term: self.term, level: self.level };
                if self.budget.power_losses == 0 {
                    self.synced = self.applied;
                }
            }
            Event::Sync => self.synced = self.applied,
            Event::PowerLoss => {
                spend(&mut self.budget.power_losses)?;
                self.log[usize::from(self.synced) + 1..].fill(Entry::default());
                (self.applied, self.term) = (self.synced, self.term + 1);
            }
            Event::Upgrade => self.level += spend(&mut self.budget.upgrades).map(|()| 1)?,
            Event::Elect => {
                spend(&mut self.budget.elections)?;
                (self.leader, self.term) = (1 - self.leader, self.term + 1);
            }
            // Purges matter only where another replica can take over.
            Event::Hear(replica) if self.budget.elections > 0 => self.heard[replica] = self.end?,
            Event::Purge(replica) if self.budget.elections > 0 => {
                let is_careless = mistake == Some(Mistake::FollowerPurgesEarly) && replica != usize::from(self.leader);
                self.purged[replica] = if is_careless { self.applied } else { self.heard[replica] };
            }
            Event::Segment => {
                let next = self.end? + 1;
                let most = if mistake == Some(Mistake::UploadBeforeSync) { self.applied } else { self.synced };
                self.end = Some((next <= most).then_some(next)?);
                self.segments[usize::from(next)] = Some(self.log[usize::from(next)]);
            }
            Event::Mark if self.mark.is_none() => self.mark = Some(self.now()),
            _ => return self.after_job(event, mistake),
        }
        Some(self)
    }

    fn after_job(mut self, event: Event, mistake: Option<Mistake>) -> Option<Self> {
        match (event, self.job) {
            (Event::BeginFull, None) if self.synced == self.applied => {
                spend(&mut self.budget.fulls)?;
                self.job = Some(Full { image: self.now(), mark: None });
            }
            (Event::Image, Some(job)) => {
                self.images[usize::from(job.image.index)] = true;
                self.end.get_or_insert(job.image.index);
            }
            (Event::MarkFull, Some(job)) if self.images[usize::from(job.image.index)] => {
                self.job = Some(Full { mark: Some(self.now()), ..job });
            }
            (Event::Manifest, Some(job @ Full { mark: Some(mark), .. }))
                if self.reaches(job, mark) || mistake == Some(Mistake::ManifestFirst) =>
            {
                self.manifests.rotate_right(1);
                self.manifests[0] = self.job.take();
            }
            (Event::DeleteManifest, _) => self.manifests[FULLS_KEPT] = None,
            (Event::Sweep, _) => {
                let needed = || self.manifests.into_iter().flatten().chain(self.job);
                let base = |full: Full| match full.mark {
                    Some(mark) if mistake == Some(Mistake::RetentionRemovesNeededSegment) && self.job.is_none() => mark,
                    _ => full.image,
                };
                let oldest = needed().map(|full| base(full).index).min()?;
                let images: [bool; ENTRIES + 1] = std::array::from_fn(|at| {
                    self.images[at] && needed().any(|full| at == usize::from(full.image.index))
                });
                self.images = images;
                self.segments[..=usize::from(oldest)].fill(None);
            }
            _ => return None,
        }
        Some(self)
    }
}

pub(super) fn search(budget: Budget, mistake: Option<Mistake>) -> Explored<World> {
    let start = World { budget, ..World::default() };
    explore(start, &EVENTS, |world, event| world.after(event, mistake), |world| world.check(mistake))
}
