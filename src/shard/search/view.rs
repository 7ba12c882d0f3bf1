//! A view of an index and its documents as of one log entry.
//!
//! A query takes a *snapshot*: it takes over the changed keys, and from then on the state machine keeps a before-image
//! of each document that it changes. So the query can index those keys and load its results at any write rate, without
//! blocking writes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::RwLockReadGuard;

use super::contents::{Changes, STEP_KEYS};
use super::indexed::Indexed;
use super::records::{self, Image};
use super::snapshot::Snapshot;
use crate::clock;
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::search::{Definition, Index, Result, SearchError, Source, Visit};
use crate::shard::Shard;
use crate::storage::store::Store;
use crate::types::{Db, SlotSet, UnixMs};

/// The store's lock is released after this much time or data.
const BATCH_TIME_MAX: Duration = Duration::from_micros(200);
const BATCH_MAX_BYTES: usize = 1 << 20;

/// Reads an index's documents, as of the snapshot if there is one, and otherwise in their current state.
pub(super) struct View<'v> {
    shard: &'v Shard,
    snapshot: Option<Arc<Snapshot>>,
    definition: Arc<Definition>,
    now: UnixMs,
    deadline: Option<Instant>,
    /// A query's last attempt keeps the store locked, so that its snapshot cannot become outdated.
    store: Option<RwLockReadGuard<'v, Store>>,
}

impl<'v> View<'v> {
    pub(super) fn new(shard: &'v Shard, definition: &Arc<Definition>, now: UnixMs) -> Self {
        Self { shard, snapshot: None, definition: Arc::clone(definition), now, deadline: None, store: None }
    }
}

impl Source for View<'_> {
    fn read(&self, keys: &[&[u8]], fields: Option<&[&[u8]]>, visit: &mut Visit<'_>) -> Result<()> {
        let mut next = 0;
        while next < keys.len() {
            let locked = match (&self.store, self.deadline) {
                (Some(_), _) => None,
                (None, Some(deadline)) => Some(self.shard.store.try_read_until(deadline).ok_or(SearchError::TimedOut)?),
                (None, None) => Some(self.shard.store.read()),
            };
            let store = locked.as_ref().or(self.store.as_ref()).filter(|_| !self.shard.lifecycle.is_out_of_service());
            let (store, begun) = (store.ok_or(SearchError::Outdated)?, clock::instant());
            if self.deadline.is_some_and(|deadline| begun >= deadline) {
                return Err(SearchError::TimedOut);
            }
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while batch.is_empty() || (next < keys.len() && bytes < BATCH_MAX_BYTES && begun.elapsed() < BATCH_TIME_MAX)
            {
                if next.is_multiple_of(LOOK_AHEAD_COMMANDS_MAX) {
                    store.prefetch_all(Db(0), keys[next..].iter().copied().take(LOOK_AHEAD_COMMANDS_MAX));
                }
                let record = match self.snapshot.as_ref().and_then(|snapshot| snapshot.image(keys[next])) {
                    Some(Image::Kept(record)) => record,
                    Some(Image::Lost) => return Err(SearchError::Outdated),
                    None => records::read(store, &self.definition, keys[next], fields, self.now)
                        .map_err(|error| SearchError::Unavailable(format!("ERR {error}")))?,
                };
                bytes += record.as_ref().map_or(0, |record| record.content.bytes());
                batch.push((next, record));
                next += 1;
            }
            drop(locked);
            batch.into_iter().try_for_each(|(at, record)| visit(at, record))?;
        }
        Ok(())
    }
}

/// An index that exactly reflects its snapshot.
pub(super) struct Exact<'e> {
    pub(super) view: View<'e>,
    pub(super) index: Arc<Index>,
    pub(super) snapshot: Arc<Snapshot>,
}

#[derive(Clone, Copy)]
pub(super) struct Demand<'d> {
    pub(super) shard: &'d Arc<Shard>,
    pub(super) indexed: &'d Arc<Indexed>,
    /// The snapshot must include everything that the replica had applied by this time.
    pub(super) since: Instant,
    pub(super) deadline: Instant,
    pub(super) mode: Mode,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mode {
    /// Runs on a connection thread, and therefore indexes nothing.
    Inline,
    Aside,
    LockStore,
}

impl<'d> Demand<'d> {
    /// Takes or shares a snapshot, and updates the index to it. Fails with `Building` until the index's key scan ends.
    pub(super) fn meet(self) -> Result<Exact<'d>> {
        let Self { shard, indexed, deadline, .. } = self;
        let _entrance = indexed.entrance.try_lock_until(deadline).ok_or(SearchError::TimedOut)?;
        let lock_store = || shard.store.try_read_until(deadline).ok_or(SearchError::TimedOut);
        if self.mode != Mode::LockStore {
            let contents = indexed.contents.try_read_until(deadline).ok_or(SearchError::TimedOut)?;
            let snapshot = match contents.exact_at.upgrade().filter(|it| it.taken > self.since) {
                None => self.open(&*lock_store()?, false)?.map(|(snapshot, _)| snapshot),
                recent => recent,
            };
            if let Some(snapshot) = snapshot {
                return Ok(Exact {
                    view: self.view(&contents.index, &snapshot),
                    index: Arc::clone(&contents.index),
                    snapshot,
                });
            }
        }
        let contents = (self.mode != Mode::Inline).then(|| indexed.contents.try_write_until(deadline)).flatten();
        let (mut contents, store) = (contents.ok_or(SearchError::TimedOut)?, lock_store()?);
        let (snapshot, changes) = self.open(&store, true)?.ok_or(SearchError::Outdated)?;
        let view = View {
            store: Some(store).filter(|_| self.mode == Mode::LockStore),
            ..self.view(&contents.index, &snapshot)
        };
        contents.enqueue_changes(changes);
        let mut stepped = Ok(());
        while stepped.is_ok() && !contents.pending.is_empty() {
            stepped = contents.step(&view, STEP_KEYS);
        }
        indexed.publish(&contents, &shard.space);
        stepped?;
        contents.exact_at = Arc::downgrade(&snapshot);
        Ok(Exact { view, index: Arc::clone(&contents.index), snapshot })
    }

    fn view(self, index: &Index, snapshot: &Arc<Snapshot>) -> View<'d> {
        let current = View::new(self.shard, &index.definition, snapshot.now);
        View { snapshot: Some(Arc::clone(snapshot)), deadline: Some(self.deadline), ..current }
    }

    /// Takes a snapshot, and the changes up to it. Returns `None` if there are changes and `can_index` is false.
    fn open(self, store: &Store, can_index: bool) -> Result<Option<(Arc<Snapshot>, Changes)>> {
        let (Self { shard, indexed, .. }, watcher) = (self, &self.shard.search.watcher);
        if shard.lifecycle.is_out_of_service() {
            return Err(SearchError::Outdated);
        }
        let (now, mut walks, mut backlog) =
            (shard.time.of_read(clock::now()), watcher.walks.lock(), indexed.backlog.lock());
        if !walks.has_finished(backlog.walk) {
            return Err(SearchError::Building);
        }
        // The time was set back, so documents that were dropped as expired may be live again.
        if now.0 + clock::SKEW_MAX_MS < backlog.now.0 {
            backlog.note_slots(&SlotSet::all(), walks.request(store.owned()));
            backlog.now = now;
            return Err(SearchError::Building);
        }
        backlog.now = backlog.now.max(now);
        if !can_index && !backlog.is_empty(backlog.now) {
            return Ok(None);
        }
        let snapshot = Arc::new(Snapshot::of(store, backlog.now, backlog.stamp));
        backlog.snapshots.retain(|other| other.strong_count() > 0);
        backlog.snapshots.push(Arc::downgrade(&snapshot));
        Ok(Some((snapshot, backlog.take(store))))
    }
}
