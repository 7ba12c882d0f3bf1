//! Frees the space of the value log's dead records, by the [rules](super::value_log) of that module.
//!
//! The cleaner works in *rounds* of short steps, beside reads and writes. A round samples the files whose garbage may
//! have changed, copies the live records of the deadest files (`plan`), and flushes the tree to delete those files.

mod plan;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use rocksdb::ReadOptions;

use plan::{Candidate, Limits};

use super::directory::Whereabouts;
use super::flush::{self, Flush};
use super::value_log::{Appender, Files, ValueFile, ValueLog, logged_id};
use super::{FLUSH_TIMEOUT, LsmStore};
use crate::storage::rows::damage::VALUE_FILE;
use crate::storage::rows::idle::IDLE_MIN_BYTES;
use crate::storage::rows::store::{Cleaning, Fill};
use crate::storage::{StorageError, StorageResult};

/// A sample of a file has this many blocks, which gives its dead share to within a few percent.
const SAMPLED_BLOCKS: u64 = 64;
/// A round ends once its retired files reach the log's size divided by this.
const RETIRED_DIVISOR: u64 = 32;
/// A step waits this long for the flush, because a closing engine and the other shards' cleaners wait for the step.
const FLUSH_WAIT: Duration = Duration::from_secs(1);
/// After a copy has filled the disk or a quota, which the free space does not show, this many rounds make no other.
const FULL_PAUSE_ROUNDS: u64 = 10;
/// The least garbage that is cleaned in an idle engine, or when space is scarce.
const DEAD_MIN_BYTES: u64 = if cfg!(test) { IDLE_MIN_BYTES / 128 } else { IDLE_MIN_BYTES };

/// A copy in progress. Dropping it deletes its file.
struct Rewrite {
    old: Files,
    /// The sum of the old files' `Garbage::changes` at the start.
    changes: u64,
    next_id: u64,
    /// `None` until there is a live record.
    copy: Option<Appender>,
}

impl Drop for Rewrite {
    fn drop(&mut self) {
        self.copy.take().and_then(Appender::rewind);
    }
}

#[derive(Default)]
enum Phase {
    #[default]
    Resting,
    Sampling(Vec<Arc<ValueFile>>),
    Choosing,
    Copying(Box<Rewrite>),
    /// With the outcome of the round.
    Releasing(Cleaning),
    /// With that outcome, and the time that the flush has taken so far.
    Flushing(Flush, Cleaning, Duration),
}

#[derive(Default)]
struct State {
    phase: Phase,
    round: u64,
    /// The sum of all files' `Garbage::changes` at the start of the round.
    changes: u64,
    /// No record has died between the last two starts of a round.
    is_idle: bool,
    /// As at the start of the round, when the files to sample were chosen.
    scarcity: Scarcity,
    /// While a snapshot holds too many retired files, the highest number of a file that it may hold. A copy of such a
    /// file would only take more space.
    last_held: Option<u64>,
    held_bytes: u64,
    copies_from_round: u64,
}

/// The cleaning of even a little garbage, which a full disk starts. It lasts until the disk has plenty of room, or the
/// files from before are done.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Scarcity {
    /// The highest number of those files, or `None` if space is not scarce.
    last_file: Option<u64>,
    starts: u64,
}

#[derive(Default)]
pub(super) struct Cleaner {
    state: Mutex<State>,
    scarcity: Mutex<Scarcity>,
    /// A file is being cleaned, or would be if the disk had room for its copy.
    has_work: AtomicBool,
    /// The size of the files that have been replaced.
    cleaned_bytes: AtomicU64,
}

impl Cleaner {
    pub(super) fn note_fill(&self, fill: Fill, values: &ValueLog) {
        if fill == Fill::Roomy {
            self.scarcity.lock().last_file = None;
        } else if fill == Fill::Full && (values.has_changed() || values.usage().dead_bytes >= DEAD_MIN_BYTES) {
            let last_file = values.files().highest_number();
            let mut scarcity = self.scarcity.lock();
            *scarcity = Scarcity { last_file, starts: scarcity.starts + 1 };
        }
    }

    fn note_work(&self, has_work: bool, sampled_for: Scarcity) {
        self.has_work.store(has_work, Relaxed);
        let mut scarcity = self.scarcity.lock();
        if !has_work && *scarcity == sampled_for {
            scarcity.last_file = None;
        }
    }

    pub(super) fn has_work(&self) -> bool {
        self.has_work.load(Relaxed) || self.is_reclaiming()
    }

    pub(super) fn is_reclaiming(&self) -> bool {
        self.scarcity.lock().last_file.is_some()
    }

    pub(super) fn cleaned_bytes(&self) -> u64 {
        self.cleaned_bytes.load(Relaxed)
    }
}

fn changes_of(files: &Files) -> u64 {
    files.all().iter().map(|file| file.garbage.changes()).sum()
}

impl LsmStore {
    /// Does one step. An error ends the round.
    pub(super) fn clean_step(&self, skips_flush: bool) -> StorageResult<Cleaning> {
        let state = &mut *self.cleaner.state.lock();
        state.phase = match std::mem::take(&mut state.phase) {
            Phase::Resting => self.begin_round(state),
            Phase::Sampling(mut files) => match files.pop() {
                Some(file) => self.sample(&file, state.round).map(|()| Phase::Sampling(files))?,
                None => Phase::Choosing,
            },
            Phase::Choosing => self.choose(state)?,
            Phase::Copying(rewrite) => self.copy(rewrite).inspect_err(|error| {
                if error.is_storage_full() {
                    state.copies_from_round = state.round + FULL_PAUSE_ROUNDS;
                }
            })?,
            Phase::Releasing(outcome) if self.values.retired_bytes()[0] > 0 && !skips_flush => {
                Phase::Flushing(self.begin_flush()?, outcome, Duration::ZERO)
            }
            Phase::Releasing(outcome) => {
                if skips_flush {
                    self.values.release(self.values.retiring_batches());
                }
                return Ok(outcome);
            }
            Phase::Flushing(_, _, waited) if waited > FLUSH_TIMEOUT => return Err(flush::failed()),
            Phase::Flushing(flush, outcome, waited) => {
                if flush.wait(FLUSH_WAIT)? {
                    return Ok(outcome);
                }
                state.phase = Phase::Flushing(flush, outcome, waited + FLUSH_WAIT);
                return Ok(Cleaning::HasMore);
            }
        };
        Ok(Cleaning::Continues)
    }

    fn begin_round(&self, state: &mut State) -> Phase {
        state.scarcity = *self.cleaner.scarcity.lock();
        self.values.count_suspects();
        let (files, is_scarce) = (self.values.files(), state.scarcity.last_file.is_some());
        let changes = changes_of(&files);
        (state.round, state.is_idle, state.changes) = (state.round + 1, changes == state.changes, changes);
        let changed = files.all().iter().filter(|file| file.garbage.has_changed()).cloned();
        let (mut due, others): (Vec<_>, Vec<_>) = changed.partition(|it| is_scarce || it.garbage.is_due(&it.extent()));
        // A few deaths can be those of the longest values, so the other files take turns.
        due.extend(others.get(state.round as usize % others.len().max(1)).cloned());
        Phase::Sampling(due)
    }

    /// Returns whether a record that has been published is live.
    fn is_live(&self, id: u64, row: &[u8]) -> StorageResult<bool> {
        Ok(match self.directory.whereabouts(row) {
            Whereabouts::Logged(current) => current == id,
            Whereabouts::Absent | Whereabouts::InTree => false,
            Whereabouts::Unknown => {
                let mut options = ReadOptions::default();
                options.fill_cache(false);
                match self.damage.watch(self.db.get_pinned_opt(row, &options).map_err(StorageError::from)) {
                    // Keep the record, so that one damaged block of the tree does not stop all cleaning.
                    Err(error) if error.is_damage() => true,
                    value => value?.is_some_and(|value| logged_id(row, &value) == Some(id)),
                }
            }
        })
    }

    /// Runs a read of a file, and takes the file out of all further rounds if it finds damage.
    fn reading<T>(&self, file: &ValueFile, read: impl FnOnce() -> StorageResult<T>) -> StorageResult<T> {
        self.damage.watch(read()).inspect_err(|error| {
            if matches!(error, StorageError::Corrupt { what: VALUE_FILE, .. }) {
                file.garbage.note_damage();
            }
        })
    }

    fn sample(&self, file: &Arc<ValueFile>, round: u64) -> StorageResult<()> {
        let dead_bytes = || {
            let (bytes, mut last, mut shares) = (u64::from(file.extent().record_bytes), (0..0, 0.0), 0.0);
            // One block from each equal part of the file, at a place that differs between rounds.
            let shift = round.wrapping_mul(0x9e37_79b9) % bytes;
            for offset in (0..SAMPLED_BLOCKS).map(|part| (part * bytes + shift) / SAMPLED_BLOCKS) {
                if !last.0.contains(&offset) {
                    let block = file.block_at(offset as u32)?;
                    last = (block.range.clone(), block.dead_share(|id, row| self.is_live(id, row))?);
                }
                shares += last.1;
            }
            Ok((shares / SAMPLED_BLOCKS as f64 * bytes as f64) as u64)
        };
        self.reading(file, || file.garbage.resample(dead_bytes))
    }

    fn choose(&self, state: &mut State) -> StorageResult<Phase> {
        // A snapshot may have ended since the last flush.
        self.values.release(0);
        let (files, is_scarce) = (self.values.files(), state.scarcity.last_file.is_some());
        let log_bytes = files.bytes();
        let retired_max_bytes = if is_scarce { 0 } else { log_bytes / RETIRED_DIVISOR };
        let [unflushed_bytes, held_bytes] = self.values.retired_bytes();
        if unflushed_bytes > retired_max_bytes {
            return Ok(Phase::Releasing(Cleaning::HasMore));
        }
        let has_grown = held_bytes > std::mem::replace(&mut state.held_bytes, held_bytes);
        let last_held = state.last_held.filter(|_| !has_grown).or(files.highest_number());
        state.last_held = last_held.filter(|_| held_bytes > retired_max_bytes);
        let candidates = Vec::from_iter(files.all().iter().map(|file| {
            let extent = file.extent();
            Candidate {
                ids: extent.first_id..extent.end_id,
                bytes: extent.record_bytes.into(),
                dead_bytes: file.garbage.bytes(&extent),
                is_sealed: extent.is_sealed(),
                is_excluded: file.garbage.is_damaged() || Some(file.number) <= state.last_held,
                is_scarce: Some(file.number) <= state.scarcity.last_file,
            }
        }));
        let limits = Limits {
            dead_min_bytes: if state.is_idle || is_scarce { DEAD_MIN_BYTES } else { self.geometry.value_file_bytes(0) },
            file_bytes: self.geometry.value_file_bytes(log_bytes),
            room_bytes: u64::MAX,
        };
        let has_work = plan::choose(&candidates, limits).is_some();
        self.cleaner.note_work(has_work || state.last_held.is_some(), state.scarcity);
        let chosen =
            has_work.then(|| plan::choose(&candidates, Limits { room_bytes: self.room_bytes(state), ..limits }));
        let Some(old) = chosen.flatten().map(|range| files.part(range)) else {
            return Ok(Phase::Releasing(Cleaning::IsDone));
        };
        // Taking the lock also waits until the key directory has followed the last batch that appended to these files.
        let mut writing = self.begin_batch()?;
        if !old.all().iter().all(|file| file.extent().is_sealed()) {
            writing.seal()?;
        }
        Ok(Phase::Copying(Box::new(Rewrite { changes: changes_of(&old), old, next_id: 0, copy: None })))
    }

    /// Returns the size that a copy may have. Its estimate may be too low, and the flush needs space too.
    fn room_bytes(&self, state: &State) -> u64 {
        let free_bytes = crate::disk::free_bytes(self.db.path()).unwrap_or(u64::MAX);
        if state.round < state.copies_from_round { 0 } else { free_bytes / 4 * 3 }
    }

    fn copy(&self, mut rewrite: Box<Rewrite>) -> StorageResult<Phase> {
        let Rewrite { old, next_id, copy, changes } = &mut *rewrite;
        if let Some(file) = old.all().iter().find(|file| file.extent().end_id > *next_id) {
            self.reading(file, || {
                let span = old.span_from(*next_id)?.expect("a file has later records");
                *next_id = span.end_id;
                span.for_each(&mut |record| {
                    if !self.is_live(record.id, record.row)? {
                        return Ok(());
                    }
                    let copy = match copy {
                        Some(copy) => copy,
                        None => copy.insert(self.values.create_file(record.id)?),
                    };
                    Ok(copy.push(record.id, record.row, &record.value()?)?)
                })
            })?;
            return Ok(Phase::Copying(rewrite));
        }
        copy.iter_mut().try_for_each(Appender::finish_copy)?;
        if let Some(new) = self.begin_batch()?.replace(old, copy)? {
            new.garbage.suspect(changes_of(old) - *changes);
        }
        self.cleaner.cleaned_bytes.fetch_add(old.bytes(), Relaxed);
        Ok(Phase::Choosing)
    }
}
